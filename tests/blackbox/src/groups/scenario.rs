//! One group, one topic, one broker, and a seeded plan of kills and membership changes.
//!
//! The supervisor produces while the group consumes, at most [`WINDOW`] records ahead of the
//! committed offsets. It schedules events by those offsets, so every kill happens with records in
//! flight. It samples the committed offsets continuously, and they must never move backwards.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;

use super::member::{CONSUMER_TIMING, Client, ExitedMember, Member};
use super::verdict::{self, Report};
use crate::flights::broker::{Broker, Kind};
use crate::flights::deadline::{Deadline, POLL_INTERVAL, pause};
use crate::flights::input::{Flights, PARTITIONS};
use crate::flights::supervisor::Supervisor;
use crate::process::cache_dir;
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::{RawClient, group, ops};

/// The number of records that the plan spans. More are written while a member is slow to start.
pub const RECORDS: usize = 40_000;
/// Records that may be written and not committed.
pub const WINDOW: usize = 4_000;
/// Records per batch.
const CHUNK: usize = 100;
const LIMIT: Duration = Duration::from_mins(10);
/// After this long without a commit, one more record is written to each partition, because a client
/// whose commit was rejected commits again only after its next record. kcat commits every 5 s.
const STALLED: Duration = Duration::from_secs(10);
/// While a member starts, records are written at this interval so that it has some to read.
const TRICKLE: Duration = Duration::from_millis(20);
/// Maximum delay between a kill's trigger and the kill.
const KILL_DELAY_US_MAX: u64 = 8_000;
const GROUP: &str = "readers";
const TOPIC: &str = "flights";

/// A group and its kills.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Clients of the members, in turn.
    pub clients: &'static [Client],
    /// How often the broker is killed.
    pub kills: usize,
    /// Decides the moments.
    pub seed: u64,
    /// Each additional client replaces the oldest member, instead of following `CHURN`.
    pub is_rolling: bool,
}

/// An event of the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    KillBroker,
    Join,
    KillMember,
    Leave,
    OldestLeaves,
}

/// Two members at the start, four at most, three at the end.
const CHURN: [Event; 7] = [
    Event::Join,
    Event::KillMember,
    Event::Join,
    Event::Join,
    Event::Leave,
    Event::KillMember,
    Event::Join,
];

/// Events with the committed records at which they happen.
fn plan(kills: usize, changes: &[Event], rng: &mut fastrand::Rng) -> Vec<(usize, Event)> {
    let reach = RECORDS - 2 * WINDOW;
    let part = reach / kills.max(1);
    let mut events: Vec<(usize, Event)> = (0..kills)
        .map(|n| (n * part + rng.usize(0..part), Event::KillBroker))
        .collect();
    let part = reach / changes.len();
    let changes = changes.iter().enumerate();
    events.extend(changes.map(|(n, event)| (n * part + rng.usize(0..part), *event)));
    events.sort_by_key(|(at, _)| *at);
    events
}

/// Runs a scenario with its files in `dir`.
///
/// # Errors
/// If a runtime is missing, a client or the broker gives up, or the verdict is bad.
pub fn run(kind: Kind, scenario: Scenario, dir: &Path) -> anyhow::Result<Report> {
    let flights = Flights::load(&cache_dir())?;
    let values: Vec<&[u8]> = flights.values().collect();
    let settings = [("group.initial.rebalance.delay.ms", "100")];
    let broker = Broker::start_with(kind, dir, &[&settings[..], &CONSUMER_TIMING].concat())?;
    let mut run = Run {
        scenario,
        broker,
        supervisor: Supervisor::new()?,
        values: &values,
        written: 0,
        committed: vec![-1; PARTITIONS],
        rng: fastrand::Rng::with_seed(scenario.seed),
        members: Vec::new(),
        started: 0,
        exited: Vec::new(),
        deadline: Deadline::after(LIMIT),
        dir,
    };
    run.prepare()?;
    run.play()?;
    run.finish()
}

struct Run<'a> {
    scenario: Scenario,
    broker: Broker,
    supervisor: Supervisor,
    values: &'a [&'a [u8]],
    /// Records written to every partition.
    written: usize,
    /// The last sample, -1 where nothing is committed.
    committed: Vec<i64>,
    rng: fastrand::Rng,
    members: Vec<Member>,
    started: usize,
    exited: Vec<ExitedMember>,
    deadline: Deadline,
    dir: &'a Path,
}

impl Run<'_> {
    fn prepare(&mut self) -> anyhow::Result<()> {
        let address = self.broker.address();
        let partitions = i32::try_from(PARTITIONS)?;
        let client = self.supervisor.runtime.block_on(async {
            let mut client = RawClient::connect(address).await?;
            ops::create_topic(&mut client, TOPIC, partitions, &[]).await?;
            group::await_coordinator(&mut client, GROUP).await?;
            anyhow::Ok(client)
        })?;
        self.supervisor.client = Some(client);
        self.join()?;
        self.join()
    }

    fn play(&mut self) -> anyhow::Result<()> {
        let further = self.scenario.clients.len().saturating_sub(2);
        let roll = [Event::Join, Event::OldestLeaves].repeat(further);
        let changes = if self.scenario.is_rolling {
            &roll[..]
        } else {
            &CHURN
        };
        let mut events = plan(self.scenario.kills, changes, &mut self.rng)
            .into_iter()
            .peekable();
        let mut trickled = Deadline::after(TRICKLE);
        let mut moved = (Vec::new(), Deadline::after(STALLED));
        loop {
            self.sample().context("committed offsets")?;
            if moved.0 != self.committed {
                moved = (self.committed.clone(), Deadline::after(STALLED));
            }
            let done: i64 = self.committed.iter().map(|offset| (*offset).max(0)).sum();
            let (done, written) = (usize::try_from(done)?, self.written * PARTITIONS);
            let starting = match self.members.last() {
                Some(member) => !member.has_output()?,
                None => false,
            };
            if starting {
                if written - done < WINDOW && trickled.elapsed() > TRICKLE {
                    trickled = Deadline::after(TRICKLE);
                    self.write(1)?;
                }
            } else if events.peek().is_some_and(|(at, _)| *at <= done) {
                let event = events.next().map(|(_, event)| event);
                self.apply(event.context("an event that was there")?)?;
            } else if written < RECORDS && written - done < WINDOW {
                self.write(CHUNK)?;
            } else if done == written && events.peek().is_some() {
                self.write(1)?;
            } else if done == written {
                return Ok(());
            } else if written - done < WINDOW && moved.1.elapsed() > STALLED {
                moved.1 = Deadline::after(STALLED);
                self.write(1)?;
            } else {
                pause(POLL_INTERVAL);
            }
            for member in &mut self.members {
                member.check()?;
            }
            let state = format!(
                "the end ({written} written, committed {:?})",
                self.committed
            );
            self.deadline.check(&state)?;
        }
    }

    fn apply(&mut self, event: Event) -> anyhow::Result<()> {
        let member = self.rng.usize(0..self.members.len().max(1));
        let is_safe_to_stop = self
            .scenario
            .clients
            .iter()
            .all(|client| client.is_safe_to_stop());
        match event {
            Event::KillMember | Event::Leave if !is_safe_to_stop => Ok(()),
            Event::KillBroker => {
                pause(Duration::from_micros(self.rng.u64(0..=KILL_DELAY_US_MAX)));
                self.supervisor.client = None;
                self.broker.kill()?;
                self.broker.restart()
            }
            Event::Join => self.join(),
            Event::KillMember => {
                let exited = self.members.remove(member).kill()?;
                self.exited.push(exited);
                Ok(())
            }
            Event::Leave | Event::OldestLeaves => {
                let member = if event == Event::Leave { member } else { 0 };
                let exited = self.members.remove(member).leave(self.deadline)?;
                self.exited.push(exited);
                Ok(())
            }
        }
    }

    fn join(&mut self) -> anyhow::Result<()> {
        let clients = self.scenario.clients;
        let client = clients[self.started % clients.len()];
        let target = (self.broker.address(), TOPIC, GROUP);
        let floor = self.committed.clone();
        // A new member reuses the instance ID of a killed static member.
        let taken = |instance| self.members.iter().any(|m| m.instance == instance);
        let instance = (0..=self.members.len()).find(|instance| !taken(*instance));
        let instance = instance.context("every place is taken")?;
        let numbers = (self.started, instance);
        let member = Member::start(client, numbers, target, floor, self.dir)?;
        self.members.push(member);
        self.started += 1;
        Ok(())
    }

    /// Fetches and checks the committed offsets.
    fn sample(&mut self) -> anyhow::Result<()> {
        let (address, deadline) = (self.broker.address(), self.deadline);
        let supervisor = &mut self.supervisor;
        let offsets = supervisor.committed(address, GROUP, TOPIC, PARTITIONS, deadline)?;
        self.update_committed(offsets)
    }

    fn update_committed(&mut self, offsets: Vec<i64>) -> anyhow::Result<()> {
        for (partition, (now, last)) in offsets.iter().zip(&self.committed).enumerate() {
            ensure!(
                now >= last,
                "partition {partition} was committed to {last}, now to {now}"
            );
            ensure!(
                *now <= i64::try_from(self.written)?,
                "partition {partition} is committed to {now}, written to {}",
                self.written
            );
        }
        self.committed = offsets;
        Ok(())
    }

    /// Writes `count` records to every partition. The broker is up, since only this thread kills
    /// it.
    fn write(&mut self, count: usize) -> anyhow::Result<()> {
        let client = self.supervisor.client.as_mut().context("a connection")?;
        let (values, written) = (self.values, self.written);
        self.supervisor.runtime.block_on(async {
            for partition in 0..PARTITIONS {
                let records = (written..written + count).map(|row| {
                    let value = values.get(row * PARTITIONS + partition);
                    let value = value.context("the flights are all written")?;
                    Ok(Record::value(Bytes::copy_from_slice(value)))
                });
                let spec = BatchSpec {
                    records: records.collect::<anyhow::Result<_>>()?,
                    ..BatchSpec::default()
                };
                let partition = i32::try_from(partition)?;
                let response = ops::produce(client, TOPIC, partition, spec.build()).await?;
                ops::check(response.error_code, "Produce")?;
                ensure!(
                    response.base_offset == i64::try_from(written)?,
                    "{response:?}"
                );
            }
            anyhow::Ok(())
        })?;
        self.written += count;
        Ok(())
    }

    fn finish(mut self) -> anyhow::Result<Report> {
        while let Some(member) = self.members.pop() {
            self.exited.push(member.leave(self.deadline)?);
        }
        self.sample()?;
        let end = i64::try_from(self.written)?;
        ensure!(
            self.committed.iter().all(|offset| *offset == end),
            "committed {:?}, written to {end}",
            self.committed
        );
        let (values, written) = (self.values, self.written);
        let report = verdict::verify(&self.exited, PARTITIONS, end, |partition, offset| {
            let row = usize::try_from(offset).ok().filter(|row| *row < written)?;
            values.get(row * PARTITIONS + partition).copied()
        })?;
        self.broker.kill()?;
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_reproducible_and_never_empties_the_group() {
        for seed in 0..100 {
            let planned = plan(20, &CHURN, &mut fastrand::Rng::with_seed(seed));
            assert_eq!(
                planned,
                plan(20, &CHURN, &mut fastrand::Rng::with_seed(seed))
            );
            let kills = planned.iter().filter(|(_, e)| *e == Event::KillBroker);
            assert_eq!(kills.count(), 20);
            assert!(planned.is_sorted_by_key(|(at, _)| *at));
            let mut members = 2;
            for (at, event) in planned {
                assert!(at < RECORDS - WINDOW);
                members += match event {
                    Event::Join => 1,
                    Event::KillMember | Event::Leave | Event::OldestLeaves => -1,
                    Event::KillBroker => 0,
                };
                assert!((2..=4).contains(&members), "{members}");
            }
        }
    }
}
