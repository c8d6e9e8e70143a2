//! Alternates between an in-process store and plain requests, with one request in flight.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use blackbox::servers::{Product, Server};
use futures_util::future::try_join_all;
use store_adapter::batch::Batch;
use store_adapter::conformance::batch_of;
use store_adapter::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use store_adapter::store::{Append, LogStore, Op};
use uuid::Uuid;

use super::DATA_BYTES;
use super::raw::Raw;
use crate::servers::store_at;
use blackbox::wallclock::now;

const BATCH_BYTES: u32 = 64 << 10;
/// Batches per write, and per read.
const WRITE_BATCHES: u32 = 128;
const READ_BATCHES: u32 = 16;
const WRITES: u64 = DATA_BYTES / (BATCH_BYTES * WRITE_BATCHES) as u64;
const EPOCH: LeaderEpoch = LeaderEpoch(1);

fn log(partition: u32) -> LogId {
    LogId {
        topic: Uuid::max(),
        partition,
    }
}

async fn open(url: &str, logs: u32) -> Result<Arc<dyn LogStore>> {
    let store = store_at(url);
    store.attach("bench").await?;
    store.open_shard(ShardId(0), OwnerEpoch::single(1)).await?;
    for id in (0..logs).map(log) {
        store.create(id, "bench", ShardId(0)).await?;
        store.acquire(id, EPOCH).await?;
    }
    Ok(store)
}

/// Commits `count` batches, divided among the logs.
async fn append(store: &dyn LogStore, logs: u32, batch: &Batch, count: u32) -> Result<()> {
    let mut ops = Vec::new();
    for log in (0..logs).map(log) {
        let end = store.bounds(log).context("no log")?.end;
        ops.extend((end..).take((count / logs) as usize).map(|expect_end| {
            let batch = batch.stamp(expect_end, EPOCH);
            Op::Append(Append {
                log,
                epoch: EPOCH,
                expect_end,
                append_ms: 0,
                batch,
            })
        }));
    }
    Ok(store.submit(ops).await?)
}

async fn seconds(work: impl Future<Output = Result<()>>) -> Result<f64> {
    let began = now();
    work.await.map(|()| (now() - began).as_secs_f64())
}

struct Bench<'a> {
    server: &'a Arc<Server>,
    raw: Raw,
    /// Counts raw writes, and names stores.
    count: i64,
    figures: Vec<(String, Vec<f64>)>,
}

impl Bench<'_> {
    fn note(&mut self, what: &str, value: f64) {
        match self.figures.iter_mut().find(|it| it.0 == what) {
            Some((_, values)) => values.push(value),
            None => self.figures.push((what.to_owned(), vec![value])),
        }
    }

    fn note_rates(&mut self, what: &str, (own, raw): (f64, f64)) {
        self.note(&format!("{what}, MB/s"), DATA_BYTES as f64 / 1e6 / own);
        self.note(&format!("{what}, ratio to raw"), raw / own);
    }

    fn url(&mut self) -> String {
        self.count += 1;
        let url = super::url(self.server, &format!("b{}", self.count));
        url.replace("?endpoint", "?interval_ms=0&endpoint")
    }

    /// Bytes written so far: WAL and tables for PostgreSQL, all PUTs for S3.
    fn written(&self, store: &dyn LogStore) -> Result<f64> {
        if self.server.product == Product::Minio {
            return Ok(store.requests().context("no requests")?.totals()["put"].bytes as f64);
        }
        let sql = "SELECT pg_current_wal_lsn() - '0/0' + pg_database_size('postgres')";
        Ok(self.server.sql(sql)?.parse()?)
    }

    async fn throughput(&mut self, logs: u32) -> Result<()> {
        let (url, batch) = (self.url(), batch_of(1, BATCH_BYTES as usize, 0, 1));
        let writes = self.count..self.count + WRITES.cast_signed();
        self.count = writes.end;
        let raw = seconds(async {
            for write in writes.clone() {
                self.raw
                    .write(write, batch.bytes(), WRITE_BATCHES as usize)
                    .await?;
            }
            Ok(())
        });
        let (raw, store) = (raw.await?, open(&url, logs).await?);
        let before = self.written(&*store)?;
        let own = seconds(async {
            for _ in writes.clone() {
                append(&*store, logs, &batch, WRITE_BATCHES).await?;
            }
            Ok(())
        });
        let own = own.await?;
        self.note_rates(&format!("append to {logs} logs"), (own, raw));
        // Wait until the S3 store has finished its background writes.
        let mut written = 0.0;
        while std::mem::replace(&mut written, self.written(&*store)?) + 1e6 < written {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        let what = format!("bytes written per byte, {logs} logs");
        self.note(&what, (written - before) / DATA_BYTES as f64);
        store.close().await?;
        let store = open(&url, 0).await?;
        let own = seconds(read_all(&*store, logs)).await?;
        let raw = seconds(async {
            for write in writes {
                for from in (0..WRITE_BATCHES).step_by(READ_BATCHES as usize) {
                    let read =
                        self.raw
                            .read(write, (from, from + READ_BATCHES), BATCH_BYTES.into());
                    ensure!(read.await? == (READ_BATCHES * BATCH_BYTES) as usize);
                }
            }
            Ok(())
        });
        let raw = raw.await?;
        self.note_rates(&format!("cold read of {logs} logs"), (own, raw));
        Ok(store.close().await?)
    }

    async fn latency(&mut self) -> Result<()> {
        let (store, batch) = (open(&self.url(), 1).await?, batch_of(1, 1024, 0, 1));
        let (mut own, mut raw) = (Vec::new(), Vec::new());
        for _ in 0..201 {
            self.count += 1;
            raw.push(seconds(self.raw.write(self.count, batch.bytes(), 1)).await?);
            own.push(seconds(append(&*store, 1, &batch, 1)).await?);
        }
        let [own, raw] =
            [own, raw].map(|mut all| *all.select_nth_unstable_by(100, f64::total_cmp).1);
        self.note("commit of 1 KiB, median, ms", own * 1e3);
        self.note("commit of 1 KiB, ratio to raw", own / raw);
        Ok(store.close().await?)
    }
}

/// Reads the logs in turn, as a consumer of all of them does.
async fn read_all(store: &dyn LogStore, logs: u32) -> Result<()> {
    let (max_bytes, mut bytes) = ((READ_BATCHES * BATCH_BYTES) as usize, 0);
    let end = store.bounds(log(0)).context("no log")?.end;
    let mut positions = vec![0; logs as usize];
    while positions.iter().any(|from| *from < end) {
        for (id, from) in (0..).map(log).zip(&mut positions).filter(|it| *it.1 < end) {
            let batches = store.read(id, *from, max_bytes, i64::MAX).await?;
            *from = batches.last().context("no batch")?.last_offset + 1;
            bytes += batches.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
        }
    }
    ensure!(bytes == DATA_BYTES, "read {bytes} bytes");
    Ok(())
}

/// The MB/s of plain INSERTs or PUTs of `bytes`.
pub(super) async fn plain_rate(server: &Server, bytes: u64) -> Result<f64> {
    let raw = Raw::connect(server).await?;
    let batch = batch_of(1, BATCH_BYTES as usize, 0, 1);
    let writes = (bytes / u64::from(BATCH_BYTES * WRITE_BATCHES)).cast_signed();
    let began = now();
    // `measure` uses the positive keys.
    for write in -writes..0 {
        raw.write(write, batch.bytes(), WRITE_BATCHES as usize)
            .await?;
    }
    Ok(bytes as f64 / 1e6 / (now() - began).as_secs_f64())
}

/// The MB/s of plain SELECTs or GETs of 1 MiB, with 32 in flight.
pub(super) async fn concurrent_read_rate(server: &Server) -> Result<f64> {
    const READERS: i64 = 32;
    let (batch, first) = (
        batch_of(1, BATCH_BYTES as usize, 0, 1),
        fastrand::i64(1 << 32..1 << 62),
    );
    let mut readers = Vec::new();
    for write in first..first + READERS {
        let raw = Raw::connect(server).await?;
        raw.write(write, batch.bytes(), 2 * READ_BATCHES as usize)
            .await?;
        readers.push(async move {
            let mut bytes = 0;
            for from in [0, READ_BATCHES].repeat(16) {
                bytes += raw
                    .read(write, (from, from + READ_BATCHES), BATCH_BYTES.into())
                    .await?;
            }
            anyhow::Ok(bytes)
        });
    }
    let began = now();
    let read = try_join_all(readers.into_iter().map(tokio::spawn)).await?;
    Ok(read.into_iter().sum::<Result<usize>>()? as f64 / 1e6 / (now() - began).as_secs_f64())
}

/// The first run only warms up.
pub(super) async fn measure(server: &Arc<Server>, runs: usize) -> Result<Vec<(String, Vec<f64>)>> {
    let raw = Raw::connect(server).await?;
    let mut bench = Bench {
        server,
        raw,
        count: 0,
        figures: Vec::new(),
    };
    for run in 0..=runs {
        bench.throughput(16).await?;
        // Each log's share of a group commit is then so small that the S3 store rewrites it later.
        if server.product == Product::Minio {
            bench.throughput(64).await?;
        }
        bench.latency().await?;
        bench.figures.retain(|_| run > 0);
    }
    Ok(bench.figures)
}
