//! Compares the records of a partition for `fencepost verify`: by offset, in order, or by key. In
//! every pair, index 0 is the reference cluster (LEFT) and index 1 is the copy (RIGHT).

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use gateway::client::cursor::{Cursor, Entry, hash};
use gateway::client::remote::all;

use super::partition::PartitionPair;
use super::table::Table;
use super::{Clusters, Match, Verify};
use crate::commands::migration::{WORKERS, pluralize};
use crate::output::Failure;

/// Bytes of a key or value that a report shows.
const SHOWN_MAX: usize = 200;

/// The number of equal committed records, or the first difference.
type Compared<D = String> = Result<Result<u64, D>, Failure>;

/// Where a comparison in order stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stopped {
    Difference,
    EndOfLeft,
    EndOfRight,
}

pub(super) struct Comparison<'a> {
    pub(super) verify: &'a Verify,
    pub(super) clusters: &'a mut Clusters,
    pub(super) pair: &'a mut PartitionPair,
    /// The offset ranges to read on LEFT and on RIGHT.
    pub(super) ranges: [Range<i64>; 2],
}

/// How two records are compared and shown.
#[derive(Debug, Clone, Copy)]
struct Rules {
    ignores_timestamps: bool,
    shows_records: bool,
}

/// The last committed record of a key on each side, as offset and hash; `None` after a tombstone.
#[derive(Debug, Default)]
struct Latest {
    records: [Option<(i64, u128)>; 2],
    /// Whether LEFT got a new record for the key during the check.
    is_rewritten: bool,
}

impl Rules {
    fn hash(self, entry: &Entry) -> u128 {
        let time = entry.timestamp.to_le_bytes();
        let time = (!self.ignores_timestamps).then_some(&time[..]);
        hash([
            entry.key.as_deref(),
            entry.value.as_deref(),
            Some(&entry.headers.to_le_bytes()),
            time,
        ])
    }

    fn difference(self, left: &Entry, right: &Entry) -> Option<String> {
        let outcome = |entry: &Entry| {
            if entry.is_aborted {
                "aborted"
            } else {
                "committed"
            }
        };
        let what = if left.key != right.key {
            "the key differs".to_owned()
        } else if left.value != right.value {
            "the value differs".to_owned()
        } else if left.headers != right.headers {
            "the headers differ".to_owned()
        } else if left.timestamp != right.timestamp && !self.ignores_timestamps {
            format!(
                "the timestamp is {} on LEFT and {} on RIGHT",
                left.timestamp, right.timestamp
            )
        } else if left.is_aborted != right.is_aborted {
            format!(
                "the transaction is {} on LEFT and {} on RIGHT",
                outcome(left),
                outcome(right)
            )
        } else {
            return None;
        };
        Some(format!(
            "{what}{}{}",
            self.show("LEFT", left),
            self.show("RIGHT", right)
        ))
    }

    fn show(self, side: &str, entry: &Entry) -> String {
        let text = |bytes: Option<&Bytes>| {
            bytes.map_or("null".to_owned(), |bytes| {
                let (shown, more) = bytes.split_at(bytes.len().min(SHOWN_MAX));
                let shown = str::from_utf8(shown).map_or_else(
                    |_| format!("\"{}\"", shown.escape_ascii()),
                    |it| format!("{it:?}"),
                );
                shown + if more.is_empty() { "" } else { "..." }
            })
        };
        if !self.shows_records {
            return String::new();
        }
        format!(
            " ({side}: key {}, value {})",
            text(entry.key.as_ref()),
            text(entry.value.as_ref())
        )
    }

    fn missing(self, left: &Entry) -> String {
        format!(
            "offset {} of LEFT is missing on RIGHT{}",
            left.offset,
            self.show("LEFT", left)
        )
    }

    fn extra(self, right: &Entry) -> String {
        format!(
            "offset {} of RIGHT is not on LEFT{}",
            right.offset,
            self.show("RIGHT", right)
        )
    }
}

impl Comparison<'_> {
    fn rules(&self) -> Rules {
        Rules {
            ignores_timestamps: self.pair.ignores_timestamps,
            shows_records: self.verify.show_records,
        }
    }

    fn cursors(&mut self) -> [Cursor<'_>; 2] {
        let ([left, right], pair) = (self.ranges.clone(), &*self.pair);
        [
            Cursor::new(&mut self.clusters.left, &pair.left, left, pair.is_compacted),
            Cursor::new(
                &mut self.clusters.right,
                &pair.right,
                right,
                pair.is_compacted,
            ),
        ]
    }

    /// For `--show-records`: the first record in each of these ranges, if it can be read.
    pub(super) async fn show_first(&mut self, ranges: [Range<i64>; 2]) -> String {
        let (rules, mut shown) = (self.rules(), String::new());
        if rules.shows_records {
            self.ranges = ranges;
            for (side, mut cursor) in ["LEFT", "RIGHT"].into_iter().zip(self.cursors()) {
                if let Ok(Some(entry)) = cursor.next().await {
                    shown += &rules.show(side, &entry);
                }
            }
        }
        shown
    }

    /// A hash table within this worker's memory budget. It may hold only a range of the hashes, so
    /// callers read the records again while `advance` returns `true`.
    fn table<V: Default>(&self) -> Table<V> {
        Table::new((usize::from(self.verify.memory) << 20) / WORKERS)
    }

    /// Pairs records by offset, including aborted ones. Also returns whether a compacted partition
    /// has a record on one side only, which is not a difference by itself.
    pub(super) async fn by_offset(&mut self) -> Result<Result<(u64, bool), String>, Failure> {
        let (rules, is_compacted) = (self.rules(), self.pair.is_compacted);
        let (mut records, mut has_gaps) = (0, false);
        let [mut left, mut right] = self.cursors();
        loop {
            if let Some(count) = left.skip_same(&mut right).await? {
                records += count;
                continue;
            }
            let (one, two) = (left.next().await?, right.next().await?);
            let offset = |entry: &Option<Entry>| entry.as_ref().map_or(i64::MAX, |it| it.offset);
            match (offset(&one).cmp(&offset(&two)), &one, &two) {
                (Ordering::Equal, Some(one), Some(two)) => {
                    if let Some(what) = rules.difference(one, two) {
                        return Ok(Err(format!("offset {}: {what}", one.offset)));
                    }
                    records += u64::from(!one.is_aborted);
                    continue;
                }
                (Ordering::Equal, ..) => return Ok(Ok((records, has_gaps))),
                (Ordering::Less, Some(one), _) if !is_compacted => {
                    return Ok(Err(rules.missing(one)));
                }
                (Ordering::Greater, _, Some(two)) if !is_compacted => {
                    return Ok(Err(rules.extra(two)));
                }
                (Ordering::Less, ..) => right.put_back(two),
                (Ordering::Greater, ..) => left.put_back(one),
            }
            has_gaps = true;
        }
    }

    /// Pairs committed records by their order, and translates LEFT's group offsets to RIGHT.
    pub(super) async fn in_order(&mut self) -> Compared<(Stopped, String)> {
        self.align().await?;
        let (rules, high_watermark, right_end) = (
            self.rules(),
            self.pair.initial_high_watermark(),
            self.ranges[1].end,
        );
        let mut untranslated: Vec<i64> =
            self.pair.translated_offsets.keys().rev().copied().collect();
        let (mut found, mut records) = (Vec::new(), 0);
        let [mut left, mut right] = self.cursors();
        let outcome = loop {
            let (one, two) = (left.next_committed().await?, right.next_committed().await?);
            let difference = match (&one, &two) {
                (Some(one), Some(two)) => rules.difference(one, two).map(|what| {
                    let at = format!("offset {} of LEFT, {} of RIGHT", one.offset, two.offset);
                    (Stopped::Difference, format!("{at}: {what}"))
                }),
                (Some(one), None) if one.offset < high_watermark => {
                    Some((Stopped::EndOfRight, rules.missing(one)))
                }
                (None, Some(two)) => Some((Stopped::EndOfLeft, rules.extra(two))),
                (_, None) => None,
            };
            if let Some(difference) = difference {
                break Err(difference);
            }
            let reached = |offset: &mut i64| one.as_ref().is_none_or(|one| *offset <= one.offset);
            while let Some(offset) = untranslated.pop_if(reached) {
                found.push((
                    offset,
                    Some(two.as_ref().map_or(right_end, |two| two.offset)),
                ));
            }
            if two.is_none() {
                break Ok(records);
            }
            records += 1;
        };
        self.pair.translated_offsets.extend(found);
        Ok(outcome)
    }

    /// If LEFT has deleted its oldest records, skips those that RIGHT still has.
    async fn align(&mut self) -> Result<(), Failure> {
        if self.ranges[0].start == 0 {
            return Ok(());
        }
        let rules = self.rules();
        let [mut left, mut right] = self.cursors();
        let first = left.next_committed().await?;
        let mut skipped = 0;
        let start = loop {
            match (&first, right.next_committed().await?) {
                (Some(one), Some(two)) if rules.difference(one, &two).is_none() => {
                    break two.offset;
                }
                (_, Some(_)) => skipped += 1,
                (Some(_), None) => return Ok(()),
                (None, None) => break self.ranges[1].end,
            }
        };
        self.ranges[1].start = start;
        let note = format!(
            "RIGHT has {} before LEFT's first",
            pluralize(skipped, "record")
        );
        self.pair.note = (skipped > 0).then_some(note);
        Ok(())
    }

    /// Counts the committed records that are missing, extra or duplicated on RIGHT.
    pub(super) async fn count_differences(&mut self) -> Result<String, Failure> {
        let (rules, high_watermark) = (self.rules(), self.pair.initial_high_watermark());
        // Occurrences of each record: on LEFT, on RIGHT, and on LEFT since the check began.
        let mut table = self.table::<[u64; 3]>();
        let (mut missing, mut extra, mut duplicated) = (0, 0, 0);
        loop {
            for (side, mut cursor) in self.cursors().into_iter().enumerate() {
                while let Some(entry) = cursor.next_committed().await? {
                    let column = if side == 0 && entry.offset >= high_watermark {
                        2
                    } else {
                        side
                    };
                    if let Some(counts) = table.entry(rules.hash(&entry)) {
                        counts[column] += 1;
                    }
                }
            }
            for [left, right, newer] in table.take() {
                missing += left.saturating_sub(right);
                let surplus = if left + newer == 0 {
                    &mut extra
                } else {
                    &mut duplicated
                };
                *surplus += right.saturating_sub(left + newer);
            }
            if !table.advance() {
                return Ok(match missing + extra + duplicated {
                    0 => "the records are the same, but in another order".to_owned(),
                    _ => format!("{missing} missing, {extra} extra, {duplicated} duplicated"),
                });
            }
        }
    }

    /// Compares the last committed record of each key. A tombstone equals absence. `paired` records
    /// were found equal before.
    pub(super) async fn by_key(&mut self, paired: u64) -> Compared {
        let by_offset = self.verify.pairing == Match::Offset;
        let mut table = self.table::<Latest>();
        let (mut equal, mut rewritten, mut differing, mut first) = (0, 0, 0, None);
        loop {
            self.read_keys(&mut table).await?;
            for Latest {
                records,
                is_rewritten,
            } in table.take()
            {
                let [one, two] =
                    records.map(|it| it.map(|(at, hash)| (by_offset.then_some(at), hash)));
                if is_rewritten {
                    rewritten += 1;
                } else if one == two {
                    equal += u64::from(one.is_some());
                } else {
                    let offsets = records.map(|record| record.map(|(offset, _)| offset));
                    let this = (offsets[0].or(offsets[1]), offsets);
                    (differing, first) = (differing + 1, Some(first.unwrap_or(this).min(this)));
                }
            }
            if !table.advance() {
                break;
            }
        }
        if rewritten > 0 {
            let keys = pluralize(rewritten, "key");
            self.pair.note = Some(format!(
                "{keys} changed during the check and were not compared"
            ));
        }
        let Some((_, offsets)) = first else {
            if rewritten > 0 && equal + paired == 0 {
                let why = "every key changed during the check, so none was compared";
                return Err(Failure::Inconclusive(why.to_owned()));
            }
            return Ok(Ok(if rewritten > 0 {
                equal.max(paired)
            } else {
                equal
            }));
        };
        let [one, two] =
            offsets.map(|it| it.map_or("absent".to_owned(), |it| format!("at offset {it}")));
        let keys = pluralize(differing, "key");
        let ranges = offsets.map(|it| it.map_or(0..0, |at| at..at.saturating_add(1)));
        let shown = self.show_first(ranges).await;
        Ok(Err(format!(
            "the last record differs for {keys}; the first is {one} on LEFT and {two} on \
             RIGHT{shown}"
        )))
    }

    async fn read_keys(&mut self, table: &mut Table<Latest>) -> Result<(), Failure> {
        let (rules, high_watermark) = (self.rules(), self.pair.initial_high_watermark());
        let mut put = |side: usize, entry: Entry| {
            let record = rules.hash(&entry);
            let key = entry.key.as_deref().map_or(record, |key| hash([Some(key)]));
            if let Some(latest) = table.entry(key) {
                latest.records[side] = entry.value.is_some().then_some((entry.offset, record));
                latest.is_rewritten |= side == 0 && entry.offset >= high_watermark;
            }
        };
        for (side, mut cursor) in self.cursors().into_iter().enumerate() {
            while let Some(entry) = cursor.next_committed().await? {
                put(side, entry);
            }
        }
        // A newer record may have let compaction remove an older one before it was read.
        let (topic_partition, left) = (&self.pair.left, &mut self.clusters.left);
        let newer =
            self.ranges[0].end..all(left.bounds([topic_partition]).await)?[topic_partition].stable;
        let mut cursor = Cursor::new(left, topic_partition, newer, true);
        while let Some(entry) = cursor.next_committed().await? {
            put(0, entry);
        }
        Ok(())
    }
}
