//! `fencepost volume recover`, after a restore from `pg_dump` and after a lossy failover.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::Gateway;
use blackbox::loadgen::{Router, TxnProducer};
use blackbox::migration::spec;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::Role;
use blackbox::raw::txn::{self, Session};
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{Product, Server};
use blackbox::wallclock::eventually;
use tokio::task::JoinHandle;

use super::super::postgres::failover::await_replay;
use super::{Stateless, await_values, begin, commit, fill, offset, partitions, producer, read};

const ADVICE: &str = "fencepost volume recover";

/// A producer that runs transactions 1, 2, 3 and so on in the topic `t`.
struct Worker {
    /// The last transaction whose commit was acknowledged.
    committed: Arc<AtomicI64>,
    task: JoinHandle<TxnProducer>,
}

fn commits(n: i64) -> bool {
    n % 3 != 2
}

impl Worker {
    fn start(mut producer: TxnProducer, stop: Arc<AtomicBool>) -> Self {
        let committed = Arc::new(AtomicI64::new(0));
        let progress = Arc::clone(&committed);
        let task = tokio::spawn(async move {
            for n in (1..i64::MAX).take_while(|_| !stop.load(SeqCst)) {
                begin(&mut producer, "t", n).await;
                producer.end(commits(n)).await.unwrap();
                if commits(n) {
                    progress.store(n, SeqCst);
                }
            }
            producer
        });
        Self { committed, task }
    }
}

/// Waits until each worker has committed twice more, and returns their last commits.
fn advance(workers: &[Worker]) -> Vec<i64> {
    let last = || -> Vec<i64> { workers.iter().map(|it| it.committed.load(SeqCst)).collect() };
    let before = last();
    eventually("the workers commit", || {
        last()
            .iter()
            .zip(&before)
            .all(|(now, then)| now - then >= 3)
    });
    last()
}

/// What clients remember from before the rollback.
struct Earlier {
    producers: Vec<TxnProducer>,
    idempotent: Vec<Session>,
    leader_epochs: Vec<i32>,
}

async fn new_session(broker: &Gateway) -> Session {
    let mut client = RawClient::connect(broker.address()).await.unwrap();
    ops::init_producer_id(&mut client).await.unwrap()
}

/// The error code of a first batch to partition 0 of `t`.
async fn produce(router: &mut Router, id: Option<&str>, session: Session) -> i16 {
    let batch = BatchSpec {
        producer_id: session.0,
        producer_epoch: session.1,
        base_sequence: 0,
        attributes: id.map_or(0, |_| txn::TRANSACTIONAL),
        ..spec("k=probe")
    };
    let request = match id {
        Some(id) => txn::produce_request(id, "t", 0, batch.build()),
        None => ops::produce_request("t", 0, batch.build()),
    };
    let call = router.call(Role::Partition("t", 0), (&request, 12), |it| {
        it.responses[0].partition_responses[0].error_code
    });
    call.await.unwrap().0
}

impl Earlier {
    async fn of(cluster: &Cluster, producers: Vec<TxnProducer>) -> Self {
        let mut idempotent = Vec::new();
        for broker in &cluster.brokers {
            idempotent.push(new_session(broker).await);
        }
        let partitions = partitions(&cluster.brokers[0]).await;
        Self {
            producers,
            idempotent,
            leader_epochs: partitions.iter().map(|it| it.leader_epoch).collect(),
        }
    }

    async fn assert_is_fenced(&self, cluster: &Cluster) {
        let first = &cluster.brokers[0];
        let mut router = Router::new(&first.address());
        let now = Self::of(cluster, Vec::new()).await;
        for (now, then) in now.leader_epochs.iter().zip(&self.leader_epochs) {
            assert!(now > then, "leader epoch {now} after {then}");
        }
        for (now, then) in now.idempotent.iter().zip(&self.idempotent) {
            assert!(now.0 > then.0, "producer {now:?} after {then:?}");
            assert_eq!(produce(&mut router, None, *then).await, 47);
            assert_eq!(produce(&mut router, None, *now).await, 0);
        }
        for TxnProducer { id, session, .. } in &self.producers {
            let produced = produce(&mut router, Some(id), *session).await;
            let end = txn::end_request(id, *session, true);
            let ended = router.call(Role::Txn(id), (&end, 5), |it| it.error_code);
            let ended = ended.await.unwrap().0;
            let init = txn::init_request(id, 60_000)
                .with_producer_id(session.0.into())
                .with_producer_epoch(session.1);
            let resumed = router.call(Role::Txn(id), (&init, 4), |it| it.error_code);
            let codes = (produced, ended, resumed.await.unwrap().0);
            // INVALID_PRODUCER_EPOCH, INVALID_PRODUCER_ID_MAPPING and PRODUCER_FENCED.
            assert!(
                matches!(codes, (47 | 49 | 90, 47 | 49 | 90, 90)),
                "{id}: {codes:?}"
            );

            let mut successor = producer(first, id).await;
            // The bits from 40 up name the broker that issued the ID.
            let [now, then] = [successor.session.0, session.0].map(|id| id % (1 << 40));
            assert!(now > then, "{id}: producer {now} after {then}");
            commit(&mut successor, "t", 1_000_000).await;
            assert_eq!(offset(first, id, "t", true).await, 1_000_000);
        }
    }
}

/// Slow, because each command first watches for the heartbeats of the killed brokers.
fn assert_commands_report_the_rollback(it: &Stateless) {
    it.writes_nothing(|| {
        it.expect(1, "store check", ADVICE);
        it.expect(0, "volume recover", "--execute");
    });
}

/// Checks that no broker starts before the recovery, and starts three after it.
fn recover(it: &Stateless) -> Cluster {
    it.writes_nothing(|| it.rejects(1, &it.flags(), ADVICE));
    it.expect(0, "volume recover --execute", "");
    it.expect(0, "store check --deep", "no problems found");
    it.cluster()
}

/// Waits until no transaction is open in a topic, by reading a new record `id:1` from it.
async fn await_stable(broker: &Gateway, topic: &str, id: &str) {
    commit(&mut producer(broker, id).await, topic, 1).await;
    for partition in 0..3 {
        eventually(&format!("nothing hangs in {topic}-{partition}"), || {
            read(broker, topic, partition).ends_with(&format!("{id}:1,"))
        });
    }
}

fn dump_once_archived(it: &Stateless) -> String {
    let swept = "SELECT count(*) FROM fencepost.logs WHERE swept_offset > 0";
    eventually("rows move", || it.archive.is_none() || it.sql(swept) == "3");
    it.dump()
}

/// The original deletes the records that the dump needs, before its prefix is copied.
fn rehearse(old: &Stateless, cluster: &Cluster, new: &mut Stateless, archive: &Server) {
    cluster.brokers[0].command("topic delete t", "").unwrap();
    let runs = "SELECT count(*) FROM fencepost.archive_runs";
    eventually("the objects are unused", || old.sql(runs) == "0");
    archive.copy_prefix("original", "copy").unwrap();
    new.archive.clone_from(&old.archive);
    new.writes_nothing(|| new.expect(1, "volume recover --execute", "--original-is-gone"));
    old.expect(0, "store check --live", "no problems found");
    new.archive = Some(archive.url("copy"));
}

/// Dumps the database under load, continues, and restores the dump to a new server.
#[allow(clippy::too_many_lines, reason = "one scenario")]
async fn restores_a_dump(bucket: Option<&Server>, archive: Option<&Server>) {
    let [mut old, mut new] = [Stateless::new(), Stateless::new()];
    if let Some(bucket) = bucket {
        (old.store, new.store) = (bucket.url("records"), bucket.url("records"));
    }
    old.archive = archive.map(|it| it.url("original"));
    let mut cluster = old.cluster();
    let first = &cluster.brokers[0];
    for topic in ["t", "u"] {
        first
            .command(
                &format!("topic create {topic} -p 3 -c local.retention.ms=1"),
                "",
            )
            .unwrap();
    }
    let leaders = partitions(first).await;
    assert!((0..3).all(|id| leaders.iter().any(|it| it.leader_id == id)));
    let mut open = producer(first, "open").await;
    begin(&mut open, "u", 1).await;
    let (stop, mut workers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for n in 0..8 {
        let producer = producer(first, &format!("worker-{}", n * 7)).await;
        workers.push(Worker::start(producer, Arc::clone(&stop)));
    }
    let acknowledged = advance(&workers);
    let dump = dump_once_archived(&old);
    advance(&workers);
    stop.store(true, SeqCst);
    let (mut producers, mut finals) = (Vec::new(), Vec::new());
    for worker in workers {
        producers.push(worker.task.await.unwrap());
        finals.push(worker.committed.load(SeqCst));
    }
    // The dump lacks this transaction, and the leader epochs and producer IDs of this restart.
    let mut late = producer(first, "late").await;
    begin(&mut late, "u", 1).await;
    await_stable(first, "t", "before").await;
    cluster.stop(2).unwrap();
    cluster.heal().unwrap();
    producers.extend([open, late]);
    let earlier = Earlier::of(&cluster, producers).await;
    new.restore(&dump);
    if let Some(archive) = archive {
        rehearse(&old, &cluster, &mut new, archive);
    }
    drop((cluster, old));

    if bucket.is_some() {
        assert_commands_report_the_rollback(&new);
    }
    let cluster = recover(&new);
    let first = &cluster.brokers[0];
    await_stable(first, "t", "after").await;
    await_stable(first, "u", "after").await;
    await_values(first, "u", "after:1,");
    for id in ["open", "late"] {
        assert_eq!(offset(first, id, "u", true).await, -1);
    }
    let logs = [0, 1, 2].map(|partition| read(first, "t", partition));
    for (n, last) in finals.into_iter().enumerate() {
        let id = &earlier.producers[n].id;
        let offset = offset(first, id, "t", true).await;
        assert!(
            commits(offset) && (acknowledged[n]..last).contains(&offset),
            "{id}: {offset}"
        );
        // Records in S3 are not rolled back, so they are ahead of the offsets.
        let end = bucket.map_or(offset, |_| last);
        let expected: Vec<i64> = (1..=end).filter(|n| commits(*n)).collect();
        for log in &logs {
            let own = log
                .split(',')
                .filter_map(|it| it.strip_prefix(&format!("{id}:")));
            let found: Vec<i64> = own.map(|n| n.parse().unwrap()).collect();
            assert_eq!(found, expected, "{id}");
        }
    }
    eventually("every transaction is complete", || {
        let states = first.command("txn list", "").unwrap();
        !states.contains("Ongoing") && !states.contains("Prepare")
    });
    earlier.assert_is_fenced(&cluster).await;
    cluster.ensure_no_corruption().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn a_dump_under_load_restores_whole_transactions_with_their_offsets() {
    restores_a_dump(None, None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_restored_dump_keeps_newer_records_in_s3() {
    restores_a_dump(Some(&Server::start(Product::Minio).unwrap()), None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_dump_and_a_later_copy_of_the_archive_restore_whole_transactions() {
    restores_a_dump(None, Some(&Server::start(Product::Minio).unwrap())).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL with a standby"]
async fn a_lossy_failover_stops_all_brokers_until_it_is_recovered() {
    let mut it = Stateless::new();
    let standby = it.setup.server.start_standby().unwrap();
    let hosts = format!(",127.0.0.1:{}/postgres?", standby.port());
    it.use_url(it.state.replace("/postgres?", &hosts));
    let mut cluster = it.cluster();
    let mut producer = fill(&cluster.brokers[0]).await;
    it.expect(1, "volume recover --execute", "running");
    await_replay(&it.setup.server, &standby);
    standby.kill().unwrap();
    producer.end(true).await.unwrap();
    commit(&mut producer, "t", 3).await;
    let earlier = Earlier::of(&cluster, vec![producer]).await;

    it.setup.server.kill().unwrap();
    standby.restart().unwrap();
    standby.sql("SELECT pg_promote()").unwrap();
    it.setup.server = standby;
    for process in cluster.brokers.iter_mut().map(Gateway::process) {
        eventually("the broker exits", || !process.is_running().unwrap());
        assert_eq!(process.child().wait().unwrap().code(), Some(1));
    }
    assert!(cluster.brokers[0].log().unwrap().contains(ADVICE));

    assert_commands_report_the_rollback(&it);
    let cluster = recover(&it);
    let first = &cluster.brokers[0];
    await_stable(first, "t", "after").await;
    await_values(first, "t", "x:1,after:1,");
    assert_eq!(offset(first, "x", "t", true).await, 1);
    earlier.assert_is_fenced(&cluster).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn an_older_state_completes_a_commit_that_reached_some_partitions() {
    let (old, mut new) = (Stateless::new(), Stateless::new());
    let mut broker = old.start();
    broker.command("topic create t -p 3", "").unwrap();
    let mut producers = [producer(&broker, "a").await, producer(&broker, "b").await];
    for producer in &mut producers {
        begin(producer, "t", 1).await;
    }
    new.restore(&old.dump());
    new.store.clone_from(&old.store);
    new.expect(1, "volume recover --execute", "check both URLs");

    let alter = |how: &str| old.sql(&format!("ALTER TABLE fencepost.batches {how}"));
    alter("ADD CONSTRAINT blocked CHECK (kind <> 'commit' OR shard <> 0)");
    let mut client = RawClient::connect(broker.address()).await.unwrap();
    // Only version 5 raises the epoch.
    for (producer, version) in producers.iter().zip([4, 5]) {
        let end = txn::end_request(&producer.id, producer.session, true);
        assert_eq!(client.call(&end, version).await.unwrap().error_code, 15);
    }
    eventually("two partitions have both markers", || {
        old.sql("SELECT count(*) FROM fencepost.batches WHERE kind = 'commit' AND shard <> 0")
            == "4"
    });
    broker.process().kill().unwrap();
    alter("DROP CONSTRAINT blocked");
    new.expect(0, "volume recover --execute", "committed, because");
    await_values(&new.start(), "t", "a:1,b:1,");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_second_restore_of_a_dump_reuses_no_epoch_and_no_producer_id() {
    let old = Stateless::new();
    // As tools for change data capture do.
    old.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    fill(&old.start()).await;
    let mut highest = (0, 0);
    for new in [Stateless::new(), Stateless::new()] {
        new.restore(&old.dump());
        new.expect(0, "volume recover --execute", "aborted");
        let broker = new.start();
        let now = (
            partitions(&broker).await[0].leader_epoch,
            new_session(&broker).await.0,
        );
        assert!(
            now.0 > highest.0 && now.1 > highest.1,
            "{now:?} after {highest:?}"
        );
        highest = now;
    }
}
