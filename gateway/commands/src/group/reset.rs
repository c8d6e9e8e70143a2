//! `fencepost group reset-offsets`: computes offsets as Kafka's tool does, and may commit them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use admin_api::checks::no_staged_offsets;
use clap::Args;
use gateway_client::list_offsets::{EARLIEST, LATEST, offsets_at};
use gateway_client::remote::all;
use gateway_client::topics::{Cluster, PartitionId, omitted_error};
use gateway_client::{Client, groups, share_groups};
use gateway_formats::text::read_text;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use kafka_protocol::error::ResponseError;
use serde::Serialize;

use super::plan::{self, Plan};
use super::scope::{self, Topics};
use super::{GroupArgs, partial_result};
use crate::checks::{Policy, require};
use crate::output::{Columns, Failure, Format, Row, check, or_dash, print_diagnostic, render};

/// Maximum size of a `--from-file` file, in MiB.
const FILE_MIB_MAX: u64 = 256;

/// Arguments of `fencepost group reset-offsets`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub(super) struct Reset {
    #[command(flatten)]
    groups: GroupArgs,
    /// Show the new offsets without committing them (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Print the new offsets as CSV, for use with --from-file
    #[arg(long)]
    export: bool,
    #[command(flatten)]
    topics: Topics,
    /// Reset every partition for which the group has a committed offset
    #[arg(long, conflicts_with = "topics")]
    all_topics: bool,
    #[command(flatten)]
    strategy: Strategy,
}

/// The reset strategy; exactly one is required.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
struct Strategy {
    /// Reset to the earliest offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long)]
    to_latest: bool,
    /// Reset to the committed offset, or to the latest offset if there is none
    #[arg(long)]
    to_current: bool,
    /// Reset to this offset
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Shift the committed offset by N; a negative N moves it back
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to the first record at or after this time, such as 2026-11-30T12:00:00 (default UTC)
    #[arg(long, value_name = "DATETIME")]
    to_datetime: Option<String>,
    /// Reset to the first record no older than this ISO 8601 duration, such as P1DT2H
    #[arg(long, value_name = "DURATION")]
    by_duration: Option<String>,
    /// Reset to the offsets in a CSV file with rows TOPIC,PARTITION,OFFSET, or
    /// GROUP,TOPIC,PARTITION,OFFSET for several groups
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
}

/// A parsed reset strategy.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Target {
    Earliest,
    Latest,
    Current,
    Offset(i64),
    Shift(i64),
    /// Milliseconds since the epoch.
    Time(i64),
    /// The rows of the `--from-file` CSV.
    FromFile(Plan),
}

/// The offsets of a partition from which its new offset is computed.
#[derive(Debug, Clone, Copy, Default)]
struct PartitionOffsets {
    earliest: i64,
    latest: i64,
    committed: Option<i64>,
    /// The first offset at or after the requested time, if there is one.
    at_timestamp: Option<i64>,
    /// The offset from `--from-file`.
    from_file: Option<i64>,
}

/// A partition's old and new offset.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ResetRow {
    group: String,
    topic: String,
    partition: i32,
    current_offset: Option<i64>,
    new_offset: i64,
    committed: bool,
}

impl Row for ResetRow {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("CURRENT-OFFSET", |it| or_dash(it.current_offset)),
        ("NEW-OFFSET", |it| it.new_offset.to_string()),
        ("COMMITTED", |it| it.committed.to_string()),
    ];
}

impl Reset {
    pub(super) async fn run(&self, client: &mut Client, format: Format) -> Result<String, Failure> {
        let target = self.strategy.target(client.now_ms())?;
        let from_file = matches!(target, Target::FromFile(_));
        if self.topics.is_empty() && !self.all_topics && !from_file {
            let reason = "--topic or --all-topics is required";
            return Err(Failure::Usage(reason.to_owned()));
        }
        let mut groups = self.groups.names(client).await?;
        let is_multi_group = self.groups.all_groups || groups.len() > 1;
        if let Target::FromFile(plan) = &target {
            if is_multi_group && plan.is_single_group() {
                let reason = "--from-file: to reset several groups, each row must name its group";
                return Err(Failure::Usage(reason.to_owned()));
            }
            self.check_plan(client, plan, &mut groups).await?;
        }
        let mut rows = Vec::new();
        let mut failed = None;
        for group in &groups {
            match self.reset_group(client, group, &target).await {
                Ok((new_offsets, rejected)) => {
                    rows.extend(new_offsets);
                    failed = failed.or(rejected);
                }
                Err(failure) if failure.is_connection_error() => {
                    failed = Some(failure);
                    break;
                }
                // Continue with the remaining groups.
                Err(failure) => failed = failed.or(Some(failure)),
            }
        }
        let output = if self.export {
            let lines = rows.iter().map(|row| {
                let group = is_multi_group.then_some(&*row.group);
                plan::format_row(group, &row.topic, row.partition, row.new_offset)
            });
            lines.collect()
        } else {
            render(&rows, format)?
        };
        match failed {
            Some(failure) if rows.is_empty() => Err(failure),
            failed => partial_result(output, failed),
        }
    }

    /// Validates all applicable rows before any commit. With `--all-groups`, drops groups without
    /// rows.
    async fn check_plan(
        &self,
        client: &mut Client,
        plan: &Plan,
        groups: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if self.groups.all_groups {
            // The file may have rows for both consumer groups and share groups. With `--share`,
            // `require_inactive` rejects the former.
            let listed = groups::list(client, &[], &[]).await?.into_iter();
            let is_missing = |it: &groups::GroupListing| it.is_share() != self.groups.share;
            groups.extend(listed.filter(is_missing).map(|it| it.group));
            if let Some(group) = plan.groups().find(|group| !groups.contains(group)) {
                return Err(Failure::Rejected(format!(
                    "--from-file: group {group} does not exist, so no offsets were reset; remove \
                     its rows, or name the groups in place of --all-groups to create it"
                )));
            }
            groups.retain(|group| !plan.offsets_for(group).is_empty());
            if groups.is_empty() {
                return Err(Failure::Rejected(
                    "--from-file: no rows for any group".to_owned(),
                ));
            }
        }
        let mut from_file = BTreeMap::new();
        for group in groups {
            let rows = plan.offsets_for(group);
            if rows.is_empty() {
                return Err(Failure::Rejected(format!(
                    "--from-file: no rows for group {group}"
                )));
            }
            require_inactive(client, group, self.groups.share).await?;
            from_file.extend(rows);
        }
        let committed = BTreeMap::new();
        let offsets = self.load_offsets(client, &Target::Current, &committed, &from_file);
        offsets.await.map(drop)
    }

    async fn reset_group(
        &self,
        client: &mut Client,
        group: &str,
        target: &Target,
    ) -> Result<(Vec<ResetRow>, Option<Failure>), Failure> {
        let is_share = require_inactive(client, group, self.groups.share).await?;
        // These two would overwrite a staged offset with one computed from its predecessor.
        let is_relative = matches!(target, Target::Current | Target::Shift(_));
        let committed = current_offsets(client, group, is_share, is_relative && self.execute).await;
        let is_staged = committed
            .as_ref()
            .is_err_and(|it| it.is(ResponseError::UnstableOffsetCommit));
        let checks = no_staged_offsets(group, is_staged);
        require(&checks, &Policy::default(), "its offsets were not reset")?;
        let committed = committed?;
        let from_file = match target {
            Target::FromFile(plan) => plan.offsets_for(group),
            _ => BTreeMap::new(),
        };
        let offsets = self
            .load_offsets(client, target, &committed, &from_file)
            .await?;
        let mut new_offsets = BTreeMap::new();
        for (tp, offsets) in &offsets {
            if let Some(offset) = new_offset(target, tp, *offsets)? {
                let requested = match target {
                    Target::Offset(requested) => Some(*requested),
                    _ => offsets.from_file,
                };
                if let Some(requested) = requested.filter(|requested| *requested != offset) {
                    print_diagnostic(&format!(
                        "warning: offset {requested} is out of range for {tp}; \
                         using {offset} for group {group}"
                    ));
                }
                new_offsets.insert(tp.clone(), offset);
            }
        }
        if new_offsets.is_empty() && !self.groups.all_groups {
            return Err(Failure::Rejected(match target {
                Target::FromFile(_) => {
                    format!("--from-file: no row for group {group} matches --topic")
                }
                _ => format!("group {group} does not exist or has no committed offsets"),
            }));
        }
        let rejected = if !self.execute || new_offsets.is_empty() {
            None
        } else if is_share {
            Some(share_groups::alter_offsets(client, group, &new_offsets).await?)
        } else {
            let new_offsets = new_offsets.iter().map(|(tp, offset)| (tp, *offset, ""));
            Some(groups::commit(client, group, new_offsets).await?)
        };
        Ok(result_rows(
            group,
            new_offsets,
            &committed,
            rejected.as_ref(),
        ))
    }

    /// Collects the [`PartitionOffsets`] of each selected partition.
    async fn load_offsets(
        &self,
        client: &mut Client,
        target: &Target,
        committed: &BTreeMap<PartitionId, Option<i64>>,
        from_file: &BTreeMap<PartitionId, i64>,
    ) -> Result<BTreeMap<PartitionId, PartitionOffsets>, Failure> {
        let selected = if !self.topics.is_empty() {
            self.topics.selected()?
        } else if from_file.is_empty() {
            committed.keys().cloned().collect()
        } else {
            from_file.keys().cloned().collect()
        };
        let topics = scope::topics(&selected);
        let cluster = Cluster::load_checked(client, Some(&topics)).await?;
        let (leaders, partitions) = (
            cluster.leaders(),
            scope::expand(&selected, &cluster.partitions),
        );
        let earliest = offsets_at(client, &leaders, &partitions, EARLIEST).await?;
        let latest = offsets_at(client, &leaders, &partitions, LATEST).await?;
        let at_timestamp = match target {
            Target::Time(time) => offsets_at(client, &leaders, &partitions, *time).await?,
            _ => BTreeMap::new(),
        };
        let lookup = |map: &BTreeMap<PartitionId, Option<i64>>, tp: &PartitionId| {
            map.get(tp).copied().flatten()
        };
        let offsets = partitions.into_iter().map(|tp| {
            let offsets = PartitionOffsets {
                earliest: lookup(&earliest, &tp).ok_or_else(|| omitted_error(&tp))?,
                latest: lookup(&latest, &tp).ok_or_else(|| omitted_error(&tp))?,
                committed: committed.get(&tp).copied().flatten(),
                at_timestamp: lookup(&at_timestamp, &tp),
                from_file: from_file.get(&tp).copied(),
            };
            Ok((tp, offsets))
        });
        offsets.collect()
    }
}

/// A share group may use a partition without having a start offset there.
async fn current_offsets(
    client: &mut Client,
    group: &str,
    is_share: bool,
    require_stable: bool,
) -> Result<BTreeMap<PartitionId, Option<i64>>, Failure> {
    if is_share {
        let offsets = all(share_groups::offsets(client, group).await?)?;
        return Ok(offsets.into_iter().map(|(tp, it)| (tp, it.start)).collect());
    }
    let offsets = groups::committed_offsets(client, group, require_stable).await?;
    Ok(offsets
        .into_iter()
        .map(|(tp, it)| (tp, Some(it.offset)))
        .collect())
}

/// Returns whether the group is a share group, or `share` if it is missing.
async fn require_inactive(client: &mut Client, group: &str, share: bool) -> Result<bool, Failure> {
    let described = groups::describe(client, group).await?;
    match described.group_state.as_str() {
        "Dead" => Ok(share),
        _ if share && !groups::is_share(&described) => Err(Failure::Rejected(format!(
            "group {group} is not a share group; omit --share"
        ))),
        "Empty" => Ok(groups::is_share(&described)),
        state => Err(Failure::Rejected(format!(
            "cannot reset offsets of group {group} in state {state}; stop its consumers first"
        ))),
    }
}

impl Strategy {
    fn target(&self, now_ms: i64) -> Result<Target, Failure> {
        let Self {
            to_earliest,
            to_latest,
            ..
        } = *self;
        Ok(if let Some(offset) = self.to_offset {
            Target::Offset(offset)
        } else if let Some(by) = self.shift_by {
            Target::Shift(by)
        } else if let Some(text) = &self.to_datetime {
            Target::Time(parse_datetime(text)?)
        } else if let Some(text) = &self.by_duration {
            Target::Time(subtract_duration(now_ms, text)?)
        } else if let Some(path) = &self.from_file {
            let text = read_text(path, FILE_MIB_MAX).map_err(|error| error.to_string());
            let plan = text.and_then(|text| Plan::parse(&text));
            let failed = |reason| Failure::Usage(format!("{}: {reason}", path.display()));
            Target::FromFile(plan.map_err(failed)?)
        } else if to_earliest {
            Target::Earliest
        } else if to_latest {
            Target::Latest
        } else {
            Target::Current
        })
    }
}

/// Parses a date and time to epoch milliseconds. The default time zone is UTC.
fn parse_datetime(text: &str) -> Result<i64, Failure> {
    let stamp = text.parse::<Timestamp>().or_else(|_| {
        let civil: DateTime = text.parse()?;
        civil.to_zoned(TimeZone::UTC).map(|zoned| zoned.timestamp())
    });
    let stamp = stamp.map_err(|error| Failure::Usage(format!("--to-datetime {text}: {error}")))?;
    Ok(stamp.as_millisecond())
}

/// Returns `now_ms` minus the duration `text`. A day counts as 24 hours.
fn subtract_duration(now_ms: i64, text: &str) -> Result<i64, Failure> {
    let invalid = |reason: String| Failure::Usage(format!("--by-duration {text}: {reason}"));
    let span: Span = text
        .parse()
        .map_err(|error: jiff::Error| invalid(error.to_string()))?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours());
    let duration = duration.map_err(|error| invalid(error.to_string()))?;
    if duration.is_negative() {
        return Err(invalid("must not be negative".to_owned()));
    }
    let ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    Ok(now_ms.saturating_sub(ms))
}

/// Returns a partition's new offset, or `None` to leave it unchanged. The offset is clamped to the
/// log's range, except with `--to-current`, as in Kafka's tool.
fn new_offset(
    target: &Target,
    tp: &PartitionId,
    offsets: PartitionOffsets,
) -> Result<Option<i64>, Failure> {
    let PartitionOffsets {
        earliest,
        latest,
        committed,
        at_timestamp,
        from_file,
    } = offsets;
    let offset = match target {
        Target::Earliest => earliest,
        Target::Latest => latest,
        Target::Current => return Ok(Some(committed.unwrap_or(latest))),
        Target::Offset(offset) => *offset,
        Target::Shift(by) => {
            let Some(committed) = committed else {
                return Err(Failure::Rejected(format!(
                    "--shift-by: no offset is committed for {tp}"
                )));
            };
            committed.saturating_add(*by)
        }
        Target::Time(_) => at_timestamp.unwrap_or(latest),
        Target::FromFile(_) => match from_file {
            Some(offset) => offset,
            None => return Ok(None),
        },
    };
    Ok(Some(offset.min(latest).max(earliest)))
}

/// Builds the output rows. `rejected` holds the error codes of rejected commits, and is `None` in a
/// dry run. A rejected commit fails the command, but all partitions are still reported.
fn result_rows(
    group: &str,
    new_offsets: BTreeMap<PartitionId, i64>,
    before: &BTreeMap<PartitionId, Option<i64>>,
    rejected: Option<&BTreeMap<PartitionId, i16>>,
) -> (Vec<ResetRow>, Option<Failure>) {
    let first = rejected.and_then(|rejected| rejected.iter().next());
    let failed = first.and_then(|(tp, code)| {
        let context = || format!("failed to commit {tp} for group {group}");
        check(*code, context).err()
    });
    let rows = new_offsets.into_iter().map(|(tp, new_offset)| ResetRow {
        group: group.to_owned(),
        current_offset: before.get(&tp).copied().flatten(),
        committed: rejected.is_some_and(|rejected| !rejected.contains_key(&tp)),
        topic: tp.topic,
        partition: tp.partition,
        new_offset,
    });
    (rows.collect(), failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_commit_does_not_hide_other_partitions() {
        let tp = |partition| PartitionId::new("t", partition);
        let new_offsets: BTreeMap<PartitionId, i64> = [(tp(0), 5), (tp(1), 6), (tp(2), 7)].into();
        let report = |rejected: Option<&BTreeMap<PartitionId, i16>>| {
            let (rows, failed) = result_rows("g", new_offsets.clone(), &BTreeMap::new(), rejected);
            let rows: Vec<_> = rows.iter().map(|r| (r.partition, r.committed)).collect();
            (rows, failed)
        };
        let planned = report(None);
        assert_eq!(planned.0, [(0, false), (1, false), (2, false)]);
        assert!(planned.1.is_none());
        let (rows, failed) = report(Some(&[(tp(1), 3)].into()));
        assert_eq!(rows, [(0, true), (1, false), (2, true)]);
        let text = format!("{:?}", failed.unwrap());
        assert!(
            text.contains("t-1 for group g") && text.contains("(3)"),
            "{text}"
        );
        let (rows, failed) = report(Some(&BTreeMap::new()));
        assert!(rows.iter().all(|(_, committed)| *committed) && failed.is_none());
    }

    fn resolve(target: &Target, committed: Option<i64>, at_timestamp: Option<i64>) -> Option<i64> {
        let offsets = PartitionOffsets {
            earliest: 10,
            latest: 100,
            committed,
            at_timestamp,
            from_file: None,
        };
        new_offset(target, &PartitionId::new("t", 0), offsets).unwrap()
    }

    #[test]
    fn every_strategy_except_to_current_is_clamped_to_the_log() {
        assert_eq!(resolve(&Target::Earliest, Some(50), None), Some(10));
        assert_eq!(resolve(&Target::Latest, Some(50), None), Some(100));
        assert_eq!(resolve(&Target::Current, Some(50), None), Some(50));
        assert_eq!(resolve(&Target::Current, Some(5), None), Some(5));
        assert_eq!(resolve(&Target::Current, None, None), Some(100));
        assert_eq!(resolve(&Target::Offset(7), None, None), Some(10));
        assert_eq!(resolve(&Target::Offset(101), None, None), Some(100));
        assert_eq!(resolve(&Target::Shift(-20), Some(50), None), Some(30));
        assert_eq!(resolve(&Target::Shift(i64::MAX), Some(50), None), Some(100));
        assert_eq!(resolve(&Target::Time(0), None, Some(60)), Some(60));
        assert_eq!(resolve(&Target::Time(0), None, None), Some(100));
        let tp = PartitionId::new("t", 0);
        let file = Target::FromFile(Plan::default());
        assert_eq!(resolve(&file, Some(50), None), None);
        let offsets = PartitionOffsets {
            latest: 100,
            from_file: Some(101),
            ..PartitionOffsets::default()
        };
        assert_eq!(new_offset(&file, &tp, offsets), Ok(Some(100)));
        let offsets = PartitionOffsets::default();
        assert!(new_offset(&Target::Shift(1), &tp, offsets).is_err());
    }

    #[test]
    fn datetime_defaults_to_utc() {
        assert_eq!(parse_datetime("1970-01-01T00:00:01.500").unwrap(), 1_500);
        assert_eq!(parse_datetime("1970-01-01T01:00:00.000+01:00").unwrap(), 0);
        assert_eq!(parse_datetime("1970-01-01T00:00:02Z").unwrap(), 2_000);
        assert!(matches!(
            parse_datetime("yesterday"),
            Err(Failure::Usage(_))
        ));
    }

    #[test]
    fn durations_are_iso_8601() {
        let day = 86_400_000;
        assert_eq!(subtract_duration(2 * day, "P1D").unwrap(), day);
        assert_eq!(subtract_duration(day, "PT1H30M").unwrap(), day - 5_400_000);
        assert!(matches!(
            subtract_duration(0, "-P1D"),
            Err(Failure::Usage(_))
        ));
        assert!(matches!(
            subtract_duration(0, "1 day ago"),
            Err(Failure::Usage(_))
        ));
    }
}
