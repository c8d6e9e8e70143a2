//! Checks the lines that the producer and the members print; `tests/clients/README.md` lists them.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Result, bail, ensure};

/// The events of one record. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
struct Events {
    is_committed: bool,
    /// Without a confirmation, the broker may or may not have applied the acknowledgement.
    is_accepted: bool,
    /// A lower bound on the time of each delivery.
    delivered: Vec<i64>,
    confirmed: Vec<i64>,
}

/// Returns a summary if the guarantees hold.
///
/// A paused broker sends its prepared responses when it resumes. A record that was confirmed
/// within `pause` may therefore arrive again, but it must not be confirmed again.
pub(super) fn check(lines: &str, pause: &Range<i64>) -> Result<String> {
    let mut records = BTreeMap::<&str, Events>::new();
    for line in lines.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let events = records.entry(fields.get(1).unwrap_or(&"")).or_default();
        match fields[..] {
            ["committed", _] => events.is_committed = true,
            ["aborted", _] => {}
            ["delivered", _, time] => events.delivered.push(time.parse()?),
            ["accepted", _] => events.is_accepted = true,
            ["confirmed", _, time] => events.confirmed.push(time.parse()?),
            _ => bail!("unexpected line {line:?}"),
        }
    }
    for (value, events) in &records {
        let is_late = |time| !pause.contains(time) && events.delivered.iter().any(|it| it > time);
        let violation = match &events.confirmed[..] {
            _ if !events.is_committed && !events.delivered.is_empty() => "delivered uncommitted",
            [] if events.is_committed && !events.is_accepted => "lost",
            [time] if is_late(time) => "delivered after its confirmation",
            [_, _, ..] => "confirmed twice",
            _ => continue,
        };
        bail!("record {value} was {violation}: {events:?}");
    }
    let count = |filter: fn(&&Events) -> bool| records.values().filter(filter).count();
    let committed = count(|it| it.is_committed);
    let aborted = records.len() - committed;
    let confirmed = count(|it| !it.confirmed.is_empty());
    let redelivered = count(|it| it.delivered.len() > 1);
    let summary = format!(
        "{committed} committed, {aborted} aborted, {confirmed} confirmed, {redelivered} redelivered"
    );
    ensure!(
        aborted > 0 && redelivered > 0 && 2 * confirmed > committed,
        "the run covered too little: {summary}"
    );
    Ok(summary)
}

#[test]
fn every_violation_is_detected() {
    let valid = "committed\ta\naborted\tb\ndelivered\ta\t1\ndelivered\ta\t2\naccepted\ta\n\
                 confirmed\ta\t3\n";
    check(valid, &(0..0)).unwrap();
    for (lines, pause, violation) in [
        ("delivered\tb\t1", 0..0, "b was delivered uncommitted"),
        ("committed\tc\ndelivered\tc\t1", 0..0, "c was lost"),
        ("delivered\ta\t4", 4..9, "a was delivered after"),
        ("confirmed\ta\t5", 0..9, "a was confirmed twice"),
        ("committed\tc\naccepted\tc", 0..0, "covered too little"),
    ] {
        let error = check(&format!("{valid}{lines}"), &pause).unwrap_err();
        assert!(error.to_string().contains(violation), "{error}");
    }
}
