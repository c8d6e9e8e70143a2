//! Checks at-least-once delivery against the members' output and the committed offsets.
//!
//! A *run* is the consecutive offsets that a member read from a partition after its assignment.
//!
//! - No record is skipped: the runs of a partition cover it from 0 to its end.
//! - A run starts at 0, or at an offset that some member committed or tried to commit.
//! - A run starts at or above the highest offset known to be committed before the assignment. A
//!   record is therefore redelivered only if it is at or above the previous owner's last commit.
//! - No member commits an offset that it has not read.
//!
//! Command-line tools print neither assignments nor commits. For them, only the offsets committed
//! before their start are known, and a run ends where the offsets are not consecutive.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};

use super::member::ExitedMember;

/// One line of a member's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event<'a> {
    /// Partitions were assigned at this time, in milliseconds since the epoch.
    Assigned(i64, &'a str),
    /// Partition, offset, value.
    Record(usize, i64, &'a [u8]),
    /// Partition and offset about to be committed.
    Commit(usize, i64),
    /// Time, partition and offset of an acknowledged commit.
    Committed(i64, usize, i64),
}

/// Consecutive records of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    partition: usize,
    start: i64,
    end: i64,
    /// When the partition was assigned; `None` for a tool.
    assigned_ms: Option<i64>,
    member: usize,
}

/// The result of a successful check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Records printed by all members.
    pub delivered: u64,
    /// Redelivered records, each at or above the last committed offset.
    pub duplicates: u64,
    /// Times a member began to read a partition.
    pub runs: usize,
    /// Acknowledged commits.
    pub commits: usize,
}

/// Checks the members of a group that read every partition of a topic to `end`. `value` returns the
/// value that was written to a partition at an offset.
///
/// # Errors
/// Names the violated rule, the partition and the member.
pub fn verify<'a>(
    members: &[ExitedMember],
    partitions: usize,
    end: i64,
    value: impl Fn(usize, i64) -> Option<&'a [u8]>,
) -> anyhow::Result<Report> {
    let (mut runs, mut attempts, mut acked) = (Vec::new(), BTreeSet::new(), Vec::new());
    for (number, member) in members.iter().enumerate() {
        let events = events(member).with_context(|| member_label(members, number))?;
        for event in &events {
            match event {
                Event::Record(partition, offset, bytes) => {
                    let right = value(*partition, *offset) == Some(*bytes);
                    ensure!(
                        right,
                        "{}: partition {partition}, offset {offset}: not what was written",
                        member_label(members, number)
                    );
                }
                Event::Commit(partition, offset) => {
                    attempts.insert((*partition, *offset));
                }
                Event::Committed(at, partition, offset) => {
                    acked.push((*at, *partition, *offset));
                }
                Event::Assigned(..) => {}
            }
        }
        let own = runs_of(&events, number, member.client.is_tool());
        runs.extend(own.with_context(|| member_label(members, number))?);
    }
    let all_commits_known = members.iter().all(|member| !member.client.is_tool());
    for run in &runs {
        let floor = floor(run, members, &acked);
        let Run {
            partition, start, ..
        } = run;
        ensure!(
            *start >= floor,
            "{}: partition {partition}: began at {start}, but {floor} was committed before",
            member_label(members, run.member)
        );
        ensure!(
            !all_commits_known || *start == 0 || attempts.contains(&(*partition, *start)),
            "{}: partition {partition}: began at {start}, which no member committed",
            member_label(members, run.member)
        );
    }
    for partition in 0..partitions {
        ensure_covered(&runs, partition, end)?;
    }
    let delivered: i64 = runs.iter().map(|run| run.end - run.start).sum();
    let distinct = end * i64::try_from(partitions)?;
    Ok(Report {
        delivered: delivered.unsigned_abs(),
        duplicates: (delivered - distinct).unsigned_abs(),
        runs: runs.len(),
        commits: acked.len(),
    })
}

fn member_label(members: &[ExitedMember], number: usize) -> String {
    let name = members.get(number).map_or("?", |m| m.client.name());
    format!("member {number} ({name})")
}

/// The highest offset known to be committed before the run's partition was assigned.
fn floor(run: &Run, members: &[ExitedMember], acked: &[(i64, usize, i64)]) -> i64 {
    let before = members
        .get(run.member)
        .and_then(|member| member.floor.get(run.partition))
        .copied()
        .unwrap_or(-1);
    let known = acked.iter().filter(|(at, partition, _)| {
        *partition == run.partition && run.assigned_ms.is_some_and(|assigned| *at < assigned)
    });
    known.map(|(_, _, offset)| *offset).fold(before, i64::max)
}

fn ensure_covered(runs: &[Run], partition: usize, end: i64) -> anyhow::Result<()> {
    let mut own: Vec<&Run> = runs.iter().filter(|r| r.partition == partition).collect();
    own.sort_by_key(|run| run.start);
    let mut reached = 0;
    for run in own {
        ensure!(
            run.start <= reached,
            "partition {partition}: {reached} to {} were skipped",
            run.start
        );
        reached = reached.max(run.end);
    }
    ensure!(
        reached == end,
        "partition {partition}: read up to {reached}, written up to {end}"
    );
    Ok(())
}

fn runs_of(events: &[Event<'_>], member: usize, is_tool: bool) -> anyhow::Result<Vec<Run>> {
    let mut runs: Vec<Run> = Vec::new();
    // Per partition: the assignment time, and the index of the current run.
    let mut assigned: Vec<(usize, i64)> = Vec::new();
    let mut open: Vec<(usize, usize)> = Vec::new();
    for event in events {
        match *event {
            Event::Assigned(at, partitions) => {
                for partition in numbers(partitions)? {
                    assigned.retain(|(p, _)| *p != partition);
                    assigned.push((partition, at));
                    open.retain(|(p, _)| *p != partition);
                }
            }
            Event::Record(partition, offset, _) => {
                let current = open.iter().find(|(p, _)| *p == partition).map(|(_, i)| *i);
                if let Some(run) = current.and_then(|index| runs.get_mut(index)) {
                    if run.end == offset {
                        run.end += 1;
                        continue;
                    }
                    ensure!(
                        is_tool,
                        "partition {partition}: {offset} follows {}",
                        run.end - 1
                    );
                }
                let time = assigned.iter().find(|(p, _)| *p == partition);
                ensure!(
                    is_tool || time.is_some(),
                    "partition {partition} was never given"
                );
                open.retain(|(p, _)| *p != partition);
                open.push((partition, runs.len()));
                runs.push(Run {
                    partition,
                    start: offset,
                    end: offset + 1,
                    assigned_ms: time.map(|(_, at)| *at),
                    member,
                });
            }
            Event::Commit(partition, offset) => {
                let read = runs.iter().any(|run| {
                    run.partition == partition && run.start < offset && offset <= run.end
                });
                ensure!(read, "partition {partition}: commits {offset} unread");
            }
            Event::Committed(..) => {}
        }
    }
    Ok(runs)
}

fn numbers(text: &str) -> anyhow::Result<Vec<usize>> {
    text.split(',')
        .filter(|number| !number.is_empty())
        .map(|number| Ok(number.parse()?))
        .collect()
}

/// Parses every complete line. A killed member's last line may be truncated.
fn events(member: &ExitedMember) -> anyhow::Result<Vec<Event<'_>>> {
    let whole = member.output.iter().rposition(|byte| *byte == b'\n');
    let bytes = member.output.get(..whole.unwrap_or(0)).unwrap_or_default();
    let lines = bytes.split(|byte| *byte == b'\n');
    lines
        .filter(|line| !line.is_empty())
        .map(|line| {
            let event = if member.client.is_tool() {
                tool_line(line)
            } else {
                own_line(line)
            };
            event.with_context(|| format!("line {:?}", String::from_utf8_lossy(line)))
        })
        .collect()
}

/// `partition TAB offset TAB key TAB value`.
fn tool_line(line: &[u8]) -> anyhow::Result<Event<'_>> {
    let mut fields = line.splitn(4, |byte| *byte == b'\t');
    let mut field = || fields.next().context("too few fields");
    let partition = number(field()?, "Partition:")?;
    let offset = number(field()?, "Offset:")?;
    field()?;
    Ok(Event::Record(usize::try_from(partition)?, offset, field()?))
}

fn own_line(line: &[u8]) -> anyhow::Result<Event<'_>> {
    let mut fields = line.splitn(4, |byte| *byte == b'\t');
    let mut field = || fields.next().context("too few fields");
    let word = std::str::from_utf8(field()?)?;
    let first = number(field()?, "")?;
    let partition = usize::try_from(first);
    Ok(match word {
        "assigned" => Event::Assigned(first, std::str::from_utf8(field()?)?),
        "record" => Event::Record(partition?, number(field()?, "")?, field()?),
        "commit" => Event::Commit(partition?, number(field()?, "")?),
        "committed" => {
            let partition = usize::try_from(number(field()?, "")?)?;
            Event::Committed(first, partition, number(field()?, "")?)
        }
        other => bail!("no such word: {other}"),
    })
}

fn number(field: &[u8], prefix: &str) -> anyhow::Result<i64> {
    let text = std::str::from_utf8(field)?;
    let text = text.strip_prefix(prefix).unwrap_or(text);
    text.parse()
        .with_context(|| format!("{text:?} is no number"))
}

#[cfg(test)]
mod tests {
    use super::super::member::Client;
    use super::*;

    fn exited(output: &str) -> ExitedMember {
        ExitedMember {
            client: Client::Rdkafka("range"),
            floor: vec![-1],
            output: output.replace(' ', "\t").into_bytes(),
        }
    }

    fn verdict(outputs: &[&str]) -> Result<Report, String> {
        let members: Vec<ExitedMember> = outputs.iter().map(|output| exited(output)).collect();
        verify(&members, 1, 3, |_, offset| {
            [&b"a"[..], b"b", b"c"]
                .get(usize::try_from(offset).unwrap())
                .copied()
        })
        .map_err(|error| format!("{error:#}"))
    }

    const FIRST: &str = "assigned 10 0\nrecord 0 0 a\ncommit 0 1\ncommitted 20 0 1\nrecord 0 1 b\n";

    #[test]
    fn record_after_the_last_commit_may_be_redelivered() {
        let second = "assigned 30 0\nrecord 0 1 b\nrecord 0 2 c\ncommit 0 3\n";
        let report = verdict(&[FIRST, second]).unwrap();
        let expected = Report {
            delivered: 4,
            duplicates: 1,
            runs: 2,
            commits: 1,
        };
        assert_eq!(report, expected);
    }

    #[test]
    fn violation_of_each_rule_is_detected() {
        let broken = |second: &str| verdict(&[FIRST, second]).unwrap_err();
        let lost = broken("assigned 30 0\nrecord 0 0 a\nrecord 0 1 b\nrecord 0 2 c\n");
        assert!(lost.contains("but 1 was committed before"), "{lost}");
        // Not known to be committed when it began.
        let early = "assigned 20 0\nrecord 0 0 a\nrecord 0 1 b\nrecord 0 2 c\n";
        assert!(verdict(&[FIRST, early]).is_ok());
        let strange = broken("assigned 30 0\nrecord 0 2 c\n");
        assert!(strange.contains("which no member committed"), "{strange}");
        let short = broken("assigned 30 0\nrecord 0 1 b\n");
        assert!(short.contains("read up to 2"), "{short}");
        let gap = verdict(&["assigned 1 0\nrecord 0 0 a\nrecord 0 2 c\n"]).unwrap_err();
        assert!(gap.contains("2 follows 0"), "{gap}");
        let skipped = [
            "assigned 1 0\nrecord 0 0 a\n",
            "assigned 1 0\nrecord 0 2 c\ncommit 0 3\n",
        ];
        let unread = broken("assigned 30 0\nrecord 0 1 b\ncommit 0 3\n");
        assert!(unread.contains("commits 3 unread"), "{unread}");
        assert!(verdict(&skipped).is_err());
        let wrong = broken("assigned 30 0\nrecord 0 1 x\n");
        assert!(wrong.contains("not what was written"), "{wrong}");
        let foreign = broken("record 0 1 b\n");
        assert!(foreign.contains("never given"), "{foreign}");
    }

    #[test]
    fn tool_must_resume_from_offsets_committed_before_its_start() {
        let tool = |floor: i64, output: &str| ExitedMember {
            client: Client::JavaConsole,
            floor: vec![floor],
            output: output.replace(' ', "\t").into_bytes(),
        };
        let value = |_: usize, offset: i64| {
            [&b"a"[..], b"b"]
                .get(usize::try_from(offset).unwrap())
                .copied()
        };
        let first = "Partition:0 Offset:0 null a\n";
        let second = "Partition:0 Offset:0 null a\nPartition:0 Offset:1 null b\nPart";
        let report = verify(&[tool(-1, first), tool(0, second)], 1, 2, value).unwrap();
        assert_eq!((report.delivered, report.duplicates), (3, 1));
        let lost = verify(&[tool(-1, first), tool(1, second)], 1, 2, value).unwrap_err();
        assert!(lost.to_string().contains("1 was committed"), "{lost}");
    }
}
