//! A recovery that starts from snapshots finds what one that reads every record does.

use std::process::Command;

use blackbox::gatewayproc::Gateway;
use blackbox::process::output;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, txn};
use blackbox::servers::{Product, credentials};

use super::{Setup, command};

/// Each producer writes to some partitions, and then commits, aborts or leaves it open.
async fn transact(broker: &Gateway, random: &mut fastrand::Rng) {
    let client = &mut RawClient::connect(&broker.address()).await.unwrap();
    for _ in 0..12 {
        let id = &[format!("id{}", random.u8(..10))];
        let session @ (producer_id, producer_epoch) =
            txn::init_producer_ids(client, id, 600_000).await.unwrap()[0];
        let batch = BatchSpec {
            producer_id,
            producer_epoch,
            base_sequence: 0,
            attributes: 0x10,
            records: vec![Record::value("x")],
            ..BatchSpec::default()
        };
        for partition in random.i32(0..3)..3 {
            let request = txn::produce_request(&id[0], "t", partition, batch.build());
            client
                .call_until(&request, 12, |it| {
                    it.responses[0].partition_responses[0].error_code == 0
                })
                .await;
        }
        if random.bool() {
            client
                .call(&txn::end_request(&id[0], session, random.bool()), 5)
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn snapshots_change_no_finding() {
    let (it, random) = (
        Setup::new(Product::Postgres),
        &mut fastrand::Rng::with_seed(1),
    );
    let shell = |script| {
        output(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&it.dir),
        )
        .unwrap()
    };
    let findings = || {
        let mut recover = command(&format!(
            "store --data-dir backup --store {} recover",
            it.url
        ));
        output(recover.current_dir(&it.dir).envs(credentials())).unwrap()
    };
    let mut broker = it.start(&it.url, credentials());
    broker.command("topic create t -p 3", "").unwrap();
    for round in 0..6 {
        transact(&broker, random).await;
        assert!(broker.stop().unwrap().success());
        if round > 0 {
            let from_snapshots = findings();
            assert!(
                from_snapshots.contains("outcome unknown"),
                "{from_snapshots}"
            );
            shell("rm backup/t/*/*");
            assert_eq!(from_snapshots, findings());
        }
        shell("rm -rf backup; cp -a data backup");
        broker.restart().unwrap();
    }
}
