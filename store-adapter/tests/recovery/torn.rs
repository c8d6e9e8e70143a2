//! Torn and corrupt files.

use std::sync::Arc;

use store_adapter::conformance::{batch, batch_of};
use store_adapter::journal::MemoryIndex;
use store_adapter::store::{Append, LogStore, Op, StoreError};
use store_adapter::volume::VolumePath;
use store_adapter::volume::memory::MemoryVolume;

use crate::support::{
    EPOCH, add_log, files, largest_journal_file, log, open, populate_two_logs, read_all, store_on,
    submit, volume_from,
};

fn empty_index() -> Arc<MemoryIndex> {
    Arc::default()
}

/// Writes three commits to each of two logs, then one commit to both. Returns the files and the
/// position of that last commit.
async fn written() -> (Vec<(VolumePath, Vec<u8>)>, usize) {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &empty_index());
    populate_two_logs(&store).await;
    let before = files(&volume).await;
    let start = before[largest_journal_file(&before)].1.len();
    let ops = [0, 1].map(|partition| {
        Op::Append(Append {
            log: log(partition),
            epoch: EPOCH,
            expect_end: 3,
            append_ms: 7,
            batch: batch(9).stamp(3, EPOCH),
        })
    });
    store.submit(ops.to_vec()).await.unwrap();
    (files(&volume).await, start)
}

/// Recovers the files and checks that both logs end at `end`, with the right bytes.
async fn assert_opens(files: &[(VolumePath, Vec<u8>)], end: i64, what: &str) {
    let store = store_on(&volume_from(files).await, &empty_index());
    let info = open(&store, 2).await.unwrap();
    assert_eq!(info.damaged, [], "{what}");
    for (partition, fill) in [(0, 1), (1, 2)] {
        assert_eq!(store.bounds(log(partition)).unwrap().end, end, "{what}");
        let found = read_all(&store, partition).await.unwrap();
        for (offset, stored) in (0..).zip(&found) {
            let fill = if offset == 3 { 9 } else { fill };
            let sent = batch_of(1, 100, if offset == 3 { 9 } else { 3 }, fill);
            assert_eq!(stored.bytes, sent.stamp(offset, EPOCH).to_bytes(), "{what}");
            assert_eq!(stored.append_ms, 7);
        }
        assert_eq!(found.len(), usize::try_from(end).unwrap());
    }
    submit(&store, 0, end, 5).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn torn_last_commit_is_the_only_one_dropped() {
    let (mut files, start) = written().await;
    let at = largest_journal_file(&files);
    let whole = files[at].1.clone();
    for len in start..whole.len() {
        files[at].1 = whole[..len].to_vec();
        assert_opens(&files, 3, &format!("cut at {len}")).await;
    }
    files[at].1 = whole;
    assert_opens(&files, 4, "whole").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bit_in_the_last_commit_drops_only_that_commit() {
    let (mut files, start) = written().await;
    let at = largest_journal_file(&files);
    let whole = files[at].1.clone();
    for byte in start..whole.len() {
        files[at].1 = whole.clone();
        files[at].1[byte] ^= 1 << (byte % 8);
        assert_opens(&files, 3, &format!("flip at {byte}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_before_the_last_commit_takes_one_log_offline() {
    let (mut files, start) = written().await;
    let at = largest_journal_file(&files);
    let whole = files[at].1.clone();
    // The second batch of log 0.
    let needle = batch_of(1, 100, 3, 1).stamp(1, EPOCH).to_bytes();
    let found = whole
        .windows(needle.len())
        .position(|w| w == needle)
        .unwrap();
    assert!(found + needle.len() <= start);
    // In the records, in the batch's header, in the frame's header.
    for byte in [found + 80, found + 3, found - 10] {
        files[at].1 = whole.clone();
        files[at].1[byte] ^= 0x10;
        let volume = volume_from(&files).await;
        let store = store_on(&volume, &empty_index());
        let info = open(&store, 2).await.unwrap();
        let [(id, StoreError::Corrupt { path, .. })] = &info.damaged[..] else {
            panic!("{:?}", info.damaged);
        };
        assert_eq!(*id, log(0));
        assert_eq!(path, files[at].0.as_str());
        assert!(matches!(
            read_all(&store, 0).await,
            Err(StoreError::Corrupt { .. })
        ));
        assert!(matches!(
            submit(&store, 0, 4, 5).await,
            Err(StoreError::Corrupt { .. })
        ));
        assert_eq!(read_all(&store, 1).await.unwrap().len(), 4);
        submit(&store, 1, 4, 5).await.unwrap();
        // The log stays offline for the next owner, and the corrupt file is kept.
        store.close().await.unwrap();
        let next = store_on(&volume, &empty_index());
        let info = open(&next, 3).await.unwrap();
        assert_eq!(info.damaged.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_in_a_closed_file_affects_only_that_log() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &empty_index());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..20 {
        crate::support::submit_sized(&store, 0, end, 1, 20_000)
            .await
            .unwrap();
        crate::support::submit_sized(&store, 1, end, 2, 20_000)
            .await
            .unwrap();
    }
    store.close().await.unwrap();
    let mut files = files(&volume).await;
    let needle = batch_of(1, 20_000, 3, 1).stamp(2, EPOCH).to_bytes();
    let (at, found) = files
        .iter()
        .enumerate()
        .find_map(|(at, (_, bytes))| {
            let found = bytes.windows(needle.len()).position(|w| w == needle);
            found.map(|found| (at, found))
        })
        .unwrap();
    for byte in [found + 9000, found - 30] {
        files[at].1[byte] ^= 4;
        let store = store_on(&volume_from(&files).await, &empty_index());
        let info = open(&store, 2).await.unwrap();
        assert_eq!(info.damaged, []);
        assert_eq!(store.read(log(0), 0, 1, i64::MAX).await.unwrap().len(), 1);
        let corrupted = store.read(log(0), 2, 1, i64::MAX).await;
        let Err(StoreError::Corrupt { path, .. }) = corrupted else {
            panic!("{corrupted:?}");
        };
        assert_eq!(path, files[at].0.as_str());
        assert_eq!(store.read(log(0), 3, 1, i64::MAX).await.unwrap().len(), 1);
        assert_eq!(read_all(&store, 1).await.unwrap().len(), 20);
        files[at].1[byte] ^= 4;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_corruption_never_serves_wrong_bytes_or_panics() {
    let (files, _) = written().await;
    let at = largest_journal_file(&files);
    let mut random = fastrand::Rng::with_seed(11);
    let mut opened = 0;
    for round in 0..300 {
        let mut corrupted = files.clone();
        for _ in 0..random.usize(1..4) {
            let len = corrupted[at].1.len();
            match random.u8(0..3) {
                0 => corrupted[at].1[random.usize(..len)] ^= 1 << random.u8(..8),
                1 => corrupted[at].1[random.usize(..len)] = random.u8(..),
                _ => {
                    let from = random.usize(..len);
                    let until = (from + random.usize(1..200)).min(len);
                    corrupted[at].1[from..until].fill(random.u8(..));
                }
            }
        }
        let store = store_on(&volume_from(&corrupted).await, &empty_index());
        let Ok(info) = open(&store, 2).await else {
            continue;
        };
        opened += 1;
        for (partition, fill) in [(0, 1), (1, 2)] {
            if info.damaged.iter().any(|(id, _)| *id == log(partition)) {
                continue;
            }
            let Some(bounds) = store.bounds(log(partition)) else {
                // This happens only if the file header or the first commits are lost.
                continue;
            };
            assert!(bounds.end <= 4, "{round}");
            for stored in read_all(&store, partition).await.unwrap() {
                let last = stored.base_offset == 3;
                let fill = if last { 9 } else { fill };
                let sent = batch_of(1, 100, if last { 9 } else { 3 }, fill);
                let sent = sent.stamp(stored.base_offset, EPOCH).to_bytes();
                assert_eq!(stored.bytes, sent, "{round}");
            }
        }
    }
    assert!(opened > 200, "{opened}");
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_header_of_the_newest_file_is_rebuilt() {
    let (written, _) = written().await;
    let at = largest_journal_file(&written);
    let whole = store_on(&volume_from(&written).await, &empty_index());
    open(&whole, 2).await.unwrap();
    for byte in [3, 11, 17, 30, 63] {
        let mut corrupted = written.clone();
        corrupted[at].1[byte] ^= 0xff;
        let volume = volume_from(&corrupted).await;
        // The second pass covers the case where a newer file exists.
        for instance in 2..4 {
            let store = store_on(&volume, &empty_index());
            let info = open(&store, instance).await.unwrap();
            assert_eq!(info.damaged, [], "byte {byte}");
            for partition in [0, 1] {
                let found = read_all(&store, partition).await.unwrap();
                assert_eq!(found, read_all(&whole, partition).await.unwrap());
            }
            std::mem::forget(store);
        }
        let after = files(&volume).await;
        assert!(
            after.contains(&corrupted[at]),
            "byte {byte}: the file is not as it was"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn file_with_corrupt_header_and_checkpoints_is_rejected_unmodified() {
    let (written, _) = written().await;
    let at = largest_journal_file(&written);
    let checkpoints = crate::checkpoint::checkpoints(&written[at].1);
    for byte in [3, 17, 30] {
        let mut corrupted = written.clone();
        corrupted[at].1[byte] ^= 0xff;
        // In the first frames of the checkpoints.
        for checkpoint in &checkpoints {
            corrupted[at].1[checkpoint.start + byte] ^= 0xff;
        }
        let volume = volume_from(&corrupted).await;
        let rejected = open(&store_on(&volume, &empty_index()), 2).await;
        let Err(StoreError::Corrupt { path, why }) = rejected else {
            panic!("byte {byte}: {rejected:?}");
        };
        assert_eq!(path, corrupted[at].0.as_str());
        assert!(why.contains("header"), "{why}");
        let after = files(&volume).await;
        assert!(
            after.contains(&corrupted[at]),
            "byte {byte}: the file is not as it was"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_format_is_rejected_unmodified() {
    let (mut files, _) = written().await;
    let at = largest_journal_file(&files);
    let header = &mut files[at].1[..64];
    header[11] = 4;
    let crc = crc32c::crc32c(&header[..60]);
    header[60..].copy_from_slice(&crc.to_be_bytes());
    let volume = volume_from(&files).await;
    let before = volume.fingerprint();
    let rejected = open(&store_on(&volume, &empty_index()), 2).await;
    let Err(StoreError::Offline(why)) = rejected else {
        panic!("{rejected:?}");
    };
    assert!(
        why.contains("format 4") && why.contains(files[at].0.as_str()),
        "{why}"
    );
    assert_eq!(volume.fingerprint(), before);
}
