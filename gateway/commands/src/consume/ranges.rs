//! Parses `fencepost consume --offset`, and resolves it to each partition's start and stop offsets.

use std::collections::BTreeMap;
use std::str::FromStr;

use gateway_client::list_offsets::{EARLIEST, Isolation, LATEST, query_offsets};
use gateway_client::topics::{Cluster, PartitionId, omitted_error};
use gateway_client::{Client, is_retriable};

use crate::output::{Failure, check, print_diagnostic};

/// A log position as specified with `--offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bound {
    /// The log start offset.
    Beginning,
    /// The end offset.
    End,
    /// The committed offset of `--group`, or else the log start offset.
    Stored,
    /// This offset.
    At(i64),
    /// This many offsets before the end.
    BeforeEnd(i64),
    /// Start at the first record at or after this timestamp, in milliseconds since the epoch.
    Since(i64),
    /// Stop before the first record at or after this timestamp.
    Until(i64),
}

/// The accepted forms of a [`Bound`].
pub(super) const BOUNDS: &str =
    "beginning, end, an offset, -N (N before the end), s@MS (start time) or e@MS (stop time)";

impl FromStr for Bound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("must be {BOUNDS}; --exit stops at the end");
        let number = |text: &str| match text.parse::<i64>() {
            Ok(number) if number >= 0 => Ok(number),
            _ => Err(invalid()),
        };
        match text {
            "beginning" | "earliest" | "start" => Ok(Self::Beginning),
            "end" | "latest" => Ok(Self::End),
            "stored" => Ok(Self::Stored),
            text => match text.as_bytes() {
                [b's', b'@', ..] => number(text.get(2..).unwrap_or_default()).map(Self::Since),
                [b'e', b'@', ..] => number(text.get(2..).unwrap_or_default()).map(Self::Until),
                [b'-', ..] => number(text.get(1..).unwrap_or_default()).map(Self::BeforeEnd),
                _ => number(text).map(Self::At),
            },
        }
    }
}

/// The start and stop positions that apply to all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: Bound,
    /// `None` means never stop.
    pub(super) until: Option<Bound>,
}

impl Span {
    /// Builds a span from the `--offset` values. With `stop_at_end`, it ends at the end offset by
    /// default.
    ///
    /// # Errors
    /// If there is more than one start position or stop time.
    pub(super) fn new(bounds: &[Bound], stop_at_end: bool) -> Result<Self, Failure> {
        let mut span = Self {
            from: Bound::Beginning,
            until: stop_at_end.then_some(Bound::End),
        };
        let (mut starts, mut ends) = (0, 0);
        for bound in bounds {
            if matches!(bound, Bound::Until(_)) {
                span.until = Some(*bound);
                ends += 1;
            } else {
                span.from = *bound;
                starts += 1;
            }
        }
        if starts > 1 || ends > 1 {
            return Err(Failure::Usage(
                "--offset accepts at most one start position and one stop time (e@MS)".to_owned(),
            ));
        }
        Ok(span)
    }
}

/// The offsets to read from one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    /// The log start offset.
    pub(super) log_start: i64,
    /// The end offset, at the isolation level.
    pub(super) log_end: i64,
    /// First offset.
    pub(super) from: i64,
    /// Stop offset, exclusive.
    pub(super) stop: i64,
}

/// Resolves the range of each partition in `partitions` at `isolation`. Retries during a failover.
pub(super) async fn resolve(
    client: &mut Client,
    topic: &str,
    partitions: &[PartitionId],
    span: Span,
    isolation: Isolation,
) -> Result<BTreeMap<PartitionId, Range>, Failure> {
    let mut retry = client.retry_past_timeout();
    loop {
        let cluster = Cluster::load_checked(client, Some(&[topic.to_owned()])).await?;
        let leaders = cluster.leaders();
        if partitions.iter().any(|tp| !leaders.contains_key(tp)) && retry.again().await {
            continue;
        }
        match try_ranges(client, &leaders, partitions, span, isolation).await {
            Ok(Ok(ranges)) => return Ok(ranges),
            Ok(Err((tp, code))) if !is_retriable(code) || !retry.again().await => {
                check(code, || tp.to_string())?;
            }
            Err(failure) if !failure.is_connection_error() || !retry.again().await => {
                return Err(failure);
            }
            _ => {}
        }
    }
}

/// The ranges, or the error code of a partition.
async fn try_ranges(
    client: &mut Client,
    leaders: &BTreeMap<PartitionId, String>,
    partitions: &[PartitionId],
    span: Span,
    isolation: Isolation,
) -> Result<Result<BTreeMap<PartitionId, Range>, (PartitionId, i16)>, Failure> {
    let mut times = vec![EARLIEST, LATEST];
    let positions = [Some(span.from), span.until];
    times.extend(positions.iter().flatten().filter_map(|bound| match bound {
        Bound::Since(ms) | Bound::Until(ms) => Some(*ms),
        _ => None,
    }));
    let mut offsets: BTreeMap<i64, BTreeMap<PartitionId, Option<i64>>> = BTreeMap::new();
    for time in times {
        let mut found = BTreeMap::new();
        for (tp, (code, offset)) in
            query_offsets(client, leaders, partitions, time, isolation).await?
        {
            if code != 0 {
                return Ok(Err((tp, code)));
            }
            found.insert(tp, offset);
        }
        offsets.insert(time, found);
    }
    let mut ranges = BTreeMap::new();
    for tp in partitions {
        let offset_at = |time| offsets.get(&time)?.get(tp).copied().flatten();
        let bounds = offset_at(EARLIEST)
            .zip(offset_at(LATEST))
            .ok_or_else(|| omitted_error(tp))?;
        ranges.insert(tp.clone(), range(tp, span, bounds, offset_at)?);
    }
    Ok(Ok(ranges))
}

/// Applies `span` to a partition with these log start and end offsets.
fn range(
    tp: &PartitionId,
    span: Span,
    (start, end): (i64, i64),
    offset_at: impl Fn(i64) -> Option<i64>,
) -> Result<Range, Failure> {
    let offset = |bound| match bound {
        Bound::Beginning | Bound::Stored => start,
        Bound::End => end,
        Bound::At(offset) => offset,
        Bound::BeforeEnd(count) => end.saturating_sub(count).max(start),
        // If no record is at or after the timestamp, use the end offset.
        Bound::Since(ms) | Bound::Until(ms) => offset_at(ms).unwrap_or(end).min(end),
    };
    let from = offset(span.from);
    if from < start || from > end {
        return Err(Failure::Rejected(out_of_range_message(
            tp, from, start, end,
        )));
    }
    Ok(Range {
        log_start: start,
        log_end: end,
        from,
        stop: span.until.map_or(i64::MAX, offset),
    })
}

/// The ranges of a group member's partitions. Each starts at its committed offset, if there is one.
pub(super) fn resume(
    ranges: &BTreeMap<PartitionId, Range>,
    assigned: &BTreeMap<PartitionId, Option<i64>>,
) -> BTreeMap<PartitionId, Range> {
    let resumed = assigned.iter().filter_map(|(tp, committed)| {
        let range = *ranges.get(tp)?;
        let wanted = committed.unwrap_or(range.from);
        let from = wanted.max(range.log_start);
        if from != wanted {
            print_diagnostic(&format!(
                "warning: {tp}: offset {wanted} was deleted; resuming at {from}"
            ));
        } else if from > range.log_end {
            print_diagnostic(&format!(
                "warning: {tp}: the committed offset {from} is past the end offset {}; to move it, \
                 use `fencepost group reset-offsets`",
                range.log_end
            ));
        }
        Some((tp.clone(), Range { from, ..range }))
    });
    resumed.collect()
}

/// Returns the error message for an offset that is out of range.
pub(super) fn out_of_range_message(tp: &PartitionId, offset: i64, start: i64, end: i64) -> String {
    format!("offset {offset} is out of range for {tp}, which has {start} to {end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_syntax_matches_kcat() {
        for (text, expected) in [
            ("beginning", Bound::Beginning),
            ("end", Bound::End),
            ("0", Bound::At(0)),
            ("-10", Bound::BeforeEnd(10)),
            ("s@5", Bound::Since(5)),
            ("e@6", Bound::Until(6)),
        ] {
            assert_eq!(text.parse(), Ok(expected));
        }
        for wrong in ["", "1x", "--1", "s@", "s@-1", "9223372036854775808"] {
            assert!(
                wrong.parse::<Bound>().unwrap_err().contains("e@MS"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn span_allows_one_start_and_one_stop() {
        let span = Span::new(&[Bound::Until(7), Bound::At(3)], false).unwrap();
        assert_eq!(
            (span.from, span.until),
            (Bound::At(3), Some(Bound::Until(7)))
        );
        let span = Span::new(&[], true).unwrap();
        assert_eq!(
            (span.from, span.until),
            (Bound::Beginning, Some(Bound::End))
        );
        assert!(Span::new(&[Bound::At(1), Bound::End], false).is_err());
        assert!(Span::new(&[Bound::Until(1), Bound::Until(2)], false).is_err());
    }

    #[test]
    fn ranges_stay_within_log_bounds() {
        let tp = PartitionId::new("t", 0);
        let of = |from, until| {
            let span = Span { from, until };
            let offset_at = |ms| (ms < 100).then_some(15);
            range(&tp, span, (10, 20), offset_at).map(|range| (range.from, range.stop))
        };
        assert_eq!(of(Bound::Beginning, None), Ok((10, i64::MAX)));
        assert_eq!(of(Bound::BeforeEnd(3), Some(Bound::End)), Ok((17, 20)));
        assert_eq!(of(Bound::BeforeEnd(99), None), Ok((10, i64::MAX)));
        assert_eq!(of(Bound::Since(5), Some(Bound::Until(200))), Ok((15, 20)));
        assert_eq!(of(Bound::At(20), None), Ok((20, i64::MAX)));
        for outside in [9, 21] {
            let error = of(Bound::At(outside), None).unwrap_err();
            assert!(error.to_string().ends_with("which has 10 to 20"), "{error}");
        }
    }
}
