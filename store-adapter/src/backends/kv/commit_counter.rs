//! Counts the acknowledged group commits of each sled database (a shard) in a separate file, whose
//! name on disk is `rounds` (`INV-S6`).
//!
//! sled treats an unreadable log tail as never written. This file is written and synced after the
//! database and before a commit is acknowledged, so it reveals a database that has lost commits.
//!
//! Bytes 0-511 are the header: `FPKV`, the format version (u32) and a CRC-32C of both. Two slots of
//! 512 bytes follow, for even and odd commits. Each holds the commit number (u64) and a CRC-32C of
//! the slot index and that number. A torn write cannot affect the previous commit's slot.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::kv_dir;
use crate::backends::embedded::errors::volume_error;
use crate::ids::ShardId;
use crate::store::StoreError;
use crate::volume::{Volume, VolumeError, VolumeFile, VolumePath};

/// The format version that this code writes, and the highest that it reads.
pub(super) const FORMAT_VERSION: u32 = 1;
const MAGIC: &[u8; 4] = b"FPKV";
const SECTOR: usize = 512;
const FILE_LEN: usize = 3 * SECTOR;

/// A shard's open counter file.
#[derive(Debug)]
pub(super) struct CommitCounter {
    file: Arc<dyn VolumeFile>,
    /// The number of the last recorded group commit.
    last_acknowledged: u64,
}

/// The path of a shard's counter file.
pub(super) fn counter_path(shard: ShardId) -> VolumePath {
    kv_dir(shard).join("rounds")
}

/// Rejects a shard that has a newer format version. Changes nothing.
pub(super) async fn reject_newer_format(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
) -> Result<(), StoreError> {
    let path = counter_path(shard);
    let head = match volume.open(&path).await {
        Ok(file) => file.read_at(0, SECTOR).await,
        Err(error) if error.is_not_found() => return Ok(()),
        Err(error) => Err(error),
    };
    match version(&head.map_err(|error| volume_error(&error))?) {
        Some(file_version) if file_version > FORMAT_VERSION => Err(StoreError::Offline(format!(
            "{path}: unsupported kv format {file_version} (newest supported: {FORMAT_VERSION}); \
             nothing was changed"
        ))),
        _ => Ok(()),
    }
}

impl CommitCounter {
    /// Opens the file. It may be created only if `is_new`, meaning that no database exists yet.
    pub(super) async fn open(
        volume: &Arc<dyn Volume>,
        shard: ShardId,
        is_new: bool,
    ) -> Result<Self, StoreError> {
        let path = counter_path(shard);
        let opened = match volume.open_write(&path).await {
            Ok(file) => read(&file).await.map(|recorded| (file, recorded)),
            Err(error) if error.is_not_found() && is_new => {
                let created = volume.create_new(&path).await;
                created.map(|file| (file, Some(None)))
            }
            Err(error) if error.is_not_found() => return Err(missing_file(&path)),
            Err(error) => Err(error),
        };
        let (file, recorded) = opened.map_err(|error| volume_error(&error))?;
        let acknowledged = match recorded {
            Some(Some(commit)) => commit,
            // The file was just created, or a crash interrupted its initialization.
            Some(None) if is_new => {
                initialize(volume, &file, &path).await?;
                0
            }
            _ => return Err(corruption(&path, "the file is corrupt")),
        };
        Ok(Self {
            file,
            last_acknowledged: acknowledged,
        })
    }

    /// Fails if a database that ends at `db_commit` has lost acknowledged commits.
    pub(super) fn check(&self, shard: ShardId, db_commit: u64) -> Result<(), StoreError> {
        check_no_commit_lost(shard, db_commit, self.last_acknowledged)
    }

    /// Durably records that the database contains commit `commit`, which may then be acknowledged.
    pub(super) async fn acknowledge(&mut self, commit: u64) -> Result<(), VolumeError> {
        if commit <= self.last_acknowledged {
            return Ok(());
        }
        self.write(commit).await
    }

    /// Rewrites the header and the database's last commit, `commit`, even if the file appears to
    /// hold them. After a failed fdatasync, the page cache marks the unwritten pages as clean.
    pub(super) async fn rewrite(&mut self, commit: u64) -> Result<(), VolumeError> {
        self.file.write_at(0, &[header().freeze()]).await?;
        self.write(commit).await
    }

    async fn write(&mut self, commit: u64) -> Result<(), VolumeError> {
        let slot = slot_of(commit);
        let offset = (SECTOR * (1 + slot)) as u64;
        let bytes = encode(slot, commit);
        self.file.write_at(offset, &[bytes]).await?;
        self.file.sync_data().await?;
        self.last_acknowledged = commit;
        Ok(())
    }
}

/// Reads the last recorded commit of an offline shard, without changing anything. `is_new` means
/// that no database exists.
pub(super) async fn read_acknowledged(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
    is_new: bool,
) -> Result<u64, StoreError> {
    let path = counter_path(shard);
    let recorded = match volume.open(&path).await {
        Ok(file) => read(&file).await,
        Err(error) if error.is_not_found() && is_new => Ok(Some(None)),
        Err(error) if error.is_not_found() => return Err(missing_file(&path)),
        Err(error) => Err(error),
    };
    match recorded.map_err(|error| volume_error(&error))? {
        Some(Some(commit)) => Ok(commit),
        Some(None) if is_new => Ok(0),
        _ => Err(corruption(&path, "the file is corrupt")),
    }
}

/// Rejects a database whose last commit is before the last acknowledged one (`INV-S6`).
pub(super) fn check_no_commit_lost(
    shard: ShardId,
    db_commit: u64,
    acknowledged: u64,
) -> Result<(), StoreError> {
    if db_commit >= acknowledged {
        return Ok(());
    }
    let reason = format!(
        "the database ends at group commit {db_commit}, but {} records that group commit \
         {acknowledged} was acknowledged",
        counter_path(shard)
    );
    Err(corruption(&kv_dir(shard), &reason))
}

fn missing_file(path: &VolumePath) -> StoreError {
    corruption(path, "the file is missing, but the database exists")
}

fn slot_of(commit: u64) -> usize {
    usize::from(commit % 2 == 1)
}

/// Builds a corruption error, which keeps the shard offline.
pub(super) fn corruption(path: &VolumePath, reason: &str) -> StoreError {
    StoreError::Corrupt {
        path: path.to_string(),
        why: reason.to_owned(),
    }
}

/// Reads the recorded commit number. Returns `None` if the file is corrupt, and `Some(None)` if it
/// is empty or only partly initialized.
async fn read(file: &Arc<dyn VolumeFile>) -> Result<Option<Option<u64>>, VolumeError> {
    let bytes = file.read_at(0, FILE_LEN).await?;
    if let Some(commit) = decode(&bytes) {
        return Ok(Some(Some(commit)));
    }
    let slots = bytes.get(SECTOR..).unwrap_or_default();
    let has_no_slots = slots.iter().all(|byte| *byte == 0);
    let mut pairs = bytes.iter().zip(initial_content());
    let torn = pairs.all(|(byte, initial)| *byte == 0 || *byte == initial);
    Ok((has_no_slots || torn).then_some(None))
}

async fn initialize(
    volume: &Arc<dyn Volume>,
    file: &Arc<dyn VolumeFile>,
    path: &VolumePath,
) -> Result<(), StoreError> {
    let written = async {
        file.write_at(0, &[initial_content()]).await?;
        file.sync_data().await?;
        volume.sync_dir(&path.parent()).await
    };
    written.await.map_err(|error| volume_error(&error))
}

fn header() -> BytesMut {
    let mut out = BytesMut::with_capacity(FILE_LEN);
    out.put_slice(MAGIC);
    out.put_u32(FORMAT_VERSION);
    let crc = crc32c::crc32c(&out);
    out.put_u32(crc);
    out.resize(SECTOR, 0);
    out
}

/// The initial content of the file, with no commit recorded.
fn initial_content() -> Bytes {
    let mut out = header();
    out.put_slice(&encode(0, 0));
    out.put_slice(&encode(1, 0));
    out.freeze()
}

fn encode(slot: usize, commit: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(SECTOR);
    out.put_u64(commit);
    out.put_u32(crc(slot, commit));
    out.resize(SECTOR, 0);
    out.freeze()
}

fn crc(slot: usize, commit: u64) -> u32 {
    let slot = crc32c::crc32c(&[u8::from(slot == 1)]);
    crc32c::crc32c_append(slot, &commit.to_be_bytes())
}

fn version(bytes: &[u8]) -> Option<u32> {
    let (head, mut rest) = bytes.split_at_checked(8)?;
    let version = u32::from_be_bytes(head.strip_prefix(MAGIC)?.try_into().ok()?);
    (rest.try_get_u32().ok()? == crc32c::crc32c(head)).then_some(version)
}

fn decode(bytes: &[u8]) -> Option<u64> {
    if version(bytes)? != FORMAT_VERSION || bytes.len() != FILE_LEN {
        return None;
    }
    let slot = |slot: usize| {
        let mut bytes = bytes.get(SECTOR * (1 + slot)..)?;
        let commit = bytes.try_get_u64().ok()?;
        (bytes.try_get_u32().ok()? == crc(slot, commit)).then_some(commit)
    };
    slot(0).max(slot(1))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::runtime::BoxFuture;
    use crate::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};
    use crate::volume::{MemoryVolume, block_on};

    #[test]
    fn torn_slot_loses_only_the_newest_commit() {
        block_on(async {
            let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
            let shard = ShardId(0);
            volume.create_dir_all(&kv_dir(shard)).await.unwrap();
            let missing = CommitCounter::open(&volume, shard, false).await;
            assert!(matches!(missing, Err(StoreError::Corrupt { .. })));
            let mut rounds = CommitCounter::open(&volume, shard, true).await.unwrap();
            for commit in 1..=5 {
                rounds.acknowledge(commit).await.unwrap();
                assert_eq!(rounds.last_acknowledged, commit);
            }
            let reopened = CommitCounter::open(&volume, shard, false).await.unwrap();
            assert_eq!(reopened.last_acknowledged, 5);
            assert!(reopened.check(shard, 5).is_ok() && reopened.check(shard, 4).is_err());
            let file = volume.open_write(&counter_path(shard)).await.unwrap();
            let wrong = [Bytes::from_static(b"?")];
            let torn = file.write_at(2 * SECTOR as u64 + 3, &wrong);
            torn.await.unwrap();
            let reopened = CommitCounter::open(&volume, shard, false).await.unwrap();
            assert_eq!(reopened.last_acknowledged, 4);
            let torn = file.write_at(SECTOR as u64 + 3, &wrong);
            torn.await.unwrap();
            assert!(CommitCounter::open(&volume, shard, false).await.is_err());
            assert!(CommitCounter::open(&volume, shard, true).await.is_err());
        });
    }

    #[test]
    fn partly_initialized_file_is_recreated() {
        block_on(async {
            let shard = ShardId(0);
            // Only some sectors of the header and slots reached the disk.
            for sectors in [0..1, 0..2, 1..2, 1..3, 2..3] {
                let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
                volume.create_dir_all(&kv_dir(shard)).await.unwrap();
                let file = volume.create_new(&counter_path(shard)).await.unwrap();
                let mut torn = vec![0; FILE_LEN];
                let written = SECTOR * sectors.start..SECTOR * sectors.end;
                torn[written.clone()].copy_from_slice(&initial_content()[written]);
                file.write_at(0, &[Bytes::from(torn)]).await.unwrap();
                // If a database exists, the file was complete before, so a partial one is corrupt.
                let is_complete = decode(&file.read_at(0, FILE_LEN).await.unwrap()).is_some();
                let is_rejected = CommitCounter::open(&volume, shard, false).await.is_err();
                assert_eq!(is_rejected, !is_complete, "{sectors:?}");
                let mut rounds = CommitCounter::open(&volume, shard, true).await.unwrap();
                rounds.acknowledge(1).await.unwrap();
                let reopened = CommitCounter::open(&volume, shard, false).await.unwrap();
                assert_eq!(reopened.last_acknowledged, 1);
            }
        });
    }

    /// Fails the next fdatasync when set.
    #[derive(Debug)]
    struct FailSync(AtomicBool);

    impl StepHook for FailSync {
        fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
            let fails = step.op == StepOp::SyncData && self.0.swap(false, Ordering::SeqCst);
            let outcome = if fails {
                StepOutcome::Fail(StepFault::Io)
            } else {
                StepOutcome::Proceed
            };
            Box::pin(std::future::ready(outcome))
        }
    }

    /// A volume with the shard's directory, and the hook that makes its syncs fail.
    async fn volume_with_sync_hook() -> (MemoryVolume, Arc<FailSync>, Arc<dyn Volume>) {
        let memory = MemoryVolume::new();
        let hook = Arc::new(FailSync(AtomicBool::new(false)));
        let mount = memory.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
        let volume: Arc<dyn Volume> = Arc::new(mount);
        volume.create_dir_all(&kv_dir(ShardId(0))).await.unwrap();
        for dir in ["", "__store", "__store/shard-0"] {
            let names = dir.split('/').filter(|name| !name.is_empty());
            let dir = names.fold(VolumePath::root(), |dir, name| dir.join(name));
            volume.sync_dir(&dir).await.unwrap();
        }
        (memory, hook, volume)
    }

    /// Asserts that commit 1 is still recorded after each of several power cuts.
    async fn assert_survives_power_cuts(memory: &MemoryVolume, hook: &Arc<FailSync>) {
        for seed in 0..8 {
            memory.power_cut(seed);
            let hook = Arc::clone(hook) as Arc<dyn StepHook>;
            let volume: Arc<dyn Volume> = Arc::new(memory.mount(hook, None));
            let reopened = CommitCounter::open(&volume, ShardId(0), false)
                .await
                .unwrap();
            assert_eq!(reopened.last_acknowledged, 1, "{seed}");
        }
    }

    #[test]
    fn recovery_rewrites_commit_whose_sync_failed() {
        block_on(async {
            let (memory, hook, volume) = volume_with_sync_hook().await;
            let shard = ShardId(0);
            let mut rounds = CommitCounter::open(&volume, shard, true).await.unwrap();
            hook.0.store(true, Ordering::SeqCst);
            assert!(rounds.acknowledge(1).await.is_err());
            let mut rounds = CommitCounter::open(&volume, shard, false).await.unwrap();
            assert_eq!(rounds.last_acknowledged, 1);
            rounds.rewrite(1).await.unwrap();
            assert_survives_power_cuts(&memory, &hook).await;
        });
    }

    #[test]
    fn recovery_rewrites_header_whose_sync_failed() {
        block_on(async {
            let (memory, hook, volume) = volume_with_sync_hook().await;
            let shard = ShardId(0);
            hook.0.store(true, Ordering::SeqCst);
            assert!(CommitCounter::open(&volume, shard, true).await.is_err());
            let mut rounds = CommitCounter::open(&volume, shard, true).await.unwrap();
            volume.sync_dir(&kv_dir(shard)).await.unwrap();
            rounds.rewrite(1).await.unwrap();
            assert_survives_power_cuts(&memory, &hook).await;
        });
    }

    /// The content of the file after commits 4 and 5 were acknowledged.
    async fn sample_file(volume: &Arc<dyn Volume>) -> Bytes {
        let shard = ShardId(0);
        volume.create_dir_all(&kv_dir(shard)).await.unwrap();
        let mut rounds = CommitCounter::open(volume, shard, true).await.unwrap();
        for commit in 4..=5 {
            rounds.acknowledge(commit).await.unwrap();
        }
        volume.read(&counter_path(shard), 1 << 20).await.unwrap()
    }

    #[test]
    fn corruption_is_rejected_or_loses_at_most_one_commit() {
        block_on(async {
            let shard = ShardId(0);
            let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
            let written = sample_file(&volume).await;
            assert_eq!((written.len(), decode(&written)), (FILE_LEN, Some(5)));
            for bit in 0..FILE_LEN * 8 {
                let mut bytes = written.to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                // A flipped header bit must be reported as corruption, never as a newer version.
                let expected = match (bit / 8 / SECTOR, bit / 8 % SECTOR) {
                    (0, 0..12) => None,
                    (2, 0..12) => Some(4),
                    _ => Some(5),
                };
                assert_eq!(decode(&bytes), expected, "bit {bit}");
                let found = version(&bytes);
                assert!(found.is_none_or(|found| found == FORMAT_VERSION), "{bit}");
            }
            let path = counter_path(shard);
            for len in 0..FILE_LEN {
                volume.remove(&path).await.unwrap();
                let file = volume.create_new(&path).await.unwrap();
                file.write_at(0, &[written.slice(..len)]).await.unwrap();
                let truncated = CommitCounter::open(&volume, shard, false).await;
                assert!(
                    matches!(truncated, Err(StoreError::Corrupt { .. })),
                    "{len} bytes"
                );
            }
        });
    }

    #[test]
    fn newer_format_version_is_recognized() {
        let mut head = BytesMut::from(&b"FPKV\0\0\0\x02"[..]);
        let crc = crc32c::crc32c(&head);
        head.put_u32(crc);
        assert_eq!(version(&head), Some(2));
        assert_eq!(version(&initial_content()), Some(FORMAT_VERSION));
        assert_eq!(version(b"FPKV"), None);
        assert_eq!(decode(&head), None);
    }
}
