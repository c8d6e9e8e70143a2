//! Takeovers of shards in S3.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::servers::proxy::http::{Action, HttpProxy};
use blackbox::servers::{Product, credentials};
use blackbox::wallclock::{eventually, pause};
use parking_lot::Mutex;

use crate::servers::Setup;

#[test]
#[ignore = "stage servers: needs MinIO"]
fn the_others_take_over_from_a_broker_that_cannot_reach_the_store() {
    let (setup, is_cut) = (Setup::new(Product::Minio), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&is_cut);
    let route = HttpProxy::start(setup.server.relay.port(), move |_| {
        if flag.load(Ordering::SeqCst) {
            Action::Ignore
        } else {
            Action::Forward
        }
    })
    .unwrap();
    let options = |id| {
        let port = if id == 0 {
            route.port
        } else {
            setup.server.relay.port()
        };
        GatewayOptions {
            args: vec!["--store".to_owned(), setup.server.url_at(port, &setup.name)],
            env: credentials(),
            ..GatewayOptions::default()
        }
    };
    let cluster = Cluster::start(&setup.dir.path().join("data"), options).unwrap();
    // It is the controller, and the clients' only bootstrap server.
    let victim = &cluster.brokers[0];
    victim.command("topic create t -p 6", "").unwrap();
    let records = |round: &str| {
        (0..30)
            .map(|n| format!("k{n}:{round}{n}\n"))
            .collect::<Vec<_>>()
            .concat()
    };
    victim.command("produce t -K :", &records("a")).unwrap();
    is_cut.store(true, Ordering::SeqCst);
    victim.command("produce t -K :", &records("b")).unwrap();
    assert_eq!(
        victim.command("consume t -e", "").unwrap().lines().count(),
        60
    );
    cluster.await_idle(0).unwrap();
    let ready = http::get(&victim.admin_address(), "/readyz?verbose").unwrap();
    assert_eq!(ready.status, 503, "{}", ready.body);
    let impaired = cluster
        .running()
        .map(|it| it.counter("fencepost_store_access_impaired").unwrap());
    assert_eq!(impaired.collect::<Vec<_>>(), [1, 0, 0]);
    victim.command("topic create u -p 6", "").unwrap();
    victim
        .command("produce u -K : --txn x", &records("c"))
        .unwrap();
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn a_new_owner_downloads_each_small_commit_once() {
    let (setup, gets) = (Setup::new(Product::Minio), Arc::new(Mutex::new(Vec::new())));
    let mut broker = setup.start(&setup.url, credentials());
    broker.command("produce t", "a\n").unwrap();
    broker.process().kill().unwrap();
    let seen = Arc::clone(&gets);
    let route = HttpProxy::start(setup.server.relay.port(), move |request| {
        if request.is("GET", "/log/") && !request.target.contains('?') {
            seen.lock().push(request.target.clone());
        }
        Action::Forward
    })
    .unwrap();
    let broker = setup.start(&setup.server.url_at(route.port, &setup.name), credentials());
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");
    let gets = gets.lock().clone();
    assert_eq!(
        gets.iter().collect::<BTreeSet<_>>().len(),
        gets.len().max(1),
        "{gets:?}"
    );
}

#[test]
#[ignore = "stage stores: needs MinIO"]
fn a_broker_stays_ready_while_it_opens_its_first_shards() {
    let setup = Setup::new(Product::Minio);
    let slow = HttpProxy::start(setup.server.relay.port(), |_| {
        pause(Duration::from_millis(50));
        Action::Forward
    })
    .unwrap();
    let start = |id: &str, url: &str| {
        let options = GatewayOptions {
            args: ["--broker-id", id, "--store", url]
                .map(str::to_owned)
                .into(),
            env: credentials(),
            ..GatewayOptions::default()
        };
        Gateway::start(&setup.dir.path().join("data"), &options).unwrap()
    };
    let mut first = start("0", &setup.url);
    first.command("produce t", "a\n").unwrap();
    // A broker that joins gets new shards at once, but one that returns has none at first.
    start("1", &setup.url).stop().unwrap();
    let second = start("1", &setup.server.url_at(slow.port, &setup.name));
    first.process().kill().unwrap();
    let mut was_opening = false;
    eventually("the second broker has opened shards", || {
        let ready = http::get(&second.admin_address(), "/readyz?verbose").unwrap();
        assert_eq!(ready.status, 200, "{}", ready.body);
        let is_opening = ready.body.contains("[~]shards");
        was_opening |= is_opening;
        was_opening && !is_opening
    });
}
