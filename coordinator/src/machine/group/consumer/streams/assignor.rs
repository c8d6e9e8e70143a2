//! The sticky assignor. The members' numbers of active tasks differ by at most one. Within that, a
//! task stays where it is, or goes to a process that has its state. No process gets a task twice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::claims::{self, Claim, Task};
use super::{Application, Reports};
use crate::machine::group::consumer::{Member, Partitions, Roster};

/// How much of a task's state a member has. Later variants are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Warmth {
    /// Its process has restored this sum of offsets.
    OnDisk(i64),
    Standby,
    Active,
}

/// A member, as it is being given tasks. The order is that of preference for the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Seat {
    load: usize,
    /// Its number among the threads of its process, so that processes take turns.
    thread: usize,
    member: usize,
    process: u64,
}

struct Plan<'a> {
    application: &'a Application,
    /// By member.
    seats: Vec<Seat>,
    by_load: BTreeSet<Seat>,
    targets: Vec<Partitions>,
    /// For each task, the members that have some of its state, best first.
    warm: BTreeMap<Task, Vec<(Reverse<Warmth>, usize)>>,
    /// The processes that have been given each task.
    placed: BTreeMap<Task, Vec<u64>>,
}

impl Roster {
    /// Computes the targets of a streams group's members.
    pub(in crate::machine::group::consumer) fn assign_tasks(
        &mut self,
        reports: &Reports,
        standby_replicas: u32,
    ) {
        let Some(application) = &mut self.application else {
            return;
        };
        application.standby_replicas = standby_replicas;
        application.bump_endpoint_epoch();
        let mut plan = Plan::new(application, self.members.values(), reports);
        let counts = application.layout.tasks.iter().enumerate();
        let tasks = counts.flat_map(|(subtopology, count)| {
            (0..count.cast_signed()).map(move |partition| Task {
                subtopology,
                partition,
            })
        });
        let mut tasks: Vec<_> = tasks.collect();
        plan.place_active(tasks.clone());
        tasks.retain(|it| application.topology.has_state(it.subtopology));
        plan.place_standbys(&tasks, standby_replicas as usize);
        for (member, target) in self.members.values_mut().zip(plan.targets) {
            if member.target != target {
                Arc::make_mut(member).target = target;
            }
        }
    }
}

impl<'a> Plan<'a> {
    fn new<'m>(
        application: &'a Application,
        members: impl Iterator<Item = &'m Arc<Member>>,
        reports: &Reports,
    ) -> Self {
        let mut seats = Vec::new();
        let mut threads = BTreeMap::new();
        let mut warm: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, member) in members.enumerate() {
            let process = member.instance.as_ref().map_or(1, |it| it.process);
            let thread = threads
                .entry(process)
                .and_modify(|it| *it += 1)
                .or_insert(0);
            seats.push(Seat {
                load: 0,
                thread: *thread,
                member: index,
                process,
            });
            let mut note = |task, warmth| {
                warm.entry(task).or_default().push((Reverse(warmth), index));
            };
            for (task, is_active) in claims::roles(member.target.iter().copied()) {
                note(
                    task,
                    [Warmth::Standby, Warmth::Active][usize::from(is_active)],
                );
            }
            let report = reports.by_member.get(&member.id).into_iter();
            for (&(subtopology, partition), offset) in report.flat_map(|it| it.offsets.iter()) {
                let task = Task {
                    subtopology,
                    partition,
                };
                note(task, Warmth::OnDisk(*offset));
            }
        }
        for candidates in warm.values_mut() {
            candidates.sort_unstable();
        }
        Self {
            application,
            by_load: seats.iter().copied().collect(),
            targets: vec![Partitions::new(); seats.len()],
            seats,
            warm,
            placed: BTreeMap::new(),
        }
    }

    fn place_active(&mut self, mut tasks: Vec<Task>) {
        let mut quota = Quota::new(tasks.len(), &self.seats);
        // In this order, a member that must give up tasks keeps some of each subtopology.
        tasks.sort_by_key(|it| (it.partition, it.subtopology));
        for least in [Warmth::Active, Warmth::Standby, Warmth::OnDisk(i64::MIN)] {
            tasks.retain(|task| {
                let seat = self.warmest(*task, least, &quota);
                seat.inspect(|it| self.place(*task, *it, true, &mut quota))
                    .is_none()
            });
        }
        // And in this one, each subtopology is spread over the members.
        tasks.sort_unstable();
        for task in tasks {
            if let Some(seat) = self.idlest(task) {
                self.place(task, seat, true, &mut quota);
            }
        }
    }

    fn place_standbys(&mut self, tasks: &[Task], replicas: usize) {
        let processes = self.seats.iter().filter(|it| it.thread == 0).count();
        let replicas = replicas.min(processes.saturating_sub(1));
        let active: usize = self.seats.iter().map(|it| it.load).sum();
        let mut quota = Quota::new(active + tasks.len() * replicas, &self.seats);
        // Balance gives way to stickiness by one task, since a standby is costly to rebuild.
        quota.extra = usize::MAX;
        let mut wanted: Vec<_> = (0..replicas).flat_map(|_| tasks).copied().collect();
        for least in [Warmth::Standby, Warmth::OnDisk(i64::MIN)] {
            wanted.retain(|task| {
                let seat = self.warmest(*task, least, &quota);
                seat.inspect(|it| self.place(*task, *it, false, &mut quota))
                    .is_none()
            });
        }
        for task in wanted {
            if let Some(seat) = self.idlest(task) {
                self.place(task, seat, false, &mut quota);
            }
        }
    }

    fn lacks(&self, seat: &Seat, task: Task) -> bool {
        (self.placed.get(&task)).is_none_or(|it| !it.contains(&seat.process))
    }

    /// The member with room that has most of the task's state, and at least `least`.
    fn warmest(&self, task: Task, least: Warmth, quota: &Quota) -> Option<Seat> {
        let candidates = self.warm.get(&task)?.iter();
        let candidates = candidates.take_while(|it| it.0.0 >= least);
        let candidates = candidates.map(|(warmth, member)| (warmth, self.seats[*member]));
        let eligible = candidates.filter(|(_, it)| quota.has_room(it) && self.lacks(it, task));
        Some(eligible.min()?.1)
    }

    fn idlest(&self, task: Task) -> Option<Seat> {
        self.by_load.iter().find(|it| self.lacks(it, task)).copied()
    }

    fn place(&mut self, task: Task, mut seat: Seat, is_active: bool, quota: &mut Quota) {
        let target = &mut self.targets[seat.member];
        if is_active {
            target.extend(Claim::active(
                task,
                seat.process,
                &self.application.topology,
            ));
        } else {
            target.insert(Claim::state(task, seat.process).into());
        }
        self.placed.entry(task).or_default().push(seat.process);
        quota.extra = quota.extra.saturating_sub((seat.load == quota.each).into());
        self.by_load.remove(&seat);
        seat.load += 1;
        self.by_load.insert(seat);
        self.seats[seat.member] = seat;
    }
}

/// Every member has room for `each` tasks, and `extra` members for one more.
struct Quota {
    each: usize,
    extra: usize,
}

impl Quota {
    fn new(tasks: usize, seats: &[Seat]) -> Self {
        let members = seats.len().max(1);
        Self {
            each: tasks / members,
            extra: tasks % members,
        }
    }

    fn has_room(&self, seat: &Seat) -> bool {
        seat.load < self.each || (seat.load == self.each && self.extra > 0)
    }
}
