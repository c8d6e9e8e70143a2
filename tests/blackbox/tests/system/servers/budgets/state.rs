//! Operations on the state in PostgreSQL.

use blackbox::gatewayproc::Gateway;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, group, ops, txn};
use blackbox::servers::Product;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{CreateTopicsRequest, GroupId, OffsetFetchRequest, ProduceResponse};
use kafka_protocol::protocol::Request;
use serde_json::Value;

use super::{KB, Site, at, fill};

const PAGES: [&str; 20] = [
    "audit",
    "clients",
    "cluster",
    "config",
    "fences",
    "groups",
    "groups/id0",
    "groups/id0/offsets",
    "hanging",
    "health",
    "marker-queue",
    "producer-ids",
    "stuck?min_age_ms=0",
    "summary/transactions",
    "topics",
    "transactions",
    "transactions/id0",
    "transactions/id0/history",
    "transactions/id0/records",
    "transactions/id0/timeline",
];

/// Pipelines the requests.
async fn call_all<R: Request>(
    client: &mut RawClient,
    requests: Vec<R>,
    version: i16,
) -> Vec<R::Response> {
    let mut responses = Vec::new();
    for request in &requests {
        client.send(request, version).await.unwrap();
    }
    for _ in &requests {
        responses.push(client.receive::<R>(version).await.unwrap().1);
    }
    responses
}

async fn transaction(site: &Site, session: txn::Session, n: i32, bytes: u64) {
    let client = &mut site.client().await;
    let (producer_id, producer_epoch) = session;
    let records = vec![Record::value("x")];
    let batch = BatchSpec {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        attributes: 0x10,
        records,
        ..BatchSpec::default()
    }
    .build();
    let mut request = txn::produce_request("id0", "t", 0, batch);
    let partitions = &mut request.topic_data[0].partition_data;
    *partitions = (0..n)
        .map(|it| partitions[0].clone().with_index(it))
        .collect();
    let is_written = |it: &ProduceResponse| {
        it.responses[0]
            .partition_responses
            .iter()
            .all(|it| it.error_code == 0)
    };
    site.budget("transactional Produce", 30, bytes, async {
        while !is_written(&client.call(&request, 12).await.unwrap()) {}
    })
    .await;
    for page in PAGES {
        site.page(page, 30, bytes);
    }
    let meter = site.meter();
    assert_eq!(
        client
            .call(&txn::end_request("id0", session, true), 5)
            .await
            .unwrap()
            .error_code,
        0
    );
    eventually("the markers are written", || {
        site.get("transactions/id0")["state"] == "CompleteCommit"
    });
    site.check("EndTxn", meter(), 30, bytes);
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn many_topics_groups_and_transactions() {
    for n in [20_i32, 200] {
        println!("{n} of each");
        let mut site = Site::start(Product::Postgres, &[]);
        let (client, bytes) = (
            &mut site.client().await,
            (u64::from(n.unsigned_abs()) * 5 + 100) * KB,
        );
        let ids: Vec<_> = (0..n).map(|it| format!("id{it}")).collect();
        let topics = ids.iter().map(|it| {
            CreatableTopic::default()
                .with_name(ops::topic_name(it))
                .with_num_partitions(1)
                .with_replication_factor(1)
        });
        let request = CreateTopicsRequest::default().with_topics(topics.collect());
        let created = site
            .budget("CreateTopics", 150, bytes, client.call(&request, 7))
            .await
            .unwrap();
        assert!(
            created
                .topics
                .iter()
                .all(|it| it.error_code == 0 && !it.topic_id.is_nil())
        );
        ops::create_topic(client, "t", 1, &[]).await.unwrap();
        let grow = async {
            site.broker
                .command(&format!("topic alter t -p {n}"), "")
                .unwrap()
        };
        site.budget("CreatePartitions", 150, bytes, grow).await;
        site.budget(
            "OffsetCommit",
            20,
            bytes,
            group::commit(client, "id0", ("", -1), "t", &at(n, 0)),
        )
        .await
        .unwrap();
        let commits = ids
            .iter()
            .map(|id| group::commit_request(id, ("", -1), "t", &[(0, 0)]));
        let committed = site
            .budget(
                "new groups",
                200,
                bytes,
                call_all(client, commits.collect(), 8),
            )
            .await;
        assert!(
            committed
                .iter()
                .all(|it| it.topics[0].partitions[0].error_code == 0)
        );
        let groups = ids.iter().map(|id| {
            OffsetFetchRequestGroup::default()
                .with_group_id(GroupId(id.clone().into()))
                .with_topics(None)
        });
        let request = OffsetFetchRequest::default().with_groups(groups.collect());
        let fetched = site
            .budget("OffsetFetch", 10, bytes, client.call(&request, 8))
            .await
            .unwrap();
        assert!(fetched.groups.iter().all(|it| it.topics.len() == 1));
        let sessions = site
            .budget(
                "InitProducerId",
                150,
                bytes,
                txn::init_producer_ids(client, &ids, 60_000),
            )
            .await;
        transaction(&site, sessions.unwrap()[0], n, bytes).await;
        let meter = site.meter();
        assert!(site.broker.stop().unwrap().success());
        site.check("shutdown", meter(), 300, 2 * bytes);
        let meter = site.meter();
        site.broker.restart().unwrap();
        site.check("startup", meter(), 600, 5 * bytes);
        site.finish();
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn handover_and_takeover() {
    for n in [100_i32, 1000] {
        let mut site = Site::start(Product::Postgres, &["auto.leader.rebalance.enable=false"]);
        let client = &mut site.client().await;
        ops::create_topic(client, "t", n, &[]).await.unwrap();
        for round in 0..10 {
            fill(client, "t", n, round..round + 1, 2 * KB).await;
        }
        let mut options = site.broker.options().clone();
        options.args = ["--broker-id", "1"].map(str::to_owned).into();
        let second = Gateway::start(&site.setup.dir.path().join("data"), &options).unwrap();
        let snapshots = format!(
            "SELECT count(*) FROM {}.state_files WHERE name ~ '^shard-.*json'",
            site.setup.name
        );
        eventually("a new broker causes shard snapshots", || {
            site.setup.server.sql(&snapshots).unwrap() == "3"
        });
        let elections = || {
            second
                .log()
                .unwrap()
                .matches("is now the controller")
                .count()
        };
        let (meter, before) = (site.meter(), elections());
        site.broker.process().kill().unwrap();
        eventually("the second broker is elected", || elections() > before);
        site.check("detection and election", meter(), 300, 2000 * KB);
        let meter = site.meter();
        eventually("the second broker leads all partitions", || {
            let log = second.log().unwrap();
            let counts = log
                .lines()
                .filter(|it| it.contains("took over shard"))
                .filter_map(|it| serde_json::from_str::<Value>(it).ok()?["partitions"].as_i64());
            counts.sum::<i64>() == i64::from(n)
        });
        // Less than the records, which have 20 kB in each partition.
        site.check(
            &format!("takeover of {n}"),
            meter(),
            300,
            (u64::from(n.unsigned_abs()) * 10 + 500) * KB,
        );
        let client = &mut RawClient::connect(&second.address()).await.unwrap();
        fill(client, "t", n, 10..11, 1).await;
        site.finish();
    }
}
