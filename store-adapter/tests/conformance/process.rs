//! Child processes of this binary, which tests can kill or measure, and which may hang or crash.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use store_adapter::conformance::batch_of;
use store_adapter::store::{Commit, LogStore, Op, StoreError};

use crate::counts;
use crate::stores::{self, Layout};

/// Environment variable with a child's task: `<work> <layout> <directory> <number>`.
const CHILD_ENV: &str = "FENCEPOST_CONFORMANCE_CHILD";
/// The compacted log, which is one of `SINGLE`.
pub(crate) const COMPACTED: u32 = 0;
/// Logs that are written individually, and logs that are written together in operation groups.
pub(crate) const SINGLE: std::ops::Range<u32> = 0..3;
pub(crate) const GROUPED: std::ops::Range<u32> = 3..6;
/// Maximum operation groups in flight.
const IN_FLIGHT: usize = 8;

/// A running child, killed on drop.
pub(crate) struct Running {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

/// Starts a child that does `work`.
pub(crate) fn start(work: &str, layout: Layout, dir: &Path, number: u64) -> Running {
    let spec = format!("{work} {} {} {number}", layout.name(), dir.display());
    let mut child = Command::new(std::env::current_exe().unwrap())
        .env(CHILD_ENV, spec)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    Running { child, lines }
}

impl Running {
    /// Returns the child's next output line, or `None` after it exits.
    pub(crate) fn line(&mut self) -> Option<String> {
        self.lines.next().and_then(Result::ok)
    }

    /// Waits until the child prints `wanted`.
    pub(crate) fn await_line(&mut self, wanted: &str) {
        loop {
            let line = self.line();
            assert!(line.is_some(), "the child ended without {wanted:?}");
            if line.as_deref() == Some(wanted) {
                return;
            }
        }
    }

    /// Kills the child and returns its unread output.
    pub(crate) fn kill(mut self) -> Vec<String> {
        self.child.kill().unwrap();
        counts::KILLS.add(1);
        let output = self.lines.by_ref().map_while(Result::ok).collect();
        self.child.wait().unwrap();
        output
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The child may already have exited.
        self.child.kill().unwrap_or_default();
        self.child.wait().ok();
    }
}

/// If this process is a child, runs its task and returns `true`.
pub(crate) fn run_child() -> bool {
    let Ok(spec) = std::env::var(CHILD_ENV) else {
        return false;
    };
    let words: Vec<&str> = spec.split(' ').collect();
    let [work, layout, dir, number] = words[..] else {
        panic!("{spec}");
    };
    let (layout, dir) = (Layout::of(layout), Path::new(dir));
    let number: u64 = number.parse().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        match work {
            "write" => write(layout, dir, number).await,
            "fill" => {
                let _store = fill(layout, dir, number).await;
                report("filled");
                std::future::pending::<()>().await;
            }
            "grow" => grow(layout, dir, number).await,
            "many" => measure_open(layout, dir, number).await,
            "much" => measure_memory(layout, dir, number).await,
            "open" => report(&open_outcome(layout, dir, number).await),
            "judge" => report(&inspect(layout, dir).await),
            other => panic!("{other}"),
        }
    });
    true
}

fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    // A single write ensures that only the last line can be torn.
    out.write_all(format!("{line}\n").as_bytes()).unwrap();
    out.flush().unwrap();
}

/// Appends to one log or to three together, trims and compacts, until killed. Prints the bounds of
/// each log after every acknowledgement.
async fn write(layout: Layout, dir: &Path, instance: u64) {
    let store = stores::open(layout, dir, instance).await;
    for partition in SINGLE.chain(GROUPED) {
        stores::add_log(&store, partition).await;
    }
    let mut random = fastrand::Rng::with_seed(instance);
    let bounds = |partition| store.bounds(stores::log(partition)).unwrap();
    let mut ends: Vec<i64> = SINGLE.chain(GROUPED).map(|log| bounds(log).end).collect();
    let mut waiting: std::collections::VecDeque<Commit> = std::collections::VecDeque::new();
    let mut compacting = tokio::spawn(async {});
    report("ready");
    loop {
        if compacting.is_finished() && random.u8(..8) == 0 {
            let (store, end) = (Arc::clone(&store), bounds(COMPACTED).end);
            compacting = tokio::spawn(async move {
                // The parent checks the result of a failed or partial compaction after the kill.
                let done = store
                    .rewrite(stores::keep_every_third(COMPACTED, end - 1))
                    .await;
                if done.is_ok_and(|done| done.bytes_after < done.bytes_before) {
                    report("compacted");
                }
            });
        }
        let ops: Vec<Op> = match random.u32(0..10) {
            0 => {
                // The compacted log is not trimmed, so that the parent can check it.
                let partition = random.u32(COMPACTED + 1..SINGLE.end);
                let end = bounds(partition).end;
                vec![stores::trim(partition, (end - 20).max(0))]
            }
            1..=4 => GROUPED
                .map(|log| stores::append(log, ends[log as usize]))
                .collect(),
            _ => {
                let log = random.u32(SINGLE);
                vec![stores::append(log, ends[log as usize])]
            }
        };
        for op in &ops {
            if let Op::Append(append) = op {
                ends[append.log.partition as usize] += 1;
            }
        }
        waiting.push_back(store.submit(ops));
        if waiting.len() >= IN_FLIGHT
            && let Some(commit) = waiting.pop_front()
        {
            commit.await.unwrap();
            // Report all visible offsets, not only those of the awaited commit.
            let shown = SINGLE.chain(GROUPED).map(|log| {
                let bounds = bounds(log);
                format!("{} {}", bounds.start, bounds.end)
            });
            report(&shown.collect::<Vec<_>>().join(" "));
        }
    }
}

/// Start and end offset of each log after `fill`.
pub(crate) const FILLED: std::ops::Range<i64> = 10..40;

/// Writes a small store and returns it open.
pub(crate) async fn fill(layout: Layout, dir: &Path, instance: u64) -> Store {
    let store = stores::open(layout, dir, instance).await;
    for partition in SINGLE {
        stores::add_log(&store, partition).await;
        for end in 0..FILLED.end {
            let op = stores::append(partition, end);
            store.submit(vec![op]).await.unwrap();
        }
        let op = stores::trim(partition, FILLED.start);
        store.submit(vec![op]).await.unwrap();
    }
    store
}

/// Appends to a log of its own until it is killed.
async fn grow(layout: Layout, dir: &Path, instance: u64) {
    let store = stores::open(layout, dir, instance).await;
    stores::add_log(&store, 9).await;
    for end in store.bounds(stores::log(9)).unwrap().end.. {
        store.submit(vec![stores::append(9, end)]).await.unwrap();
        report("grown");
    }
}

/// Opens a store with many logs. Prints the log count, time, file descriptors and memory.
async fn measure_open(layout: Layout, dir: &Path, instance: u64) {
    let clock = store_adapter::runtime::Env::real().clock;
    let began = clock.monotonic();
    let store = stores::open(layout, dir, instance).await;
    let took = clock.monotonic().saturating_sub(began);
    let logs = store.list().await.unwrap().len();
    let handles = std::fs::read_dir("/proc/self/fd").unwrap().count();
    let kib = resident_kib();
    report(&format!("{logs} {} {handles} {kib}", took.as_millis()));
    stores::close(store).await;
}

/// Writes and reads `mib` MiB, then prints the resident memory.
async fn measure_memory(layout: Layout, dir: &Path, mib: u64) {
    let store = stores::open(layout, dir, 1).await;
    stores::add_log(&store, 0).await;
    let batch = batch_of(1, 64 << 10, 0, 3);
    let mib = i64::try_from(mib).unwrap();
    for base in (0..mib).map(|mib| mib * 16) {
        let commits = (base..base + 16).map(|base| {
            let op = stores::append_batch(0, base, &batch);
            store.submit(vec![op])
        });
        stores::await_all(commits.collect()).await;
    }
    let mut next = 0;
    while next < mib * 16 {
        let read = store.read(stores::log(0), next, 1 << 20, i64::MAX).await;
        next = read.unwrap().last().unwrap().last_offset + 1;
    }
    report(&resident_kib());
    stores::close(store).await;
}

/// Resident memory of this process.
fn resident_kib() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = resident.unwrap().trim().trim_end_matches(" kB").trim();
    kib.to_owned()
}

/// Opens the shard and describes the outcome.
async fn open_outcome(layout: Layout, dir: &Path, instance: u64) -> String {
    let store = stores::store(layout, dir);
    match stores::try_open(&store, instance).await {
        Ok(_) => {
            let end = store.bounds(stores::log(0)).map(|bounds| bounds.end);
            stores::close(store).await;
            format!("open {end:?}")
        }
        Err(error) => format!("refused {error}"),
    }
}

/// Opens a possibly corrupt store. Returns the bounds of each log, or the error.
async fn inspect(layout: Layout, dir: &Path) -> String {
    let store = stores::store(layout, dir);
    if let Err(error) = stores::try_open(&store, 1000).await {
        return describe_error(&error);
    }
    let mut output = Vec::new();
    for partition in SINGLE {
        match stores::check(&store, partition).await {
            Ok(bounds) => output.push(format!("{} {}", bounds.start, bounds.end)),
            Err(error) => return describe_error(&error),
        }
    }
    output.join(" ")
}

fn describe_error(error: &StoreError) -> String {
    match error {
        StoreError::Corrupt { path, why } => format!("corrupt {path} {why}"),
        other => format!("other {other}"),
    }
}

pub(crate) type Store = Arc<dyn LogStore>;
