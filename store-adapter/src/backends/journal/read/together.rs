//! Reads several logs for one response, in passes over the files that they share.
//!
//! The reads take turns in their given order. On its turn, a read *leads* passes until it is
//! finished, and the later ones that continue in the same file join them. A pass is planned on the
//! caller's task, and the reader tasks share its I/O and its checksums.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::extract_batches::ReadState;
use super::plan::{Calls, Cursor, Limits, PASS_MIN, Plan};
use super::prefetch::{Continuation, Prefetch};
use super::reader::bounds_for;
use super::runs::fitting;
use super::scan::{Found, Scan, Wanted};
use super::source::{Place, Source, is_nearly_read};
use super::tasks::{Job, READERS, Readers};
use super::zero_copy::ZeroCopyRuns;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::Extent;
use crate::backends::journal::shard::Log;
use crate::store::{FetchedBatch, FetchedLogs, ReadParams, StoreError};

/// A smaller response is filled with one log after another, as Kafka does.
const SHARED_RESPONSE_MIN: usize = 1 << 20;
/// Logs that are nearly read go before the others, with the response divided by this.
const CAUGHT_UP_DIVISOR: usize = 4;

/// One log's read.
#[derive(Debug)]
struct Read {
    log: Arc<Log>,
    state: ReadState,
    /// As requested, with `upto` limited to the log end offset.
    params: ReadParams,
    /// Whether the response keeps its batches before those of the others.
    is_favored: bool,
    error: Option<StoreError>,
}

impl Read {
    /// Restores the requested limits. The batches and an error remain.
    fn reopen(&mut self) {
        if self.error.is_none() {
            self.state.upto = self.params.upto;
            self.state.max_bytes = self.params.max_bytes;
        }
    }
}

/// The reads of one response.
#[derive(Debug)]
pub(crate) struct Together<'a> {
    files: &'a JournalFiles,
    readers: &'a Readers,
    /// The current time, if the batches are only forwarded to a client. Large batches that were
    /// recently verified are then returned as file ranges, without a read (`INV-S4`).
    zero_copy: Option<Duration>,
    /// Whether small batches are returned as [runs](super::runs).
    joins: bool,
    max_bytes: usize,
    bytes: usize,
    reads: Vec<Read>,
    /// For each requested log, the number of its read.
    requested: Vec<Result<usize, StoreError>>,
    /// The reads that have yet to lead, unless they are in `waiting`.
    upcoming: Vec<usize>,
    /// The reads that may join a pass.
    waiting: BTreeMap<Place, Vec<usize>>,
    /// The reads that a pass has stopped before their end offset.
    stopped: Vec<usize>,
}

impl<'a> Together<'a> {
    pub(crate) fn new(
        files: &'a JournalFiles,
        readers: &'a Readers,
        max_bytes: usize,
        zero_copy: Option<Duration>,
    ) -> Self {
        Self {
            files,
            readers,
            zero_copy,
            joins: false,
            max_bytes,
            bytes: 0,
            reads: Vec::new(),
            requested: Vec::new(),
            upcoming: Vec::new(),
            waiting: BTreeMap::new(),
            stopped: Vec::new(),
        }
    }

    pub(crate) fn joining(self) -> Self {
        Self {
            joins: true,
            ..self
        }
    }

    pub(crate) fn add(&mut self, log: Result<Arc<Log>, StoreError>, params: ReadParams) {
        let number = log.and_then(|log| {
            let state = ReadState::new(params, bounds_for(&log, params.from)?);
            self.reads.push(Read {
                log,
                params: state.rest(),
                state,
                is_favored: false,
                error: None,
            });
            Ok(self.reads.len() - 1)
        });
        self.requested.push(number);
    }

    pub(crate) async fn read(mut self) -> FetchedLogs {
        let count = self.reads.len();
        if count > 1 && self.max_bytes >= SHARED_RESPONSE_MIN {
            self.upcoming.extend(0..count);
            self.read_caught_up().await;
        }
        let mut has_batches = false;
        for lead in 0..count {
            if has_batches && self.bytes >= self.max_bytes {
                break;
            }
            if !has_batches {
                // It may have joined a pass of a read that then failed.
                self.reads[lead].reopen();
            }
            self.limit(lead);
            let read = &mut self.reads[lead];
            read.state.is_strict_limit = has_batches || read.params.within;
            self.lead(lead).await;
            let read = &mut self.reads[lead];
            read.is_favored |= !has_batches;
            has_batches |= !read.state.batches.is_empty();
        }
        self.prefetch();
        self.finish()
    }

    /// Reads the logs that are nearly read, if the backlog of others could crowd them out.
    async fn read_caught_up(&mut self) {
        let is_caught_up = |number: &usize| {
            let Read { log, state, .. } = &self.reads[*number];
            log.tail.has(state.next) || is_nearly_read(log, state.next)
        };
        let caught_up: Vec<_> = (0..self.reads.len()).filter(is_caught_up).collect();
        if caught_up.len() == self.reads.len() {
            return;
        }
        let all = std::mem::replace(&mut self.upcoming, caught_up.clone());
        let max_bytes = self.max_bytes;
        self.max_bytes /= CAUGHT_UP_DIVISOR;
        for lead in caught_up {
            self.limit(lead);
            self.lead(lead).await;
            self.reads[lead].is_favored = true;
            self.reads[lead].reopen();
        }
        self.max_bytes = max_bytes;
        self.upcoming = all;
        self.waiting.clear();
    }

    async fn lead(&mut self, lead: usize) {
        let Read { log, state, .. } = &mut self.reads[lead];
        if self.zero_copy.is_some() && !state.is_full() {
            let before = state.bytes;
            log.tail.read(state);
            self.bytes += state.bytes - before;
        }
        while !self.reads[lead].state.is_full() {
            // Most reads of a consumer that follows its logs never get here.
            Box::pin(self.pass(lead)).await;
        }
    }

    /// Limits a read, also its first batch, to what is left of the response.
    fn limit(&mut self, number: usize) {
        let state = &mut self.reads[number].state;
        let left = self.max_bytes.saturating_sub(self.bytes);
        state.max_bytes = state.max_bytes.min(state.bytes.saturating_add(left));
        state.is_strict_limit = true;
    }

    /// Makes one pass over the file that holds the lead's next offset. Afterwards, some read has
    /// advanced or is finished.
    async fn pass(&mut self, lead: usize) {
        let Read { log, state, .. } = &self.reads[lead];
        let Some(place) = Place::of(log, state.next) else {
            return self.read_alone(lead).await;
        };
        let source = match Source::cached(self.files, place) {
            None => self.readers.request(|it| Job::Open(place, it)).await.ok(),
            cached => Some(cached),
        };
        let Some(source) = source.flatten() else {
            return self.read_alone(lead).await;
        };
        let members = self.take_waiting(place, lead);
        let extents = members.iter().map(|number| {
            let Read { log, state, .. } = &self.reads[*number];
            source.extents(log, state.next, members.len())
        });
        let extents: Vec<_> = extents.collect();
        let extents: Vec<&[Extent]> = extents.iter().map(|it| &**it).collect();
        let offset_of = |it: &usize| self.reads[*it].state.next;
        let before: Vec<_> = members.iter().map(offset_of).collect();
        let plan = self.read_pass(&source, &members, &extents).await;
        let is_idle = plan.shares.iter().all(|it| it.extents == 0);
        let has_ended = plan.stopped_at.is_some() && self.bytes >= PASS_MIN;
        for (at, number) in members.into_iter().enumerate() {
            let share = plan.shares[at];
            let state = &mut self.reads[number].state;
            let is_missing = state.next == before[at] && !state.is_full();
            if is_missing && (share.extents > 0 || is_idle && !share.is_full) {
                self.read_alone(number).await;
            } else if has_ended {
                state.end();
                self.stopped.push(number);
            } else if share.is_full && share.extents == 0 {
                state.end();
            } else if number != lead {
                self.wait(number);
            }
        }
    }

    /// Returns the lead, and then the unfinished reads that continue at `place`.
    fn take_waiting(&mut self, place: Place, lead: usize) -> Vec<usize> {
        for number in std::mem::take(&mut self.upcoming) {
            let Read { log, state, .. } = &self.reads[number];
            if number > lead && !log.tail.has(state.next) {
                self.wait(number);
            }
        }
        let waiting = self.waiting.remove(&place);
        let mut members = vec![lead];
        for number in waiting.into_iter().flatten().filter(|it| *it > lead) {
            self.limit(number);
            if !self.reads[number].state.is_full() {
                members.push(number);
            }
        }
        members
    }

    fn wait(&mut self, number: usize) {
        let Read { log, state, .. } = &self.reads[number];
        if !state.is_full()
            && let Some(place) = Place::of(log, state.next)
        {
            self.waiting.entry(place).or_default().push(number);
        }
    }

    /// Plans a pass, and adds its batches to the reads. The first of `members` is the lead.
    async fn read_pass(&mut self, source: &Source, members: &[usize], all: &[&[Extent]]) -> Plan {
        let cursors = members.iter().zip(all).map(|(number, extents)| {
            let state = &self.reads[*number].state;
            Cursor {
                extents,
                max_bytes: state.max_bytes.saturating_sub(state.bytes),
                upto: state.upto,
            }
        });
        let cursors: Vec<_> = cursors.collect();
        let lead = &self.reads[members[0]].state;
        let limits = Limits {
            max_bytes: self.max_bytes.saturating_sub(self.bytes),
            lead_position: all[0].first().map_or(0, |it| it.position),
            has_exemption: !lead.rest().within,
            calls: match source.handle.file.range(0, 0) {
                Some(_) => Calls::CACHED,
                None => Calls::UNCACHED,
            },
        };
        let mut unread = Vec::new();
        let mut runs = ZeroCopyRuns::new(&source.handle, self.zero_copy);
        let plan = Plan::new(&cursors, limits, |at, extents| {
            let read = members[at];
            let range = runs.range(self.reads[read].log.id, &cursors[at], extents);
            let needs_read = range.is_none();
            unread.extend(range.map(|range| Found {
                read,
                covers_from: extents[0].base,
                base_offset: extents[0].base,
                batch: FetchedBatch::File {
                    range,
                    last_offset: extents[0].last,
                },
            }));
            needs_read
        });
        let wanted = (0..members.len()).filter_map(|at| {
            let Read { log, state, .. } = &self.reads[members[at]];
            let taken = &all[at][..plan.shares[at].extents];
            Some(Wanted {
                log: log.id,
                read: members[at],
                offsets: state.next..state.upto,
                bytes: plan.shares[at].bytes,
                positions: taken.first()?.position..taken.last()?.end(),
            })
        });
        let mut parts = self.scan(source, &plan, wanted.collect()).await;
        if !unread.is_empty() {
            unread.extend(parts.into_iter().flatten());
            unread.sort_by_key(|it| it.batch.last_offset());
            parts = vec![unread];
        }
        for found in parts.into_iter().flatten() {
            let state = &mut self.reads[found.read].state;
            let is_next = (found.covers_from..=found.batch.last_offset()).contains(&state.next);
            if is_next && !state.is_full() {
                self.bytes -= state.bytes;
                state.push(found.base_offset, found.batch);
                self.bytes += state.bytes;
            }
        }
        plan
    }

    /// Has the reader tasks read the planned ranges. Returns their batches in the file's order.
    async fn scan(&self, source: &Source, plan: &Plan, mut wanted: Vec<Wanted>) -> Vec<Vec<Found>> {
        wanted.sort_unstable_by_key(|it| it.log);
        let wanted: Arc<[Wanted]> = wanted.into();
        let bytes: u64 = plan.chunks.iter().map(|it| it.end - it.start).sum();
        let parts = if bytes < PASS_MIN as u64 { 1 } else { READERS };
        let parts = plan.chunks.chunks(plan.chunks.len().div_ceil(parts).max(1));
        let scans = parts.map(|chunks| {
            let scan = Scan {
                file: source.file,
                handle: Arc::clone(&source.handle),
                wanted: Arc::clone(&wanted),
                chunks: chunks.to_vec(),
                zero_copy: self.zero_copy,
                joins: self.joins,
            };
            self.readers.request(|reply| Job::Scan(scan, reply))
        });
        join_all(scans).await.into_iter().flatten().collect()
    }

    /// Finishes a read whose next batch a pass did not find: it has moved, or cannot be read.
    async fn read_alone(&mut self, number: usize) {
        if self.reads[number].state.rest().within {
            self.limit(number);
        }
        let Read {
            log, state, error, ..
        } = &mut self.reads[number];
        let job = |reply| Job::Read(Arc::clone(log), state.rest(), reply);
        match self.readers.request(job).await {
            Ok(batches) => {
                self.bytes -= state.bytes;
                for batch in batches.into_iter().filter_map(FetchedBatch::read) {
                    state.push(batch.base_offset, FetchedBatch::Read(batch));
                }
                self.bytes += state.bytes;
            }
            // The batches before an error are returned without it.
            Err(failure) => *error = state.batches.is_empty().then_some(failure),
        }
        state.end();
    }

    fn prefetch(&self) {
        if self.stopped.is_empty() || !self.files.cache_misses.count_read() {
            return;
        }
        let reads = self.stopped.iter().map(|it| &self.reads[*it]);
        let reads = reads.map(|it| Continuation {
            log: Arc::clone(&it.log),
            offsets: it.state.next..it.params.upto,
        });
        self.readers.prefetch(Prefetch {
            reads: reads.collect(),
            read_bytes: self.bytes,
        });
    }

    /// Cuts the batches to the size of the response, which a pass only estimates.
    fn trim(&mut self) {
        let mut bytes = 0;
        for is_favored in [true, false] {
            for read in self
                .reads
                .iter_mut()
                .filter(|it| it.is_favored == is_favored)
            {
                let mut is_whole = true;
                let batches = std::mem::take(&mut read.state.batches).into_iter();
                let kept = batches.map_while(|batch| {
                    let size = batch.size();
                    let left = self.max_bytes.saturating_sub(bytes);
                    let batch = fitting(batch, left, bytes > 0).filter(|_| is_whole)?;
                    is_whole = batch.size() == size;
                    bytes += batch.size();
                    Some(batch)
                });
                read.state.batches = kept.collect();
            }
        }
    }

    fn finish(mut self) -> FetchedLogs {
        if self.bytes > self.max_bytes {
            self.trim();
        }
        let logs = self.requested.into_iter().map(|number| {
            let read = &mut self.reads[number?];
            read.error.take().map_or(Ok(()), Err)?;
            let batches = std::mem::take(&mut read.state.batches);
            let end = batches.last().map(|it| it.last_offset() + 1);
            if end >= Some(read.params.upto) && self.zero_copy.is_some() {
                read.log.tail.follow();
            }
            Ok(batches)
        });
        FetchedLogs {
            logs: logs.collect(),
            is_behind: !self.stopped.is_empty(),
        }
    }
}
