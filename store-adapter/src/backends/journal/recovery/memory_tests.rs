//! Measures the peak memory of shard recovery in a child process.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use uuid::Uuid;

use super::open_shard::init_file;
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::journal::catalogue::{Catalogue, LogEntry};
use crate::backends::journal::files::path;
use crate::backends::journal::format::extents::{Extent, FileIndex};
use crate::backends::journal::format::file_header::{FILE_HEADER_LEN, FileHeader, FileId};
use crate::backends::journal::write::group_commit::footer_frame;
use crate::backends::journal::{JournalConfig, JournalStore, MemoryIndex, OfflineShard};
use crate::ids::{LogId, OwnerEpoch, ShardId};
use crate::runtime::Env;
use crate::store::{Bounds, LogStore};
use crate::volume::{PosixVolume, Volume, block_on};

const SHARD: ShardId = ShardId(0);
const LOG: LogId = LogId {
    topic: Uuid::from_u128(1),
    partition: 0,
};
const FILES: u64 = 100;
/// Number of extents in each file.
const EXTENTS: i64 = 20_000;
/// The memory that the indexes of all files would take together, in KiB.
const INDEXES_KIB: u64 = FILES * EXTENTS.unsigned_abs() * 40 / 1024;
/// Set in the child process: `offline` or `store`, and the directory to recover.
const CHILD_ENV: &str = "FENCEPOST_OPENING_CHILD";

/// Writes journal files that have no batches but large footer indexes.
fn write_journal(dir: &Path) {
    let volume: Arc<dyn Volume> = Arc::new(PosixVolume::open(dir).unwrap());
    let header = |seq| FileHeader {
        id: FileId {
            shard: SHARD,
            epoch: OwnerEpoch::single(1),
            seq,
        },
        first_lsn: 1 + seq * 100,
        previous_len: if seq == 0 { 0 } else { FILE_HEADER_LEN as u64 },
        original_len: None,
        unsynced: false,
    };
    let at = FILE_HEADER_LEN as u64;
    block_on(async {
        volume.create_dir_all(&journal_dir(SHARD)).await.unwrap();
        for seq in 0..FILES {
            let header = header(seq);
            let first = i64::try_from(seq).unwrap() * EXTENTS;
            let extents = (first..first + EXTENTS).map(|offset| Extent {
                position: at,
                span: 100,
                bytes: 100,
                base: offset,
                last: offset,
                max_timestamp: offset,
            });
            let mut index = FileIndex::default();
            index.logs.insert(LOG, extents.collect());
            let mut parts = vec![header.encode()];
            parts.extend(footer_frame(index.encode_footer(at), header.id.seed(), at));
            let file = volume.create_new(&path(header.id)).await.unwrap();
            file.write_at(0, &parts).await.unwrap();
        }
        let mut entry = LogEntry::new("orders".into(), 0);
        entry.bounds = Bounds {
            start: 0,
            end: i64::try_from(FILES).unwrap() * EXTENTS,
        };
        let mut table = Catalogue::new();
        table.insert(LOG, entry);
        let last = header(FILES);
        let file = volume.create_new(&path(last.id)).await.unwrap();
        init_file(&volume, &file, last, &table).await.unwrap();
    });
}

/// Reads a field of `/proc/self/status`, in KiB.
fn proc_status_kib(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.unwrap().trim().trim_end_matches("kB").trim();
    kib.parse().unwrap()
}

/// Recovers the shard in `dir`, and prints the peak growth of resident memory.
fn measure_recovery(how: &str, dir: &Path) {
    let before = proc_status_kib("VmRSS:");
    let volume: Arc<dyn Volume> = Arc::new(PosixVolume::open(dir).unwrap());
    if how == "offline" {
        let shard = block_on(OfflineShard::read(volume, SHARD)).unwrap();
        assert_eq!(shard.files().count() as u64, FILES + 1);
        assert!(shard.logs().all(|log| log.damaged.is_none()));
    } else {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let index = Arc::new(MemoryIndex::new());
            let config = JournalConfig::default();
            let store = JournalStore::new(Env::real(), volume, index, config);
            let opened = store.open_shard(SHARD, OwnerEpoch::single(2)).await;
            assert_eq!(opened.unwrap().damaged, []);
            store.close().await.unwrap();
        });
    }
    println!(
        "\ntook {} KiB",
        proc_status_kib("VmHWM:").saturating_sub(before)
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn recovery_does_not_keep_every_file_index_in_memory() {
    if let Ok(args) = std::env::var(CHILD_ENV) {
        let (how, dir) = args.split_once(' ').unwrap();
        return measure_recovery(how, Path::new(dir));
    }
    let dir = tempfile::tempdir().unwrap();
    write_journal(dir.path());
    for how in ["offline", "store"] {
        let test = std::thread::current();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test.name().unwrap()])
            .arg("--nocapture")
            .env(CHILD_ENV, format!("{how} {}", dir.path().display()))
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&child.stdout).into_owned();
        let took = stdout.lines().find_map(|line| line.strip_prefix("took "));
        let kib = took.and_then(|took| took.strip_suffix(" KiB")?.parse::<u64>().ok());
        assert!(child.status.success() && kib.is_some(), "{child:?}");
        println!("{how}: {kib:?} KiB of {INDEXES_KIB}");
        assert!(kib.unwrap() < INDEXES_KIB / 2, "{how}: {kib:?} KiB");
    }
}
