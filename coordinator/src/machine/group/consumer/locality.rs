//! The rack preference of the `uniform` assignor. After balancing has decided how many partitions
//! each member gets, this decides which: first those whose leader is in the member's rack, then
//! those that it already has.

use std::collections::{BTreeMap, VecDeque};

use super::{Partition, Topics};

/// The racks of a group's members, by index, and of its partitions' leaders.
pub(super) struct Locality<'a> {
    pub(super) members: Vec<Option<&'a str>>,
    pub(super) topics: &'a dyn Topics,
}

/// The partitions of each member.
type Assignments = BTreeMap<usize, Vec<Partition>>;

/// A partition that has yet to be dealt.
struct Free<'a> {
    partition: Partition,
    rack: Option<&'a str>,
    /// Its member in the previous targets.
    owner: Option<usize>,
}

/// Deals partitions to members that have room for them.
struct Dealer<'a> {
    free: Vec<Free<'a>>,
    /// How many more each subscriber gets.
    room: BTreeMap<usize, usize>,
    dealt: Assignments,
}

impl<'a> Dealer<'a> {
    /// Offers each partition to the members that `next` names for it, until one has room.
    fn deal(&mut self, mut next: impl FnMut(&Free<'a>, &BTreeMap<usize, usize>) -> Option<usize>) {
        self.free.retain(|free| {
            let member = next(free, &self.room);
            let room = member.and_then(|it| Some((it, self.room.get_mut(&it)?)));
            let Some((member, room @ 1..)) = room else {
                return true;
            };
            *room -= 1;
            self.dealt.entry(member).or_default().push(free.partition);
            false
        });
    }
}

/// The next of `members` that has room. They take turns, so that each gets some of every topic.
fn take_turn(members: &mut VecDeque<usize>, room: &BTreeMap<usize, usize>) -> Option<usize> {
    let member = std::iter::from_fn(|| members.pop_front()).find(|it| room[it] > 0)?;
    members.push_back(member);
    Some(member)
}

impl Locality<'_> {
    /// Deals `balanced` again among `subscribers`. If they all subscribe to the same topics
    /// (`is_whole`), that includes which of them get one partition more than the others.
    pub(super) fn redeal(
        &self,
        balanced: &Assignments,
        subscribers: impl Iterator<Item = usize>,
        owners: &BTreeMap<Partition, usize>,
        is_whole: bool,
    ) -> Option<Assignments> {
        let free = balanced.values().flatten().map(|it| Free {
            partition: *it,
            rack: self.topics.leader_rack(*it),
            owner: owners.get(it).copied(),
        });
        let room = subscribers.map(|it| (it, balanced.get(&it).map_or(0, Vec::len)));
        let mut dealer = Dealer {
            free: free.collect(),
            room: room.collect(),
            dealt: Assignments::new(),
        };
        dealer.free.iter().find(|it| it.rack.is_some())?;
        dealer
            .free
            .sort_by_key(|it| (it.owner.is_some(), it.partition));
        if is_whole {
            self.shift_remainder(&mut dealer);
        }
        let mut racks = BTreeMap::<_, VecDeque<usize>>::new();
        for member in dealer.room.keys() {
            racks
                .entry(self.members[*member])
                .or_default()
                .push_back(*member);
        }
        let mut all: VecDeque<usize> = dealer.room.keys().copied().collect();
        dealer.deal(|it, _| {
            it.owner
                .filter(|owner| it.rack.is_some() && self.members[*owner] == it.rack)
        });
        dealer.deal(|it, room| take_turn(racks.get_mut(&Some(it.rack?))?, room));
        dealer.deal(|it, _| it.owner);
        dealer.deal(|_, room| take_turn(&mut all, room));
        Some(dealer.dealt)
    }

    /// Passes the larger shares from members whose rack has too few partitions for them to members
    /// whose rack has too many.
    fn shift_remainder(&self, dealer: &mut Dealer<'_>) {
        let mut surplus = BTreeMap::<_, isize>::new();
        for rack in dealer.free.iter().filter_map(|it| it.rack) {
            *surplus.entry(Some(rack)).or_default() += 1;
        }
        for (member, room) in &dealer.room {
            *surplus.entry(self.members[*member]).or_default() -= room.cast_signed();
        }
        let least = dealer.room.values().copied().min().unwrap_or(0);
        let shares = dealer.room.iter_mut();
        let shares = shares.map(|(member, room)| (self.members[*member], room));
        let (mut givers, takers): (Vec<_>, Vec<_>) = shares.partition(|it| *it.1 > least);
        for (rack, room) in takers {
            if surplus[&rack] > 0
                && let Some(giver) =
                    std::iter::from_fn(|| givers.pop()).find(|it| surplus[&it.0] < 0)
            {
                std::mem::swap(room, giver.1);
                surplus.entry(rack).and_modify(|it| *it -= 1);
                surplus.entry(giver.0).and_modify(|it| *it += 1);
            }
        }
    }
}
