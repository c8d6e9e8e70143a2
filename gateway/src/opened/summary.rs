//! Logs what was found, chosen and left out.

use admin_api::views::OFFSETS_TOPIC;
use gateway_formats::import::Outcome;

use super::Opened;
use super::partition::Partition;
use super::slots::SHARE;
use super::topics::{POLICY, is_internal};

/// The most lines of one kind.
const LINES_MAX: usize = 50;

fn warn_of(lines: impl IntoIterator<Item = String>) {
    let mut lines = lines.into_iter();
    (lines.by_ref().take(LINES_MAX)).for_each(|it| tracing::warn!("{it}"));
    if let more @ 1.. = lines.count() {
        tracing::warn!("and {more} more of that kind");
    }
}

impl Opened {
    /// What is known before any record is read.
    pub(crate) fn log_contents(&self) {
        for dir in &self.dirs {
            tracing::info!("opened {}", dir.display());
        }
        if let Some(dir) = &self.metadata_dir {
            tracing::info!("topics and configs come from {}", dir.display());
        } else if !self.knows_all_topics {
            tracing::warn!(
                "there is no metadata log, so topic configs are unknown, and so are a topic's \
                 last partitions if no directory has them; see --partitions"
            );
        }
        if !self.knows_all_topics && !self.topics.contains_key(OFFSETS_TOPIC) {
            tracing::warn!("no directory has {OFFSETS_TOPIC}, so there are no groups");
        }
        warn_of(self.warnings.iter().cloned());
        let cleaned = (self.topics.iter()).filter(|it| it.1.was_cleaned && !is_internal(it.0));
        let cleaned = cleaned.filter(|it| !it.1.configs.contains_key(POLICY));
        warn_of(cleaned.map(|it| {
            format!(
                "{} was compacted, but no file has its {POLICY}; pass --override \
                 log.cleanup.policy=compact if server.properties has that",
                it.0
            )
        }));
        warn_of(self.topics.iter().filter_map(|(name, topic)| {
            let all = &topic.partitions;
            let first = all.iter().position(Partition::is_missing)?;
            let missing = all.iter().filter(|it| it.is_missing()).count();
            let count = all.len();
            Some(format!(
                "{missing} of {count} partitions of {name} are unavailable, such as {name}-{first}"
            ))
        }));
        let stale = self.partitions().filter(|it| it.1.is_stale);
        warn_of(stale.map(|it| format!("no replica of {} was in sync; it may lack records", it.0)));
        let partitions = self.partitions().filter(|it| !it.1.is_missing());
        let partitions = partitions.count();
        let topics = self.topics.len();
        tracing::info!("found {partitions} partitions of {topics} topics; checking their records");
    }

    /// Scans every partition, and logs what that finds. It blocks.
    pub(crate) fn check_records(&self) {
        let logs = || (self.partitions()).filter_map(|(id, it)| Some((id, it, it.log()?)));
        let mut chosen = std::collections::BTreeMap::<_, usize>::new();
        for (id, partition, log) in logs() {
            for damage in &log.damage {
                tracing::error!("{id}: {damage}");
            }
            if partition.replicas.len() > 1 {
                tracing::debug!("{id}: chose {}", log.dir.display());
                *chosen
                    .entry(log.dir.parent().unwrap_or(&log.dir))
                    .or_default() += 1;
            }
        }
        for (dir, count) in chosen {
            tracing::info!(
                "chose {} for {count} partitions with several replicas",
                dir.display()
            );
        }
        warn_of(logs().filter_map(|(id, _, log)| {
            let cause = log.torn_tail.as_ref()?;
            Some(format!(
                "{id} ends at offset {} with a torn tail: {cause}",
                log.end
            ))
        }));
        let unsure = logs()
            .filter(|it| !it.1.replicas.is_empty())
            .map(|it| it.2.end - it.1.high_watermark().unwrap_or(0).max(it.2.start));
        if let unsure @ 1.. = unsure.filter(|it| *it > 0).fold(0, i64::saturating_add) {
            tracing::warn!(
                "{unsure} offsets are past the saved high watermarks, so Kafka may not have \
                 acknowledged them; --stop-at-high-watermark leaves them out"
            );
        }
        let open = logs()
            .flat_map(|(id, _, log)| log.producers.open_txns().map(move |it| (id.clone(), it)));
        warn_of(open.map(|(id, (offset, producer))| {
            let outcome = match self.outcome(&id, producer) {
                Outcome::Commit => "its commit was decided",
                Outcome::Abort => "it was not committed",
                Outcome::Unknown => "its outcome is unknown",
            };
            let producer = producer.0;
            let txn = format!("transaction of producer {producer} from offset {offset}");
            format!("{id} has an open {txn}; {outcome}")
        }));
        let groups = self
            .group_slots()
            .flatten()
            .flat_map(super::slots::GroupSlot::groups);
        warn_of(
            (groups.filter(|it| it.1 == SHARE))
                .map(|it| format!("left out share group {:?}", it.0)),
        );
        let damaged = logs().filter(|it| !it.2.damage.is_empty()).count();
        let bytes: u64 = logs().map(|it| it.2.bytes()).sum();
        let newest = logs()
            .flat_map(|it| &it.2.spans)
            .map(|it| it.max_timestamp)
            .max();
        let newest = newest.and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
        let newest = newest.map_or("no time".to_owned(), |it| format!("the time {it}"));
        tracing::info!(
            "checked {bytes} bytes; {damaged} partitions are damaged; the newest batch has {newest}"
        );
    }
}
