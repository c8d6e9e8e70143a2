//! A broker that restarts on a shard with many objects that an earlier owner has left.

use std::fmt::Write as _;
use std::sync::Arc;

use blackbox::servers::proxy::http::{Action, Request};
use parking_lot::Mutex;

use super::Proxied;

const PAGE: u64 = 1000;
/// Segments that are older than any checkpoint. Their counters follow.
const ORPHAN: &str = "/shard-0/segment/00000000000000000000-";

/// Stands in for the server where generated segments are listed or deleted.
#[derive(Debug, Default)]
struct Generated {
    count: u64,
    /// They are deleted in order.
    deleted: u64,
    requests: u64,
}

impl Generated {
    fn handle(&mut self, request: &Request) -> Action {
        let parameter = |name| request.target.split_once(name)?.1.split('&').next();
        let prefix = parameter("prefix=").and_then(|it| it.strip_suffix("/shard-0/segment/"));
        let body = if let Some(prefix) = prefix.filter(|_| self.count > 0) {
            let token = parameter("continuation-token=");
            self.page(prefix, token.map_or(self.deleted, |it| it.parse().unwrap()))
        } else if request.is("POST", "?delete") && request.body.contains(ORPHAN) {
            let mut result = "<DeleteResult>".to_owned();
            for key in request.body.split("<Key>").skip(1) {
                let key = key.split_once('<').unwrap().0;
                let counter = key.rsplit_once('-').unwrap().1;
                self.deleted += u64::from(counter.parse() == Ok(self.deleted + 1));
                write!(result, "<Deleted><Key>{key}</Key></Deleted>").unwrap();
            }
            result + "</DeleteResult>"
        } else {
            return Action::Forward;
        };
        self.requests += 1;
        Action::Respond(200, body)
    }

    fn page(&self, prefix: &str, after: u64) -> String {
        let (mut page, last) = (
            "<ListBucketResult>".to_owned(),
            self.count.min(after + PAGE),
        );
        let rest = "<Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>";
        for counter in after + 1..=last {
            write!(page, "<Contents><Key>{prefix}{ORPHAN}{counter}</Key>{rest}").unwrap();
        }
        if last < self.count {
            write!(
                page,
                "<NextContinuationToken>{last}</NextContinuationToken>"
            )
            .unwrap();
        }
        page + "</ListBucketResult>"
    }
}

fn restarted_with(count: u64) -> (Proxied, Arc<Mutex<Generated>>) {
    let generated = Arc::new(Mutex::new(Generated::default()));
    let shared = Arc::clone(&generated);
    let mut it = Proxied::start(move |request| shared.lock().handle(request));
    assert!(it.broker.stop().unwrap().success());
    generated.lock().count = count;
    it.broker.restart().unwrap();
    (it, generated)
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn space_is_freed_while_a_listing_has_no_end() {
    let (it, generated) = restarted_with(u64::MAX);
    it.make_garbage();
    it.await_free_space();
    it.eventually("orphans remain", || generated.lock().deleted >= 3 * PAGE);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage stores: needs MinIO, and is slow"]
fn many_orphans_are_deleted_in_bounded_memory() {
    let count: u64 = blackbox::scaled(400_000, 1_000_000);
    let (mut it, generated) = restarted_with(count);
    let before = it.broker.process().rss_peak_bytes().unwrap();
    for tenth in 1..=10 {
        let is_reached = || generated.lock().deleted >= tenth * count / 10;
        it.eventually("orphans remain", is_reached);
    }
    let peak = it.broker.process().rss_peak_bytes().unwrap();
    let requests = generated.lock().requests;
    println!("{requests} requests; peak memory {before} bytes at startup, {peak} at the end");
    assert!(peak < before + (24 << 20));
    assert!(requests <= 2 * count / PAGE + 10);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage stores: needs MinIO, and is slow"]
fn the_search_for_orphans_follows_the_pages_of_a_real_server() {
    let mut it = Proxied::start(|_| Action::Forward);
    it.broker.command("topic create t -p 1", "").unwrap();
    it.broker.command("produce t", "kept\n").unwrap();
    assert!(it.broker.stop().unwrap().success());
    let (server, name) = (Arc::clone(&it.setup.server), it.setup.name.clone());
    let put = ["-X", "PUT", "--data-binary", "orphan"];
    server
        .curl(&format!("{name}{ORPHAN}[1-1100]"), &put)
        .unwrap();
    let listing = format!("?list-type=2&prefix={name}{ORPHAN}").replace('/', "%2F");
    let has_orphans = || server.curl(&listing, &[]).unwrap().contains("<Key>");
    assert!(has_orphans());
    it.broker.restart().unwrap();
    it.eventually("orphans remain", || !has_orphans());
    let records = it.broker.command("consume t -o beginning -e", "");
    assert_eq!(records.unwrap(), "kept\n");
}
