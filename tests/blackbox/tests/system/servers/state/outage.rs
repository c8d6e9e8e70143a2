//! Three brokers whose database is dead or silent.

use std::time::Duration;

use blackbox::gatewayproc::Gateway;
use blackbox::http;
use blackbox::migration::spec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{group, ops, txn};
use blackbox::wallclock::{eventually, pause};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Stateless, await_values, commit, fill, offset};

/// Twice `broker.session.timeout.ms`: long enough for a takeover, if the brokers attempted one.
const TWO_SESSIONS: Duration = Duration::from_secs(7);

/// A proxy that holds back all bytes, but closes nothing, while `is_up` is false. Returns its port.
async fn proxy(server: u16, is_up: watch::Receiver<bool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, server, is_up.clone()));
        }
    });
    port
}

async fn forward(
    mut client: TcpStream,
    port: u16,
    mut is_up: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
    loop {
        is_up.wait_for(|is_up| *is_up).await?;
        tokio::select! {
            biased;
            changed = is_up.changed() => changed?,
            _ = &mut copy => return Ok(()),
        }
    }
}

async fn rides_out_an_outage(it: &Stateless, set_up: impl Fn(bool)) {
    let mut cluster = it.cluster();
    let (first, address) = (&cluster.brokers[0], cluster.bootstrap());
    let mut producer = fill(first).await;
    first.command("topic create u -p 1", "").unwrap();
    // With their epochs, which reveal a move there and back.
    let owners = || {
        let assignment = it.document("__cluster/assignment.json");
        [
            "controller",
            "txnSlots",
            "groupSlots",
            "shards",
            "partitions",
        ]
        .map(|key| assignment[key].to_string())
    };
    let before = owners();
    let await_readiness = |status| {
        for admin in cluster.brokers.iter().map(Gateway::admin_address) {
            let has_status = || http::get(&admin, "/readyz").unwrap().status == status;
            eventually(&format!("/readyz returns {status}"), has_status);
            assert_eq!(http::get(&admin, "/livez").unwrap().status, 200);
        }
    };

    set_up(false);
    let connect = async |role| route::connect(&address, role).await.unwrap();
    let produce = async {
        let mut leader = connect(Role::Partition("u", 0)).await;
        let response = ops::produce(&mut leader, "u", 0, spec("k=v").build()).await;
        response.unwrap().error_code
    };
    let end = async {
        let request = txn::end_request("x", producer.session, true);
        let response = connect(Role::Txn("x")).await.call(&request, 5).await;
        response.unwrap().error_code
    };
    let init = async {
        let request = txn::init_request("y", 60_000);
        let response = connect(Role::Txn("y")).await.call(&request, 4).await;
        response.unwrap().error_code
    };
    let commit_offset = async {
        let request = group::commit_request("g", ("", -1), "u", &[(0, 1)]);
        let response = connect(Role::Group("g")).await.call(&request, 7).await;
        response.unwrap().topics[0].partitions[0].error_code
    };
    let codes = tokio::join!(produce, end, init, commit_offset);
    // NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT or KAFKA_STORAGE_ERROR. From the coordinators,
    // COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE or NOT_COORDINATOR.
    assert!(
        matches!(codes, (6 | 7 | 56, 14..=16, 14..=16, 14..=16)),
        "{codes:?}"
    );
    await_readiness(503);
    // A new broker waits for 15 s, so the outage outlasts the sessions.
    it.rejects(1, &format!("{} --broker-id 3", it.flags()), "127.0.0.1");

    set_up(true);
    await_readiness(200);
    producer.end(true).await.unwrap();
    commit(&mut producer, "t", 3).await;
    await_values(first, "t", "x:1,x:2,x:3,");
    assert_eq!(offset(first, "x", "t", true).await, 3);
    pause(TWO_SESSIONS);
    assert_eq!(owners(), before);
    cluster.ensure_no_corruption().unwrap();
    (0..3).for_each(|id| cluster.stop(id).unwrap());
    it.expect(0, "store check --deep", "no problems found");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_killed_database_causes_retriable_errors_and_moves_nothing() {
    let it = Stateless::new();
    let server = &it.setup.server;
    let set_up = |is_up| {
        if is_up {
            server.restart()
        } else {
            server.kill()
        }
        .unwrap();
    };
    rides_out_an_outage(&it, set_up).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_silent_database_causes_retriable_errors_and_moves_nothing() {
    let mut it = Stateless::new();
    let (switch, is_up) = watch::channel(true);
    let port = proxy(it.setup.server.relay.port(), is_up).await;
    it.use_url(it.setup.server.url_at(port, "fencepost"));
    rides_out_an_outage(&it, |is_up| switch.send(is_up).unwrap()).await;
}
