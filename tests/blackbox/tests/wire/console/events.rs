//! The event stream, and `fencepost txn watch`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use blackbox::migration::command;
use blackbox::process::Process;
use blackbox::raw::txn;
use serde_json::Value;

use super::Console;

pub(crate) struct Stream {
    reader: BufReader<TcpStream>,
    pub(crate) last_id: String,
}

impl Stream {
    /// With HTTP/1.0, the body is not chunked.
    pub(crate) fn open(admin: &str, query: &str, last_id: &str) -> Self {
        let mut socket = TcpStream::connect(admin).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_mins(1)))
            .unwrap();
        let path = format!("/api/v1/events/transactions?{query}");
        write!(
            socket,
            "GET {path} HTTP/1.0\r\nLast-Event-ID: {last_id}\r\n\r\n"
        )
        .unwrap();
        Self {
            reader: BufReader::new(socket),
            last_id: String::new(),
        }
    }

    /// The name and data of the next event, until the broker closes the stream.
    pub(crate) fn next(&mut self) -> Option<(String, Value)> {
        let mut name = String::new();
        for line in self.reader.by_ref().lines() {
            match line.unwrap().split_once(": ") {
                Some(("event", value)) => value.clone_into(&mut name),
                Some(("id", value)) => value.clone_into(&mut self.last_id),
                Some(("data", value)) => return Some((name, serde_json::from_str(value).unwrap())),
                _ => {}
            }
        }
        None
    }

    /// The names of the next events, with the new state in place of `transition`.
    pub(crate) fn take(&mut self, count: usize) -> Vec<String> {
        let events = std::iter::from_fn(|| self.next()).take(count);
        let word = |(name, data): (String, Value)| data["to"].as_str().map_or(name, str::to_owned);
        events.map(word).collect()
    }
}

#[tokio::test]
async fn a_stream_is_filtered_and_can_be_resumed() {
    let mut site = Console::start(&[]).await;
    let (id, query) = ("a\n\nevent: b", "id_prefix=a");
    let mut stream = Stream::open(&site.admin, query, "");
    assert_eq!(stream.take(1), ["ready"]);
    site.open_txn("other", "a=b").await;
    let session = site.open_txn(id, "a=b").await;
    assert_eq!(stream.next().unwrap().1["transactionalId"], id);
    site.end(id, session, true).await;
    let mut resumed = Stream::open(&site.admin, query, &stream.last_id);
    assert_eq!(
        resumed.take(4),
        ["Ongoing", "PrepareCommit", "CompleteCommit", "ready"]
    );

    assert!(site.gateway.stop().unwrap().success());
    assert!(resumed.next().is_none());
    site.gateway.restart().unwrap();
    let mut late = Stream::open(&site.gateway.admin_address(), query, &resumed.last_id);
    assert_eq!(late.take(2), ["reset", "ready"]);
}

#[tokio::test]
#[ignore = "stage resources: is slow"]
async fn a_reader_that_falls_behind_is_dropped_and_streams_are_limited() {
    let mut site = Console::start(&["flush.policy=os"]).await;
    let mut slow = Stream::open(&site.admin, "", "");
    assert_eq!(slow.take(1), ["ready"]);
    // More than the socket holds, and then more than the broker keeps.
    let ids: Vec<_> = (0..200).map(|n| format!("{n:-<30000}")).collect();
    let more: Vec<_> = (0..200).map(|n| n.to_string()).collect();
    for (ids, rounds) in [(&ids, 3), (&more, 22)] {
        for _ in 0..rounds {
            txn::init_producer_ids(&mut site.client, ids, 60_000)
                .await
                .unwrap();
        }
    }
    let events = slow.take(usize::MAX);
    assert_eq!(events.last().unwrap(), "reset", "{} events", events.len());

    let mut streams: Vec<_> = (0..16).map(|_| Stream::open(&site.admin, "", "")).collect();
    assert!(streams.iter_mut().all(|it| it.take(1) == ["ready"]));
    assert_eq!(site.get("/api/v1/events/transactions").status, 503);
    assert_eq!(site.get("/").status, 200);
}

#[tokio::test]
async fn watch_prints_transitions_without_control_characters() {
    let mut site = Console::start(&[]).await;
    let mut watch = command(&format!(
        "txn watch --admin {} --state Ongoing -c 1",
        site.admin
    ));
    let child = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let (mut watch, mut text) = (Process::new(child.unwrap()), String::new());
    let mut stderr = BufReader::new(watch.child().stderr.take().unwrap()).lines();
    assert!(stderr.next().unwrap().unwrap().contains("watching"));
    site.open_txn("\u{1b}[2Jid", "a=b").await;
    watch
        .child()
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    assert!(watch.child().wait().unwrap().success());
    assert!(
        text.ends_with("\\u{1b}[2Jid  The producer began a transaction.\n"),
        "{text}"
    );
}
