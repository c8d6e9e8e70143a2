//! For `store check`: compares each partition's log with its manifest (the saved offsets and leader
//! epoch) and snapshots in the data directory. A broker can replay the log without these files, but
//! they show which offsets were durable, and so reveal lost records.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::volume::format::{
    Format, Manifest, ProducerSnapshot, TopicIdFile, TxnIndexSnapshot, decode,
};
use coordinator::volume::layout::{StateFile, is_foreign, is_reserved, partition_of, topic_dir};
use store_adapter::ids::LogId;
use store_adapter::offline::{Finding, OfflineLog};
use store_adapter::volume::{Volume, VolumeError, VolumePath};
use uuid::Uuid;

use super::shard::{Shard, current_logs, is_sealed};
use super::{OpenedStore, log_name};

/// Finds corrupt files, and logs that are missing or hold less than these files record.
pub(super) async fn findings(store: &OpenedStore) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (_, log) in current_logs(&store.shards) {
        // On a live store, these files may be newer than the log that was read.
        let is_comparable = !store.live && log.damaged.is_none();
        let state_file =
            |kind: fn(String, u32) -> StateFile| kind(log.name.clone(), log.id.logical().partition);
        let manifest = state_file(StateFile::Manifest);
        match read::<Manifest>(&*store.volume, &manifest).await {
            Ok(file) => {
                let file = file.filter(|file| is_comparable && belongs_to(log, file.topic_id));
                let problem = file.and_then(|file| contradiction(log, &file));
                findings.extend(problem.map(|detail| finding(&manifest, detail)));
            }
            Err(corrupt) => findings.push(corrupt),
        }
        let producers = state_file(StateFile::ProducerState);
        match read::<ProducerSnapshot>(&*store.volume, &producers).await {
            Ok(file) => {
                let file = file.filter(|file| is_comparable && belongs_to(log, file.topic_id));
                let problem = file.and_then(|file| lost_tail(log, file.log_end_offset?));
                findings.extend(problem.map(|detail| finding(&producers, detail)));
            }
            Err(corrupt) => findings.push(corrupt),
        }
        let txns = read::<TxnIndexSnapshot>(&*store.volume, &state_file(StateFile::TxnIndex)).await;
        findings.extend(txns.err());
    }
    // A log that seems missing may be in a shard that failed to open.
    if !store.live && store.failed_shards.is_empty() {
        findings.extend(lost_logs(store).await);
        findings.extend(unknown_logs(store).await);
    }
    findings
}

/// Finds topics on a server that the data directory lacks because it is older than the store.
async fn unknown_logs(store: &OpenedStore) -> Vec<Finding> {
    let remote = store
        .shards
        .iter()
        .filter(|it| matches!(it, Shard::Remote { .. }));
    let logs = remote.flat_map(Shard::logs);
    let mut unknown: BTreeMap<Uuid, _> = logs.map(|log| (log.id.topic, &log.name)).collect();
    for topic in dirs(store, &VolumePath::root(), &mut Vec::new()).await {
        if let Ok(Some(file)) =
            read::<TopicIdFile>(&*store.volume, &StateFile::TopicId(topic)).await
        {
            unknown.remove(&file.topic_id);
        }
    }
    let mut findings = Vec::new();
    for (id, name) in unknown {
        if store
            .volume
            .open(&StateFile::TopicDeleted(id).path())
            .await
            .is_err()
        {
            let detail = "the store has a topic that the data directory lacks; restore both from \
                        the same backup";
            findings.push(finding(
                &StateFile::TopicId(name.clone()),
                detail.to_owned(),
            ));
        }
    }
    findings
}

/// Finds partitions whose manifest shows durable records but whose log is missing.
async fn lost_logs(store: &OpenedStore) -> Vec<Finding> {
    let logs = current_logs(&store.shards)
        .into_iter()
        .filter(|it| !is_sealed(it.1));
    let known: BTreeSet<LogId> = logs.map(|it| it.1.id.logical()).collect();
    let mut findings = Vec::new();
    for topic in dirs(store, &VolumePath::root(), &mut findings).await {
        let id_file = StateFile::TopicId(topic.clone());
        // Only root can read `lost+found`.
        let is_skipped = is_foreign(&topic) && store.volume.open(&id_file.path()).await.is_err();
        if is_reserved(&topic) || is_skipped {
            continue;
        }
        let id = match read::<TopicIdFile>(&*store.volume, &id_file).await {
            Ok(Some(file)) if !file.deleted => file.topic_id,
            Ok(_) => continue,
            Err(corrupt) => {
                findings.push(corrupt);
                continue;
            }
        };
        let deletion_marker = StateFile::TopicDeleted(id).path();
        if store.volume.open(&deletion_marker).await.is_ok() {
            continue;
        }
        for partition in dirs(store, &topic_dir(&topic), &mut findings).await {
            let Some(partition) = partition_of(&partition) else {
                continue;
            };
            let log = LogId {
                topic: id,
                partition,
            };
            let manifest = StateFile::Manifest(topic.clone(), partition);
            let recorded = match read::<Manifest>(&*store.volume, &manifest).await {
                Ok(Some(recorded)) if !known.contains(&log) => recorded,
                // `findings` has already reported the corrupt manifests of existing logs.
                _ => continue,
            };
            if recorded.topic_id == Some(id) && recorded.high_watermark > 0 {
                let end = recorded.high_watermark;
                findings.push(finding(
                    &manifest,
                    format!(
                        "the log of {topic}-{partition} ({id}) is missing from the store, but this \
                         file shows durable records up to offset {end}"
                    ),
                ));
            }
        }
    }
    findings
}

/// Lists the subdirectories of `dir`.
async fn dirs(store: &OpenedStore, dir: &VolumePath, findings: &mut Vec<Finding>) -> Vec<String> {
    match store.volume.list(dir).await {
        Ok(entries) => {
            let dirs = entries.into_iter().filter(|entry| entry.is_dir);
            dirs.map(|entry| entry.name).collect()
        }
        // It is being deleted.
        Err(VolumeError::NotFound { .. }) => Vec::new(),
        Err(error) => {
            findings.push(Finding {
                path: dir.to_string(),
                what: error.to_string(),
            });
            Vec::new()
        }
    }
}

/// Decodes a file as a broker would; `None` if it is missing or empty.
pub(super) async fn read<T: Format>(
    volume: &dyn Volume,
    state_file: &StateFile,
) -> Result<Option<T>, Finding> {
    match volume.read(&state_file.path(), T::LEN_MAX).await {
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(finding(state_file, error.to_string())),
        // Other writers use an empty file to mean "none".
        Ok(bytes) if bytes.is_empty() => Ok(None),
        Ok(bytes) => decode(&bytes)
            .map(Some)
            .map_err(|error| finding(state_file, error.to_string())),
    }
}

fn finding(state_file: &StateFile, detail: String) -> Finding {
    Finding {
        path: state_file.path().to_string(),
        what: detail,
    }
}

/// Whether a file's topic ID matches `log`. A deleted topic of the same name may have left files.
fn belongs_to(log: &OfflineLog, topic: Option<Uuid>) -> bool {
    topic == Some(log.id.topic)
}

/// Describes how a log contradicts its manifest, if it does.
fn contradiction(log: &OfflineLog, manifest: &Manifest) -> Option<String> {
    let (start, epoch) = (log.bounds.start, log.epoch.map_or(0, |epoch| epoch.0));
    if let Some(lost) = lost_tail(log, manifest.high_watermark) {
        return Some(lost);
    }
    if manifest.log_start_offset > start {
        let manifest = manifest.log_start_offset;
        let log = log_name(log);
        return Some(format!(
            "{log} starts at offset {start}, but this file shows log start offset {manifest}: \
             deleted records have reappeared"
        ));
    }
    let older =
        log.epoch.is_some() && (epoch > 0 || log.id.generation() == 0) && manifest.epoch > epoch;
    let (log, manifest) = (log_name(log), manifest.epoch);
    older.then(|| {
        format!(
            "{log} is at leader epoch {epoch}, but this file shows epoch {manifest}: any writes \
             from that epoch are lost"
        )
    })
}

fn lost_tail(log: &OfflineLog, durable_end: i64) -> Option<String> {
    let end = log.bounds.end;
    (durable_end > end).then(|| {
        format!(
            "{} ends at offset {end}, but this file shows durable records up to offset \
             {durable_end}: records at the end of the log are lost",
            log_name(log)
        )
    })
}
