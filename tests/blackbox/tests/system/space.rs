//! Writes far more than retention keeps, with consumers attached. Disk usage must stay close to the
//! retention limit, and a fetch of deleted offsets must get `OFFSET_OUT_OF_RANGE (1)`.
//!
//! Writes 2 GB with a limit of 100 MB. `SPACE_GB=20` writes 20 GB; the limit is a twentieth.

mod leftovers;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::batch::{BatchSpec, CRC_AT, CRC_FROM, Record};
use blackbox::raw::fetch::{Stored, batches, fetch};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::now;
use bytes::Bytes;
use parking_lot::Mutex;

const TOPIC: &str = "through";
const PARTITIONS: i32 = 2;
/// The approximate size of a batch.
const BATCH_BYTES: u64 = 1_000_000;
const FIRST_MS: i64 = 1_700_000_000_000;

/// The bytes to write, and the retention limit.
#[derive(Debug, Clone, Copy)]
struct Size {
    total: u64,
    limit: u64,
    /// The size of the store's journal files.
    journal_segment: u64,
    /// Producers pause while disk usage exceeds this, so that the machine's speed does not matter.
    wait_above: Option<u64>,
}

impl Size {
    fn from_env() -> Self {
        match std::env::var("SPACE_GB") {
            Ok(value) => {
                let total: u64 =
                    value.parse::<u64>().expect("SPACE_GB is a number") * 1_000_000_000;
                Self {
                    total,
                    limit: total / 20,
                    journal_segment: 128 << 20,
                    wait_above: None,
                }
            }
            Err(_) => Self {
                total: 2_000_000_000,
                limit: 100_000_000,
                journal_segment: 8 << 20,
                // Leaves space within the bound for one step of both producers, new files, and
                // copies of old files.
                wait_above: Some(133_000_000),
            },
        }
    }

    /// The maximum disk usage allowed, in bytes.
    fn bound(self) -> u64 {
        // Producers do not pause with large segments: they overshoot by less than one segment.
        let segments = if self.wait_above.is_some() { 4 } else { 2 };
        self.limit * 13 / 10 + segments * self.journal_segment
    }
}

/// The state of one partition, shared by its producer and its consumers.
#[derive(Debug, Default)]
struct Log {
    /// CRC-32C of each batch, by its offset: a batch has one record.
    sent: Mutex<Vec<u32>>,
    /// The last log start offset that the broker returned.
    start: AtomicI64,
    done: AtomicBool,
}

impl Log {
    /// Checks that a fetched batch is the one that was produced at its offset.
    fn check(&self, stored: &Stored) {
        let offset = usize::try_from(stored.base).unwrap();
        assert_eq!(stored.base, stored.last);
        assert_eq!(stored.timestamp_ms - FIRST_MS, stored.base);
        assert_eq!(self.sent.lock().get(offset), Some(&stored.crc), "{offset}");
    }
}

fn batch(partition: i32, offset: i64) -> Bytes {
    let mut value = vec![b'x'; usize::try_from(BATCH_BYTES).unwrap() - 100];
    value[..8].copy_from_slice(&offset.to_be_bytes());
    value[8] = u8::try_from(partition).unwrap();
    let spec = BatchSpec {
        timestamp_ms: FIRST_MS + offset,
        records: vec![Record::value(value)],
        ..BatchSpec::default()
    };
    spec.build()
}

/// The disk usage of a directory tree, including preallocated space. Skips files that are deleted
/// during the scan, and the disk reserve for deletions, which the broker releases when needed.
fn disk_use(dir: &Path) -> u64 {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("room-kaas-")
        {
            continue;
        }
        match entry.metadata() {
            Ok(found) if found.is_dir() => sum += disk_use(&entry.path()),
            Ok(found) => sum += found.blocks() * 512,
            Err(_) => {}
        }
    }
    sum
}

/// The producer of one partition.
struct Writer {
    address: String,
    data_dir: PathBuf,
    log: Arc<Log>,
    partition: i32,
    /// Batches to produce.
    count: i64,
    /// Batches that retention may keep.
    keep: i64,
    /// Batches between two checks of retention's progress.
    step: i64,
    wait_above: Option<u64>,
}

impl Writer {
    /// Produces all batches, and periodically waits for retention to catch up.
    async fn write(self) {
        let mut client = RawClient::connect(&self.address).await.unwrap();
        let mut ticker = tokio::time::interval(Duration::from_millis(5));
        for offset in 0..self.count {
            let batch = batch(self.partition, offset);
            let crc = u32::from_be_bytes(batch[CRC_AT..CRC_FROM].try_into().unwrap());
            self.log.sent.lock().push(crc);
            let response = ops::produce(&mut client, TOPIC, self.partition, batch).await;
            let response = response.unwrap();
            assert_eq!((response.error_code, response.base_offset), (0, offset));
            if offset % self.step != 0 {
                continue;
            }
            let mut waits = 0;
            loop {
                let start = log_start_offset(&mut client, self.partition).await;
                self.log.start.store(start, Ordering::SeqCst);
                let full = |limit| disk_use(&self.data_dir) > limit;
                if offset - start <= self.keep && !self.wait_above.is_some_and(full) {
                    break;
                }
                waits += 1;
                let used = disk_use(&self.data_dir);
                assert!(
                    waits < 24_000,
                    "{offset}: nothing goes; the log begins at {start}, {used} bytes are in use"
                );
                ticker.tick().await;
            }
        }
        self.log.done.store(true, Ordering::SeqCst);
    }
}

/// The first offset of a partition.
async fn log_start_offset(client: &mut RawClient, partition: i32) -> i64 {
    let starts = ops::list_offsets(client, TOPIC, PARTITIONS, ops::EARLIEST).await;
    starts.unwrap()[usize::try_from(partition).unwrap()]
}

/// The batches and errors that a consumer received.
#[derive(Debug, Default)]
struct ReadStats {
    batches: u64,
    out_of_range: u64,
}

/// Consumes in order. With `lagging`, waits before each fetch until its offset has been deleted.
async fn read(address: String, log: Arc<Log>, partition: i32, lagging: bool) -> ReadStats {
    let mut client = RawClient::connect(&address).await.unwrap();
    let mut ticker = tokio::time::interval(Duration::from_millis(5));
    let mut stats = ReadStats::default();
    let mut next = 0;
    loop {
        let done = log.done.load(Ordering::SeqCst);
        let is_deleted = log.start.load(Ordering::SeqCst) > next;
        if lagging && !is_deleted && !done {
            ticker.tick().await;
            continue;
        }
        let responses = fetch(&mut client, TOPIC, &[(partition, next)], 100, 4 << 20).await;
        let response = responses.unwrap().remove(0);
        if response.error_code == 1 {
            stats.out_of_range += 1;
            assert!(response.records.is_empty());
            let start = log_start_offset(&mut client, partition).await;
            assert!(
                start > next,
                "{next} is out of a log that begins at {start}"
            );
            next = start;
            continue;
        }
        assert_eq!(response.error_code, 0);
        assert!(!is_deleted, "{next} lies before the start of the log");
        let found = batches(&response.records).unwrap();
        for stored in &found {
            assert_eq!(stored.base, next);
            log.check(stored);
            next = stored.last + 1;
            stats.batches += 1;
        }
        if done && (lagging || found.is_empty()) {
            return stats;
        }
    }
}

/// Repeatedly fetches the oldest batch, which retention deletes next.
async fn read_the_oldest(address: String, log: Arc<Log>, partition: i32) -> ReadStats {
    let mut client = RawClient::connect(&address).await.unwrap();
    let mut ticker = tokio::time::interval(Duration::from_millis(2));
    let mut stats = ReadStats::default();
    while !log.done.load(Ordering::SeqCst) {
        ticker.tick().await;
        let next = log.start.load(Ordering::SeqCst);
        let responses = fetch(&mut client, TOPIC, &[(partition, next)], 0, 1 << 20).await;
        let response = responses.unwrap().remove(0);
        match response.error_code {
            1 => stats.out_of_range += 1,
            0 => {
                for stored in batches(&response.records).unwrap() {
                    log.check(&stored);
                    stats.batches += 1;
                }
            }
            code => panic!("{code} at {next}"),
        }
    }
    stats
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage resources: writes 2 GB"]
async fn retention_bounds_disk_usage_under_sustained_writes() {
    let size = Size::from_env();
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let options = GatewayOptions {
        overrides: vec![
            "log.retention.ms=-1".to_owned(),
            "log.retention.check.interval.ms=20".to_owned(),
            "log.initial.task.delay.ms=0".to_owned(),
            format!("journal.segment.bytes={}", size.journal_segment),
        ],
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&data_dir, &options).unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    let each = size.limit / u64::try_from(PARTITIONS).unwrap();
    let segment = (each / 20).max(1 << 20);
    let (kept, segment) = (each.to_string(), segment.to_string());
    let configs = [("retention.bytes", &*kept), ("segment.bytes", &*segment)];
    ops::create_topic(&mut client, TOPIC, PARTITIONS, &configs)
        .await
        .unwrap();

    let used = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let watcher = {
        let (used, stop, data_dir) = (used.clone(), stop.clone(), data_dir.clone());
        std::thread::spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                used.fetch_max(disk_use(&data_dir), Ordering::SeqCst);
                blackbox::wallclock::pause(Duration::from_millis(10));
            }
        })
    };
    let began = now();
    let mut writers = Vec::new();
    let mut readers = Vec::new();
    let batches_of = |bytes: u64| i64::try_from(bytes / BATCH_BYTES).unwrap();
    for partition in 0..PARTITIONS {
        let log = Arc::new(Log::default());
        let address = gateway.address();
        let (count, keep) = (size.total / 2, each + each / 10);
        readers.push(tokio::spawn(read(
            address.clone(),
            log.clone(),
            partition,
            false,
        )));
        readers.push(tokio::spawn(read(
            address.clone(),
            log.clone(),
            partition,
            true,
        )));
        let oldest = read_the_oldest(address.clone(), log.clone(), partition);
        readers.push(tokio::spawn(oldest));
        let writer = Writer {
            address,
            data_dir: data_dir.clone(),
            log,
            partition,
            count: batches_of(count),
            keep: batches_of(keep),
            step: batches_of(each / 20).max(1),
            wait_above: size.wait_above,
        };
        writers.push(tokio::spawn(writer.write()));
    }
    for writer in writers {
        writer.await.unwrap();
    }
    let seconds = began.elapsed().as_secs_f64();
    stop.store(true, Ordering::SeqCst);
    watcher.join().unwrap();
    let mut kinds: [ReadStats; 3] = Default::default();
    for (number, reader) in readers.into_iter().enumerate() {
        let stats = reader.await.unwrap();
        kinds[number % 3].batches += stats.batches;
        kinds[number % 3].out_of_range += stats.out_of_range;
    }
    let used = used.load(Ordering::SeqCst);
    println!(
        "{} MB through {} MB in {seconds:.1} s; at most {} MB of the disk, bound {} MB; {kinds:?}",
        size.total / 1_000_000,
        size.limit / 1_000_000,
        used / 1_000_000,
        size.bound() / 1_000_000,
    );
    assert!(used <= size.bound(), "{used} bytes");
    let [_, lagging, oldest] = kinds;
    assert!(lagging.out_of_range >= 1, "{lagging:?}");
    assert!(oldest.batches > 0, "{oldest:?}");
    let log = gateway.log().unwrap();
    let bad: BTreeSet<&str> = log
        .lines()
        .filter(|line| line.contains("panicked") || line.contains("ERROR"))
        .collect();
    assert!(bad.is_empty(), "{bad:?}");
}
