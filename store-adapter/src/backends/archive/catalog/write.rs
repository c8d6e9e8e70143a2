//! Continues a catalog from the database's index.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::super::tiers::Tiers;
use super::{DIR, Head, Partition, VERSION, archive_of, head_name, load, newest_head, store};
use crate::ids::LogId;
use crate::postgres::archive::{Binding, IndexedLog, RunCursor};
use crate::store::StoreError;

/// The runs and aborted transactions that make a page.
const PAGE_ENTRIES: usize = 1024;

type Partitions = BTreeMap<LogId, Partition>;

/// The partitions of the next head, with what remains of their entries in the last.
fn plan(
    logs: &BTreeMap<LogId, IndexedLog>,
    stable: &BTreeMap<LogId, i64>,
    last: &Partitions,
) -> Partitions {
    let partitions = logs.iter().filter_map(|(id, log)| {
        let last = last.get(id);
        // Without a snapshot, aborted records would count as committed.
        let is_decided = stable.get(id) >= Some(&log.local_start);
        let end = Some(log.local_start).filter(|_| is_decided);
        let mut next = Partition {
            topic: log.topic.clone(),
            topic_id: id.topic,
            number: id.partition,
            generation: log.id.generation(),
            start_offset: log.start,
            end_offset: end.max(last.map(|it| it.end_offset))?,
            runs: last.map(|it| it.runs.clone()).unwrap_or_default(),
            aborted: last.map(|it| it.aborted.clone()).unwrap_or_default(),
        };
        next.runs.retain(|it| it.last_offset >= log.start);
        next.aborted.retain(|it| it.last_offset >= log.start);
        (next.start_offset < next.end_offset).then_some((*id, next))
    });
    partitions.collect()
}

impl Tiers {
    /// The newest head, unless it or one of its pages is lost. Deletes what it does not need.
    pub(in super::super) async fn usable_catalog(
        &self,
        archive: Uuid,
    ) -> Result<Option<Head>, StoreError> {
        let names = self.bucket.names(DIR).await?;
        let Some(newest) = newest_head(&names, archive) else {
            return Ok(None);
        };
        let mut head: Head = match load(&self.bucket, newest).await {
            Err(StoreError::Corrupt { .. }) => return Ok(None),
            head => head?,
        };
        let pages: BTreeSet<_> = head.pages.iter().collect();
        if names.iter().filter(|it| pages.contains(it)).count() < pages.len() {
            return Ok(None);
        }
        // A later name may be a page of another broker's next head.
        let obsolete = names.iter().filter(|it| {
            archive_of(it).is_some_and(|of| of != archive || (*it < newest && !pages.contains(it)))
        });
        let obsolete = obsolete.map(|it| format!("{DIR}/{it}")).collect();
        self.bucket.delete_names(obsolete).await?;
        self.database.sweep_notes().await?;
        head.number += u64::from(head.is_check_due());
        let is_bloated = head.paged_runs > 2 * self.database.count_runs().await?;
        Ok(Some(head).filter(|it| it.version == VERSION && !is_bloated))
    }

    /// Moves the entries to a page, if there are enough.
    async fn cut_page(
        &self,
        binding: &Binding,
        head: &mut Head,
        partitions: &mut Partitions,
    ) -> Result<(), StoreError> {
        let entries = |it: &Partition| it.runs.len() + it.aborted.len();
        if partitions.values().map(entries).sum::<usize>() < PAGE_ENTRIES {
            return Ok(());
        }
        let mut page = Vec::new();
        for it in partitions.values_mut().filter(|it| entries(it) > 0) {
            head.paged_runs += it.runs.len() as u64;
            page.push(it.clone());
            it.runs.clear();
            it.aborted.clear();
        }
        let name = head_name(binding.id, binding.generation);
        let name = format!("{name}.{:016x}", self.env.random.next_u64());
        store(&self.bucket, &name, &page).await?;
        head.pages.push(name);
        Ok(())
    }

    /// Writes a head, unless nothing has changed since the `last`.
    pub(in super::super) async fn write_catalog(
        &self,
        binding: &Binding,
        last: Option<Head>,
    ) -> Result<Head, StoreError> {
        let database = &self.database;
        let is_new = last.is_none();
        let mut head = last.unwrap_or_default();
        let mut last: Partitions = head
            .partitions
            .iter()
            .map(|it| (it.id(), it.clone()))
            .collect();
        let logs = database.current_logs().await?;
        let count = last.len();
        // The copy of a move may have put some records into other objects.
        last.retain(|id, it| {
            (logs.get(id)).is_some_and(|log| log.id.generation() == it.generation)
        });
        let mut next = plan(&logs, &database.stable_offsets().await?, &last);
        let bounds = |it: &Partition| (it.id(), it.start_offset..it.end_offset);
        if !is_new && next.len() == count && next.values().map(bounds).eq(last.values().map(bounds))
        {
            return Ok(head);
        }
        let added = next.iter().map(|(id, it)| {
            (
                *id,
                last.get(id).map_or(0, |it| it.end_offset)..it.end_offset,
            )
        });
        let added: Vec<_> = added.filter(|it| !it.1.is_empty()).collect();
        for (id, aborted) in database.aborted(&added).await? {
            next.entry(id).and_modify(|it| it.aborted.push(aborted));
        }
        let wanted = added
            .iter()
            .map(|(id, offsets)| (&logs[id], offsets.start.max(logs[id].start)..offsets.end));
        let mut cursor = RunCursor::new(wanted.collect());
        while let Some(runs) = cursor.page(database).await? {
            for (index, run) in runs {
                (next.entry(added[index].0)).and_modify(|it| it.runs.push(run.into()));
            }
            self.cut_page(binding, &mut head, &mut next).await?;
        }
        // What was deleted meanwhile has left gaps, and so would a move that has ended.
        let later = database.current_logs().await?;
        if (added.iter()).any(|(id, _)| later.get(id).is_some_and(|it| it.id != logs[id].id)) {
            return Box::pin(self.write_catalog(binding, None)).await;
        }
        next.retain(|id, it| {
            it.start_offset = later.get(id).map_or(it.end_offset, |log| log.start);
            it.start_offset < it.end_offset
        });
        head.partitions = next.into_values().collect();
        head.version = VERSION;
        head.written_ms = self.env.clock.wall_ms();
        head.number += 1;
        let name = head_name(binding.id, binding.generation);
        store(&self.bucket, &name, &head).await.map(|()| head)
    }
}
