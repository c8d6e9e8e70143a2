//! Fetches and imports a share of the partitions, through one pair of connections.

use std::collections::BTreeMap;

use bytes::Bytes;
use gateway::import::{ACKS, LOG_START_TAG};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::Progress;
use super::plan::{Copy, Import, Log, Step, is_filler};
use crate::client::RETRY_PAUSE;
use crate::client::batches::split;
use crate::client::cursor::SLOW_STORAGE;
use crate::client::ends::Isolation;
use crate::client::remote::{Each, Fetched, OFFSET_OUT_OF_RANGE, Remote};
use crate::client::topics::Place;
use crate::output::Failure;

/// Empty single-partition fetches that are allowed before the timeout starts to run.
const EMPTY_FETCHES_MAX: u32 = 3;

/// The result of one fetch.
#[derive(Default)]
struct Fetch {
    imports: BTreeMap<Place, Import>,
    /// A partition has records to import, or its last batch was found on the source.
    has_advanced: bool,
    /// A partition has used one of its [`EMPTY_FETCHES_MAX`] attempts.
    was_attempt: bool,
}

pub(super) struct Worker<'a> {
    pub(super) source: Remote,
    pub(super) target: Remote,
    pub(super) skips_deleted: bool,
    pub(super) progress: &'a Progress,
}

impl Copy {
    /// The target log, unless the copy has failed or must be reloaded in the next pass.
    fn going(&self) -> Option<Log> {
        self.log.filter(|_| self.stopped.is_none())
    }

    /// Removes this partition's result from `outcomes`. A failure stops the copy.
    fn take<T>(&mut self, outcomes: &mut Each<T>) -> Option<T> {
        let outcome = outcomes.remove(&self.place)?;
        outcome.map_err(|failure| self.fail(failure)).ok()
    }

    fn fail(&mut self, failure: Failure) {
        // The next refresh of the topics shows whether it was promoted or deleted.
        if failure.is(ResponseError::PolicyViolation)
            || failure.is(ResponseError::UnknownTopicOrPartition)
        {
            self.log = None;
        } else {
            self.stopped = Some(failure);
        }
    }
}

impl Worker<'_> {
    /// Copies up to the current high watermarks. Returns whether every partition caught up.
    pub(super) async fn round(&mut self, mut copies: Vec<&mut Copy>) -> bool {
        let began_ms = self.source.client.now_ms();
        // Read the target before the source, because another mirror may be advancing it.
        self.load(&mut copies).await;
        let mut goals = self
            .source
            .bounds(copies.iter().map(|copy| &copy.place))
            .await;
        for copy in &mut copies {
            copy.goal = copy.take(&mut goals).unwrap_or_default();
            self.count_left(copy, 1);
        }
        let (mut late, mut is_stalled) = (self.source.deadline(), false);
        while let Some(fetch) = self.fetch(&mut copies, is_stalled).await {
            if !fetch.imports.is_empty() {
                self.import(&mut copies, fetch.imports).await;
            }
            is_stalled = !fetch.has_advanced;
            if fetch.has_advanced || fetch.was_attempt {
                late = self.source.deadline();
            } else if self.source.client.monotonic() > late {
                for copy in &mut copies {
                    self.give_up(copy);
                }
            } else {
                self.source.client.pause(RETRY_PAUSE).await;
            }
        }
        for copy in &mut copies {
            self.count_left(copy, -1);
            copy.empty_fetches = 0;
            if copy.going().is_some() {
                (copy.caught_up_ms, copy.first_ms) = (Some(began_ms), None);
            }
        }
        copies.iter().all(|copy| copy.going().is_some())
    }

    /// `None` if the copy has stopped.
    fn next(&self, copy: &Copy) -> Option<Result<Step, String>> {
        let epoch = self.source.cluster.leader_epoch(&copy.place);
        Some(copy.next(copy.going()?, epoch, self.skips_deleted))
    }

    /// Stops a copy that is waiting for records.
    fn give_up(&self, copy: &mut Copy) {
        if let Some(Ok(Step::Fetch(offset))) = self.next(copy) {
            let ((topic, partition), end) = (&copy.place, copy.goal.end);
            copy.stopped = Some(Failure::Inconclusive(format!(
                "{topic}-{partition}: the source returns no records from offset {offset}, below \
                 its end at {end}; {SLOW_STORAGE}"
            )));
        }
    }

    fn count_left(&self, copy: &Copy, sign: i64) {
        let left = copy
            .log
            .map_or(0, |log| copy.goal.end - log.end.max(copy.goal.start));
        self.progress
            .left
            .update(|sum| sum.saturating_add(sign * left.max(0)));
    }

    /// Reads the bounds and last batch of each target log that is not loaded yet.
    async fn load(&mut self, copies: &mut [&mut Copy]) {
        let mut copies: Vec<_> = copies
            .iter_mut()
            .filter(|copy| copy.log.is_none())
            .collect();
        let probes = copies
            .iter()
            .map(|it| (it.place.clone(), PartitionProduceData::default()));
        let mut probed = self.target.produce(ACKS, &probes.collect()).await;
        for copy in &mut copies {
            let Some(found) = copy.take(&mut probed) else {
                continue;
            };
            let (start, end) = (found.log_start_offset, found.base_offset);
            if end > 0 && copy.caught_up_ms.is_none() {
                copy.caught_up_ms = Some(found.log_append_time_ms);
            }
            let mut log = Log {
                start,
                end,
                last: None,
                checked: None,
            };
            if start < end {
                let wanted = BTreeMap::from([(copy.place.clone(), end - 1)]);
                let mut last = self.target.fetch(&wanted, Isolation::ReadUncommitted).await;
                let records = copy.take(&mut last).and_then(|last| last.data.records);
                let Ok(Some(batch)) = split(&mut records.unwrap_or_default()) else {
                    continue;
                };
                // The target omits an empty batch when another follows it.
                if batch.header().last_offset() != end - 1 {
                    continue;
                }
                log.last = Some(*batch.header()).filter(|header| !is_filler(header));
            }
            copy.log = Some(log);
        }
    }

    /// `None` when nothing is left to do. One slow partition can empty a whole response, so after
    /// a stall the partitions take turns to be fetched alone.
    async fn fetch(&mut self, copies: &mut [&mut Copy], is_stalled: bool) -> Option<Fetch> {
        let (mut wanted, mut fetch) = (BTreeMap::new(), Fetch::default());
        for copy in copies.iter_mut() {
            match self.next(copy) {
                None | Some(Ok(Step::Done)) => {}
                Some(Ok(Step::Fetch(offset))) => drop(wanted.insert(copy.place.clone(), offset)),
                Some(Ok(Step::Trim(import))) => {
                    fetch.imports.insert(copy.place.clone(), import);
                }
                Some(Err(why)) => copy.stop(&why),
            }
        }
        if wanted.is_empty() && fetch.imports.is_empty() {
            return None;
        }
        if is_stalled {
            let waiting = copies.iter().filter(|it| wanted.contains_key(&it.place));
            let chosen = waiting.min_by_key(|it| it.empty_fetches);
            wanted.retain(|place, _| chosen.is_some_and(|it| it.place == *place));
        }
        let source = &mut self.source;
        let mut all = source
            .fetch_stored(&wanted, Isolation::ReadUncommitted)
            .await;
        let now_ms = (!self.skips_deleted).then(|| self.source.client.now_ms());
        for copy in copies {
            let (Some(fetched), Some(log)) = (copy.take(&mut all), copy.log) else {
                continue;
            };
            if fetched.data.error_code == OFFSET_OUT_OF_RANGE {
                // The next pass reads the bounds again and finds the cause.
                self.count_left(copy, -1);
                copy.log = None;
                continue;
            }
            let is_empty = wanted.len() == 1 && fetched.is_empty();
            if is_empty {
                copy.empty_fetches += 1;
                fetch.was_attempt = copy.empty_fetches <= EMPTY_FETCHES_MAX;
            }
            let planned = match self.probe_tail(copy, is_empty).await {
                Some(last) => copy.plan_empty_tail(log, &last, self.skips_deleted),
                None => copy.plan(log, (wanted[&copy.place], fetched), now_ms),
            };
            match planned {
                Ok(import) if import.records.is_empty() => {
                    fetch.has_advanced |= import.log.checked != log.checked;
                    copy.log = Some(import.log);
                }
                Ok(import) => drop(fetch.imports.insert(copy.place.clone(), import)),
                Err(why) => copy.stop(&why),
            }
        }
        fetch.has_advanced |= !fetch.imports.is_empty();
        Some(fetch)
    }

    /// Fetches the last offset of a compacted partition that has used up its attempts. If records
    /// are there, the source is only slow.
    async fn probe_tail(&mut self, copy: &Copy, is_empty: bool) -> Option<Fetched> {
        if !is_empty || copy.empty_fetches < EMPTY_FETCHES_MAX || copy.tombstone_ms.is_none() {
            return None;
        }
        let last = copy.goal.end - 1;
        let fetch = (self.source).fetch_one(&copy.place, last, Isolation::ReadUncommitted);
        // The next fetch reports a failure.
        fetch.await.ok()?
    }

    async fn import(&mut self, copies: &mut [&mut Copy], mut imports: BTreeMap<Place, Import>) {
        let mut data = BTreeMap::new();
        for copy in copies.iter() {
            let Some(import) = imports.get_mut(&copy.place) else {
                continue;
            };
            let mut partition =
                PartitionProduceData::default().with_records(Some(import.take_records()));
            let start = Bytes::copy_from_slice(&copy.goal.start.to_be_bytes());
            partition.unknown_tagged_fields.insert(LOG_START_TAG, start);
            data.insert(copy.place.clone(), partition);
        }
        let mut responses = self.target.produce(ACKS, &data).await;
        for copy in copies {
            let Some(import) = imports.get(&copy.place) else {
                continue;
            };
            self.count_left(copy, -1);
            // OFFSET_OUT_OF_RANGE: a retry or another mirror has moved the log's end.
            let response = copy.take(&mut responses).filter(|it| it.error_code == 0);
            copy.log = response.map(|it| Log {
                start: it.log_start_offset,
                ..import.log
            });
            self.count_left(copy, 1);
            if copy.log.is_some() {
                let bytes = data[&copy.place].records.as_ref().map_or(0, Bytes::len) as u64;
                copy.bytes += bytes;
                self.progress.bytes.update(|sum| sum + bytes);
            }
        }
    }
}
