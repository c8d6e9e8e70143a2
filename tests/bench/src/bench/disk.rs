//! The limits of the disk, without a broker.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use store_adapter::ids::{BrokerId, OwnerEpoch};
use store_adapter::runtime::Env;
use store_adapter::volume::owned::{Area, CurrentOwner, OwnedFiles};
use store_adapter::volume::{PosixVolume, Volume, VolumePath, block_on};

use blackbox::wallclock::now;

/// Bytes that are reserved at a time, and bytes per write call, as in the journal.
const RESERVED: u64 = 8 << 20;
const CALL: usize = 256 << 10;
/// Threads that replace files, as for the transaction slots.
const THREADS: u32 = 16;

pub(super) const LARGE_SYNCS: &str = "MB/s, 8 MiB per fsync";
pub(super) const SMALL_SYNCS: &str = "MB/s, 320 KiB per fsync";

/// The name and value of each limit, measured once.
pub(super) fn limits(dir: &Path, span: Duration) -> Result<Vec<(&'static str, f64)>> {
    Ok(vec![
        (LARGE_SYNCS, append(dir, 8 << 20, span)?),
        ("MB/s, 1 MiB per fsync", append(dir, 1 << 20, span)?),
        // Five batches of 64 KiB are all that one connection has in flight.
        (SMALL_SYNCS, append(dir, 320 << 10, span)?),
        ("file replacements/s, new files", replace(dir, false, span)?),
        (
            "file replacements/s, reused files",
            replace(dir, true, span)?,
        ),
    ])
}

fn append(dir: &Path, per_sync: usize, span: Duration) -> Result<f64> {
    let mut file: File = tempfile::tempfile_in(dir)?;
    let mut bytes = vec![0; per_sync];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    let begin = now();
    let (mut written, mut reserved) = (0, 0);
    while now() - begin < span {
        written += per_sync as u64;
        if written > reserved {
            let keep_size = rustix::fs::FallocateFlags::KEEP_SIZE;
            // Where this is unsupported, the journal does without it too.
            rustix::fs::fallocate(&file, keep_size, reserved, RESERVED).unwrap_or_default();
            reserved += RESERVED;
        }
        for call in bytes.chunks(CALL) {
            file.write_all(call)?;
        }
        file.sync_data()?;
    }
    Ok(written as f64 / 1e6 / (now() - begin).as_secs_f64())
}

/// Durable, atomic replacements per second of files of about 600 bytes in one directory.
fn replace(dir: &Path, reuses: bool, span: Duration) -> Result<f64> {
    let dir = tempfile::tempdir_in(dir)?;
    let volume = Arc::new(PosixVolume::open(dir.path())?);
    let state = VolumePath::root().join("state");
    block_on(volume.create_dir_all(&state))?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let files = OwnedFiles::new(volume, runtime.block_on(async { Env::real().random }));
    let owner = CurrentOwner {
        epoch: OwnerEpoch::single(1),
        broker: BrokerId(0),
        instance: 1,
    };
    let work = async |slot: u32| {
        let claim = files.take_over(Area::TxnSlot(slot), owner).await?;
        let target = state.join(&slot.to_string());
        let (begin, mut count) = (now(), 0);
        while now() - begin < span {
            let bytes = Bytes::from(vec![b'x'; 600 + count % 3 * 20]);
            if reuses {
                claim.replace_reusing(&target, bytes).await?;
            } else {
                claim.replace(&target, bytes).await?;
            }
            count += 1;
        }
        anyhow::Ok(count as f64 / (now() - begin).as_secs_f64())
    };
    std::thread::scope(|scope| {
        let work = &work;
        let threads = (0..THREADS).map(|slot| scope.spawn(move || block_on(work(slot))));
        let threads: Vec<_> = threads.collect();
        let rates = threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?);
        rates.sum()
    })
}
