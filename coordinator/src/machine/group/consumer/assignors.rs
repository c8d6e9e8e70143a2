//! The server-side `uniform` and `range` assignors (KIP-848), which compute each member's target
//! partitions. Members and subscriptions are identified by index. A member's *load* is its number
//! of partitions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use uuid::Uuid;

use super::locality::Locality;
use super::{Partition, Partitions};

/// `uniform` stops after this many passes over the topics. Equal subscriptions need one.
const PASSES_MAX: usize = 10;

/// How targets are computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Assignor {
    /// Balances first, then prefers a member's rack, then moves as few partitions as it can.
    Uniform,
    /// Splits each topic into ranges, so that topics of equal size are co-partitioned.
    Range,
}

impl Assignor {
    pub(super) const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The assignor with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }
}

/// A topic id and its partition count.
type Topic = (Uuid, u32);

/// An assignor's input: the members and their subscriptions.
#[derive(Debug, Default)]
pub(super) struct Input<'a> {
    /// The present target of each member.
    old_targets: Vec<&'a Partitions>,
    /// The members of each subscription.
    members: Vec<Vec<usize>>,
    /// The subscriptions of each topic.
    topics: BTreeMap<Topic, Vec<usize>>,
}

/// Topics with the same subscribers. Their partitions are interchangeable.
struct Pool<'a> {
    /// Its members, by subscription.
    members: Vec<&'a [usize]>,
    topics: Vec<Topic>,
    /// Each member's partitions from this pool. The last in a list is the first to move.
    assignments: BTreeMap<usize, Vec<Partition>>,
}

impl<'a> Input<'a> {
    /// Adds a subscription, and returns its index.
    pub(super) fn add_subscription(&mut self, topics: impl Iterator<Item = Topic>) -> usize {
        let index = self.members.len();
        self.members.push(Vec::new());
        for topic in topics {
            let subscriptions = self.topics.entry(topic).or_default();
            if subscriptions.last() != Some(&index) {
                subscriptions.push(index);
            }
        }
        index
    }

    pub(super) fn add_member(&mut self, subscription: usize, target: &'a Partitions) {
        self.members[subscription].push(self.old_targets.len());
        self.old_targets.push(target);
    }

    /// The new target of each member.
    pub(super) fn assign(
        &self,
        assignor: Assignor,
        locality: Option<&Locality<'_>>,
    ) -> Vec<Partitions> {
        let mut topics: BTreeMap<&[usize], Vec<Topic>> = BTreeMap::new();
        for (topic, subscriptions) in &self.topics {
            topics.entry(subscriptions).or_default().push(*topic);
        }
        let pools = topics.into_iter().map(|(subscriptions, topics)| Pool {
            members: subscriptions.iter().map(|it| &*self.members[*it]).collect(),
            topics,
            assignments: BTreeMap::new(),
        });
        let mut pools: Vec<_> = pools.collect();
        match assignor {
            Assignor::Uniform => uniform(&mut pools, &self.old_targets, locality),
            Assignor::Range => pools.iter_mut().for_each(Pool::assign_ranges),
        }
        let mut targets = vec![Vec::new(); self.old_targets.len()];
        for (member, assignment) in pools.into_iter().flat_map(|it| it.assignments) {
            targets[member].extend(assignment);
        }
        targets.into_iter().map(Partitions::from_iter).collect()
    }
}

/// Keeps the existing assignments, assigns the remaining partitions, then evens out the loads.
fn uniform(pools: &mut [Pool<'_>], old_targets: &[&Partitions], locality: Option<&Locality<'_>>) {
    let owners = old_targets.iter().enumerate();
    let owners = owners.flat_map(|(member, target)| target.iter().map(move |it| (*it, member)));
    let owners: BTreeMap<Partition, usize> = owners.collect();
    let mut loads = vec![0; old_targets.len()];
    // Assign the pools with the fewest subscribers first, because they have the least choice.
    pools.sort_by_cached_key(|it| it.members.iter().map(|it| it.len()).sum::<usize>());
    let unassigned: Vec<_> = pools
        .iter_mut()
        .map(|it| it.keep_owners(&owners, &mut loads))
        .collect();
    for (pool, unassigned) in pools
        .iter_mut()
        .zip(unassigned)
        .filter(|it| !it.1.is_empty())
    {
        let mut recipients = pool.load_heap(&loads);
        for partition in unassigned {
            pool.assign_least_loaded(partition, &mut recipients, &mut loads);
        }
    }
    for _ in 0..PASSES_MAX {
        let moves: usize = pools.iter_mut().map(|it| it.balance(&mut loads)).sum();
        if moves == 0 {
            break;
        }
    }
    let is_whole = pools.len() == 1;
    for pool in pools {
        let subscribers = pool.subscribers();
        if let Some(dealt) =
            locality.and_then(|it| it.redeal(&pool.assignments, subscribers, &owners, is_whole))
        {
            pool.assignments = dealt;
        }
    }
}

/// A min-heap of `(load, member)`.
type LoadHeap = BinaryHeap<Reverse<(usize, usize)>>;

impl Pool<'_> {
    fn subscribers(&self) -> impl Iterator<Item = usize> {
        self.members.iter().copied().flatten().copied()
    }

    fn sorted_subscribers(&self) -> Vec<usize> {
        let mut members: Vec<_> = self.subscribers().collect();
        members.sort_unstable();
        members
    }

    /// Range assignment. Earlier members take the remainder.
    fn assign_ranges(&mut self) {
        let members = self.sorted_subscribers();
        for (topic, count) in &self.topics {
            let mut partitions = (0..).map(|number| (*topic, number));
            let count = *count as usize;
            for (index, member) in members.iter().enumerate().take(count) {
                let size = count / members.len() + usize::from(index < count % members.len());
                let assignment = self.assignments.entry(*member).or_default();
                assignment.extend(partitions.by_ref().take(size));
            }
        }
    }

    /// Leaves each partition with its owner, if still subscribed. Returns the other partitions.
    fn keep_owners(
        &mut self,
        owners: &BTreeMap<Partition, usize>,
        loads: &mut [usize],
    ) -> Vec<Partition> {
        let (members, mut unassigned) = (self.sorted_subscribers(), Vec::new());
        for (topic, count) in &self.topics {
            for partition in (0..).map(|number| (*topic, number)).take(*count as usize) {
                match owners
                    .get(&partition)
                    .filter(|it| members.binary_search(it).is_ok())
                {
                    Some(owner) => {
                        self.assignments.entry(*owner).or_default().push(partition);
                        loads[*owner] += 1;
                    }
                    None => unassigned.push(partition),
                }
            }
        }
        // Interleave topics, so that a member gives up some partitions of each.
        for assignment in self.assignments.values_mut() {
            assignment.sort_by_key(|(_, number)| *number);
        }
        unassigned
    }

    fn load_heap(&self, loads: &[usize]) -> LoadHeap {
        self.subscribers()
            .map(|it| Reverse((loads[it], it)))
            .collect()
    }

    fn assign_least_loaded(
        &mut self,
        partition: Partition,
        recipients: &mut LoadHeap,
        loads: &mut [usize],
    ) {
        if let Some(mut least_loaded) = recipients.peek_mut() {
            let Reverse((load, member)) = &mut *least_loaded;
            *load += 1;
            loads[*member] += 1;
            self.assignments.entry(*member).or_default().push(partition);
        }
    }

    /// Moves partitions from the most loaded holder to the least loaded subscriber, while the two
    /// differ by more than one. Returns how many it moved.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let mut donors: BinaryHeap<_> = self
            .assignments
            .keys()
            .map(|it| (loads[*it], *it))
            .collect();
        let (mut recipients, mut moves) = (self.load_heap(loads), 0);
        while let Some((max_load, donor)) = donors.pop()
            && recipients
                .peek()
                .is_some_and(|Reverse((min_load, _))| max_load > min_load + 1)
        {
            if let Some(partition) = self.assignments.get_mut(&donor).and_then(Vec::pop) {
                loads[donor] -= 1;
                donors.push((max_load - 1, donor));
                self.assign_least_loaded(partition, &mut recipients, loads);
                moves += 1;
            }
        }
        moves
    }
}
