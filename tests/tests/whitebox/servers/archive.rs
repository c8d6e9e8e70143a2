//! Wherever a move to the archive is interrupted, the log stays whole, and nothing is left behind.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use blackbox::servers::proxy::{Fault, Proxy};
use blackbox::servers::{Product, Server};
use blackbox::wallclock::wait_until;
use store_adapter::conformance::{batch_of, points};
use store_adapter::ids::LeaderEpoch;
use store_adapter::runtime::Env;
use store_adapter::store::{Append, LogStore, Op, Rewrite, StoreError};
use tests::servers::store_at;

use super::lookups::{DropEvery, open, play, scan};
use super::{LOG, OnServer, TOPIC};

fn servers() -> Arc<Server> {
    let server = Server::start(Product::Postgres).unwrap();
    for it in [&server, server.add_archive()] {
        it.relay.set_delay(Duration::ZERO);
    }
    server
}

/// The URLs of a new store that has started to archive.
async fn create(server: &Server, name: &str) -> String {
    let url = format!(
        "{}&sslmode=disable {}",
        server.url(name),
        server.add_archive().url(name)
    );
    let store = store_at(&url);
    store.attach("cluster").await.unwrap();
    store.archive().unwrap().start().await.unwrap();
    url
}

async fn await_none(server: &Server, schema: &str, rows: &str) {
    let sql = format!("SET search_path = {schema}; SELECT count(*) FROM {rows}");
    wait_until(&sql, async || server.sql(&sql).unwrap() == "0").await;
}

async fn await_sweep(server: &Server, schema: &str) {
    await_none(
        server,
        schema,
        "batches JOIN archive_logs USING (log) WHERE last_offset < archived_offset",
    )
    .await;
}

pub(super) fn move_constantly(store: &Arc<dyn LogStore>) {
    let (store, env) = (Arc::downgrade(store), Env::real());
    let task = async move {
        while let Some(store) = store.upgrade() {
            let logs = store.list().await.unwrap().into_iter();
            let ends = logs.map(|it| (it.id, it.bounds.end)).collect();
            drop(store.archive().unwrap().move_records(ends).await);
            env.clock.sleep(Duration::from_millis(1)).await;
        }
    };
    drop(env.runtime.spawn("archive", Box::pin(task)));
}

/// Appends three batches, and returns the log's end.
async fn append(store: &dyn LogStore, epoch: LeaderEpoch) -> i64 {
    let end = store.bounds(LOG).unwrap().end;
    let ops = (end..end + 3).map(|expect_end| {
        let batch = batch_of(1, 200, expect_end, 1).stamp(expect_end, epoch);
        Op::Append(Append {
            log: LOG,
            epoch,
            expect_end,
            append_ms: 0,
            batch,
        })
    });
    store.submit(ops.collect()).await.unwrap();
    end + 3
}

async fn archive_all(store: &dyn LogStore) -> Result<(), StoreError> {
    let archive = store.archive().unwrap();
    archive.move_records([(LOG, i64::MAX)].into()).await?;
    archive.delete_unused(Duration::ZERO).await
}

/// Runs a future until it has waited this many times. Returns whether it has ended.
async fn advance(future: &mut (impl Future + Unpin), mut waits: u32) -> bool {
    poll_fn(
        |context| match std::pin::Pin::new(&mut *future).poll(context) {
            Poll::Pending if waits > 0 => {
                waits -= 1;
                Poll::Pending
            }
            poll => Poll::Ready(poll.is_ready()),
        },
    )
    .await
}

/// The old owner is stopped at each of its waits. It has crashed, or resumes after the takeover.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_takeover_at_each_step_loses_and_leaks_nothing() {
    let (server, mut epoch) = (servers(), LeaderEpoch(1));
    let url = create(&server, "s").await;
    let mut store = open(&url, epoch).await;
    let age = "UPDATE s.archive_objects SET unused_since = now() WHERE runs = 0";
    for step in 0.. {
        let (end, old) = (append(&*store, epoch).await, Arc::clone(&store));
        let start = (end - 10).max(0);
        store
            .submit(vec![Op::Trim {
                log: LOG,
                epoch,
                start,
            }])
            .await
            .unwrap();
        let expected = scan(&*old, 1 << 20, false).await;
        let mut work = Box::pin(archive_all(&*old));
        let has_ended = advance(&mut work, step / 2).await;
        let work = (!has_ended && step % 2 == 0).then_some(work);
        epoch.0 += 1;
        store = open(&url, epoch).await;
        store
            .archive()
            .unwrap()
            .move_records([(LOG, end - 1)].into())
            .await
            .unwrap();
        if let Some(work) = work {
            work.await.unwrap();
        }
        server.sql(age).unwrap();
        assert!(
            scan(&*store, 1 << 20, false).await == expected,
            "step {step}"
        );
        if has_ended && step > 40 {
            break;
        }
    }
    let objects = || server.add_archive().objects("s%2Fshard-0").unwrap();
    assert_eq!(
        store.archive().unwrap().missing_objects().await,
        Ok(Vec::new())
    );
    store.delete(LOG.topic).await.unwrap();
    for table in ["archive_logs", "archive_runs", "batches", "parts"] {
        await_none(&server, "s", table).await;
    }
    let (before, new) = (objects(), open(&url, LeaderEpoch(epoch.0 + 1)).await);
    archive_all(&*store).await.unwrap();
    new.archive()
        .unwrap()
        .delete_unused(Duration::from_hours(1))
        .await
        .unwrap();
    assert!(!before.is_empty() && objects() == before);
    archive_all(&*new).await.unwrap();
    assert_eq!(objects(), [""; 0]);
    await_none(&server, "s", "archive_objects").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_compaction_at_each_step_is_kept_or_rejected() {
    let (server, epoch, mut lengths) = (servers(), LeaderEpoch(1), Vec::new());
    while lengths.last() != Some(&3) {
        let url = create(&server, &format!("s{}", lengths.len())).await;
        let store = open(&url, epoch).await;
        let (upto, mut work) = (append(&*store, epoch).await, Box::pin(archive_all(&*store)));
        let has_ended = advance(&mut work, lengths.len().try_into().unwrap()).await;
        let sieve = Arc::new(DropEvery(2));
        let compacted = store
            .rewrite(Rewrite {
                log: LOG,
                epoch,
                upto,
                sieve,
                seal: true,
                bytes_per_second: None,
            })
            .await;
        if !has_ended {
            work.await.unwrap();
        }
        let found = scan(&*open(&url, LeaderEpoch(2)).await, 1 << 20, false).await;
        assert_eq!(found.len(), 3 - usize::from(compacted.is_ok()));
        lengths.push(found.len());
    }
    assert!(lengths.len() > 3, "{lengths:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_lost_or_late_commit_moves_rows_once() {
    let server = servers();
    for (name, fault) in [("lost", Fault::LoseResponse), ("late", Fault::Delay)] {
        let (url, proxy) = (
            create(&server, name).await,
            Proxy::start(server.port()).await.unwrap(),
        );
        let indirect = url.replace(&server.url(name), &server.url_at(proxy.port, name));
        let store = open(&indirect, LeaderEpoch(1)).await;
        append(&*store, LeaderEpoch(1)).await;
        proxy.arm(TOPIC, fault);
        archive_all(&*store).await.unwrap();
        proxy.triggered().await;
        proxy.release().await;
        await_none(&server, name, "batches").await;
        await_none(&server, name, "archive_objects WHERE runs <> 1").await;
        assert_eq!(
            scan(&*open(&url, LeaderEpoch(2)).await, 1, false)
                .await
                .len(),
            3
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn rows_after_lost_ones_are_not_uploaded() {
    let (server, epoch) = (servers(), LeaderEpoch(1));
    let store = open(&create(&server, "s").await, epoch).await;
    // Each batch fills a part.
    for expect_end in [0, 9000] {
        let batch = batch_of(9000, 200_000, expect_end, 1).stamp(expect_end, epoch);
        let append = Append {
            log: LOG,
            epoch,
            expect_end,
            append_ms: 0,
            batch,
        };
        store.submit(vec![Op::Append(append)]).await.unwrap();
    }
    server
        .sql("DELETE FROM s.batches WHERE last_offset < 9000")
        .unwrap();
    let error = archive_all(&*store).await.unwrap_err().to_string();
    assert!(error.contains("missing after offset 0"), "{error}");
    assert_eq!(
        server.add_archive().objects("s%2Fshard-0").unwrap(),
        [""; 0]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage servers: needs PostgreSQL and MinIO"]
async fn lookups_agree_with_the_log() {
    let server = &servers();
    let seeds = 0..std::env::var("FENCEPOST_LOOKUP_SEEDS").map_or(2, |it| it.parse().unwrap());
    for seed in seeds {
        println!("seed {seed}");
        let (name, random) = (&format!("s{seed}"), fastrand::Rng::with_seed(seed));
        play(&create(server, name).await, random, async || {
            await_sweep(server, name).await;
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage store-matrix: needs PostgreSQL and MinIO"]
async fn conforms_while_everything_moves() {
    let server = servers();
    for point in points() {
        println!("{point:?}");
        let mut harness = OnServer::new(create(&server, point.name).await).await;
        // A broker does not archive the logs that it compacts.
        harness.archives = point.name != "gaps";
        (point.run)(&harness).await;
    }
    assert!(server.add_archive().objects("sizes").unwrap().len() > 1);
}
