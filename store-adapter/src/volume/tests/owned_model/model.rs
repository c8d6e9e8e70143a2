//! The owned-file protocol as a pure state machine, small enough for an exhaustive search.
//!
//! It has the steps that other owners can observe, in the order of the real code. The parent module
//! runs both on the same schedules and compares every step.

use std::collections::HashSet;

use crate::volume::memory::StepOp;

/// Maximum number of owners.
pub(super) const OWNERS: usize = 3;
/// Maximum number of temp files per owner.
const SERIALS: usize = 8;

/// The parameters of a search.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) owners: usize,
    /// Writes of each owner, at most 2.
    pub(super) writes: u8,
    /// How many renames may return an error and be executed later, or never.
    pub(super) late: u8,
    pub(super) second_sweep: bool,
    /// Whether writes exchange their temp file with the target, and overwrite it next time.
    pub(super) reuses: bool,
    /// Whether the volume is a database, where a write checks the owner in the same step.
    pub(super) guarded: bool,
}

/// A scheduling decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    /// An owner does its next step.
    Go(usize),
    /// An owner's rename returns an error, but stays queued on the file server.
    Late(usize),
    /// The file server executes the oldest queued rename.
    Execute,
}

/// An owner's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Claim,
    Temp,
    List,
    /// Unlinks the listed temp files. `again` is set in the second sweep.
    Sweep {
        again: bool,
    },
    AbandonTakeover,
    RenameCurrent,
    /// That rename had no source, and the listing shows a higher claim.
    Superseded,
    ListAgain,
    /// Lists a third time, because the second sweep removed a temp file.
    ListAfterSweep,
    RemoveOldClaims,
    Open,
    /// In a database, writes the target's mark.
    GuardedMark,
    GuardedWrite,
    WriteTemp,
    /// Opens the temp file that the last write left.
    Recycle,
    /// That temp file was swept.
    DropSpare,
    Check,
    DiscardFenced,
    RenameTarget,
    /// The rename had no source, so check ownership again.
    CheckAgain,
    /// Unlinks the temp file of a rename that failed.
    Undo {
        taking: bool,
    },
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Owner {
    at: Phase,
    /// Number of temp files created so far; the last one is in use.
    serials: usize,
    /// Bit sets of the entries of the last listing that are yet to be removed.
    claims_seen: u8,
    temps_seen: u32,
    known: u8,
    writes_left: u8,
}

/// The state of all owners, the volume and the file server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Model {
    owners: [Owner; OWNERS],
    claims: u8,
    temps: u32,
    content: [u8; OWNERS * SERIALS],
    current: Option<usize>,
    pub(super) target: u8,
    pub(super) acknowledged: u8,
    /// Queued renames, oldest first: the temp file, and whether it replaces the target.
    waiting: [Option<(usize, bool)>; 2],
    late_left: u8,
}

/// The bit of an owner's write in a target: 2 for each owner.
fn bit(owner: usize, write: u8) -> u8 {
    1 << (2 * owner + usize::from(write))
}

impl Model {
    pub(super) fn new(bounds: &Bounds) -> Self {
        let owner = |index| Owner {
            at: if index < bounds.owners {
                Phase::Claim
            } else {
                Phase::Done
            },
            serials: 0,
            claims_seen: 0,
            temps_seen: 0,
            known: 0,
            writes_left: bounds.writes,
        };
        Self {
            owners: std::array::from_fn(owner),
            claims: 0,
            temps: 0,
            content: [0; OWNERS * SERIALS],
            current: None,
            target: 0,
            acknowledged: 0,
            waiting: [None; 2],
            late_left: bounds.late,
        }
    }

    pub(super) fn nothing_is_lost(&self) -> bool {
        self.acknowledged & !self.target == 0
    }

    pub(super) fn choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for (index, owner) in self.owners.iter().enumerate() {
            if owner.at == Phase::Done {
                continue;
            }
            choices.push(Choice::Go(index));
            let renames = matches!(owner.at, Phase::RenameCurrent | Phase::RenameTarget);
            if renames && self.late_left > 0 {
                choices.push(Choice::Late(index));
            }
        }
        if self.waiting[0].is_some() {
            choices.push(Choice::Execute);
        }
        choices
    }

    fn temp(&self, index: usize) -> usize {
        index * SERIALS + self.owners[index].serials - 1
    }

    /// An owner's next step, and the name of the file that it acts on.
    pub(super) fn next(&self, index: usize) -> Option<(StepOp, String)> {
        let owner = &self.owners[index];
        let own_temp = || temp_name(self.temp(index));
        let step = match owner.at {
            Phase::Done => return None,
            Phase::Claim => (StepOp::CreateNew, format!("own-1.{}", index + 1)),
            Phase::Temp | Phase::WriteTemp => (
                StepOp::CreateNew,
                temp_name(index * SERIALS + owner.serials),
            ),
            Phase::List | Phase::Superseded | Phase::ListAgain | Phase::ListAfterSweep => {
                (StepOp::List, "txn-slot-0".to_owned())
            }
            Phase::Sweep { .. } => {
                let first = owner.temps_seen.trailing_zeros() as usize;
                (StepOp::Remove, temp_name(first))
            }
            Phase::RemoveOldClaims => {
                let first = owner.claims_seen.trailing_zeros() + 1;
                (StepOp::Remove, format!("own-1.{first}"))
            }
            Phase::AbandonTakeover
            | Phase::DiscardFenced
            | Phase::DropSpare
            | Phase::Undo { .. } => (StepOp::Remove, own_temp()),
            Phase::Recycle => (StepOp::CreateNew, own_temp()),
            Phase::RenameCurrent | Phase::RenameTarget => (StepOp::Rename, own_temp()),
            Phase::GuardedMark | Phase::GuardedWrite => (StepOp::Rename, "~guarded".to_owned()),
            Phase::Open => (StepOp::Open, "slot-0.json".to_owned()),
            Phase::Check | Phase::CheckAgain => (StepOp::Read, "current.json".to_owned()),
        };
        Some(step)
    }

    fn remove_temp(&mut self, temp: usize) {
        self.temps &= !(1 << temp);
        self.content[temp] = 0;
    }

    /// Renames a temp file over `current.json` or the target. Returns `false` if the temp file is
    /// gone.
    fn rename(&mut self, temp: usize, over_target: bool) -> bool {
        if self.temps & (1 << temp) == 0 {
            return false;
        }
        if over_target {
            self.target = self.content[temp];
        } else {
            self.current = Some(temp / SERIALS);
        }
        self.remove_temp(temp);
        true
    }

    pub(super) fn apply(&mut self, bounds: &Bounds, choice: Choice) {
        match choice {
            Choice::Go(index) => self.go(bounds, index),
            Choice::Late(index) => {
                let over_target = self.owners[index].at == Phase::RenameTarget;
                let free = usize::from(self.waiting[0].is_some());
                self.waiting[free] = Some((self.temp(index), over_target));
                self.late_left -= 1;
                self.owners[index].at = Phase::Undo {
                    taking: !over_target,
                };
            }
            Choice::Execute => {
                if let [Some((temp, over_target)), second] = self.waiting {
                    self.waiting = [second, None];
                    self.rename(temp, over_target);
                }
            }
        }
    }

    fn go(&mut self, bounds: &Bounds, index: usize) {
        let mut owner = self.owners[index];
        owner.at = match owner.at {
            Phase::Claim
            | Phase::Temp
            | Phase::List
            | Phase::Sweep { .. }
            | Phase::AbandonTakeover
            | Phase::RenameCurrent
            | Phase::ListAgain
            | Phase::ListAfterSweep
            | Phase::RemoveOldClaims => self.take_over(bounds, index, &mut owner),
            Phase::Superseded => Phase::Done,
            _ => self.read_or_write(bounds, index, &mut owner),
        };
        self.owners[index] = owner;
    }

    fn make_temp(&mut self, index: usize, owner: &mut Owner, content: u8) {
        let temp = index * SERIALS + owner.serials;
        owner.serials += 1;
        self.temps |= 1 << temp;
        self.content[temp] = content;
    }

    fn take_over(&mut self, bounds: &Bounds, index: usize, owner: &mut Owner) -> Phase {
        match owner.at {
            Phase::Temp => {
                self.make_temp(index, owner, 0);
                Phase::List
            }
            at @ (Phase::List | Phase::ListAgain) => {
                let own = self.temp(index);
                let lower = (1_u32 << ((index + 1) * SERIALS)) - 1;
                owner.temps_seen = self.temps & lower & !(1 << own);
                owner.claims_seen = self.claims & ((1 << index) - 1);
                let higher = self.claims >> (index + 1) != 0;
                if higher && at == Phase::List {
                    Phase::AbandonTakeover
                } else {
                    after_sweep(owner, at == Phase::ListAgain)
                }
            }
            Phase::Sweep { again } => {
                self.remove_temp(owner.temps_seen.trailing_zeros() as usize);
                owner.temps_seen &= owner.temps_seen - 1;
                match after_sweep(owner, again) {
                    Phase::Sweep { again } => Phase::Sweep { again },
                    _ if again => Phase::ListAfterSweep,
                    then => then,
                }
            }
            Phase::ListAfterSweep => {
                owner.claims_seen = self.claims & ((1 << index) - 1);
                after_claims(owner)
            }
            Phase::AbandonTakeover => {
                self.remove_temp(self.temp(index));
                Phase::Done
            }
            Phase::RenameCurrent => match self.rename(self.temp(index), false) {
                false => Phase::Superseded,
                true if bounds.second_sweep => Phase::ListAgain,
                true => after_claims(owner),
            },
            Phase::RemoveOldClaims => {
                let first = owner.claims_seen & owner.claims_seen.wrapping_neg();
                self.claims &= !first;
                owner.claims_seen &= !first;
                after_claims(owner)
            }
            // `Phase::Claim`.
            _ => {
                self.claims |= 1 << index;
                Phase::Temp
            }
        }
    }

    fn read_or_write(&mut self, bounds: &Bounds, index: usize, owner: &mut Owner) -> Phase {
        let next_write = |owner: &Owner| match owner.writes_left {
            0 => Phase::Done,
            _ if bounds.guarded => Phase::GuardedWrite,
            _ => Phase::WriteTemp,
        };
        let write = || bit(index, bounds.writes - owner.writes_left);
        match owner.at {
            Phase::Open => {
                owner.known = self.target;
                if bounds.guarded {
                    Phase::GuardedMark
                } else {
                    next_write(owner)
                }
            }
            Phase::GuardedMark | Phase::GuardedWrite if self.current != Some(index) => {
                Phase::CheckAgain
            }
            Phase::GuardedMark => next_write(owner),
            Phase::GuardedWrite => {
                self.acknowledged |= write();
                owner.known |= write();
                (self.target, owner.writes_left) = (owner.known, owner.writes_left - 1);
                next_write(owner)
            }
            Phase::WriteTemp => {
                owner.known |= write();
                self.make_temp(index, owner, owner.known);
                Phase::Check
            }
            Phase::Recycle if self.temps & (1 << self.temp(index)) != 0 => {
                owner.known |= bit(index, bounds.writes - owner.writes_left);
                self.content[self.temp(index)] = owner.known;
                Phase::RenameTarget
            }
            Phase::Recycle => Phase::DropSpare,
            Phase::DropSpare => Phase::WriteTemp,
            Phase::Check if self.current == Some(index) => Phase::RenameTarget,
            Phase::Check => Phase::DiscardFenced,
            Phase::DiscardFenced => {
                self.remove_temp(self.temp(index));
                Phase::Done
            }
            Phase::RenameTarget if self.rename(self.temp(index), true) => {
                self.acknowledged |= write();
                owner.writes_left -= 1;
                if !bounds.reuses {
                    return next_write(owner);
                }
                // The temp file's name now holds the replaced content, which is never read.
                self.temps |= 1 << self.temp(index);
                match next_write(owner) {
                    Phase::Done => Phase::Done,
                    _ => Phase::Recycle,
                }
            }
            Phase::RenameTarget => Phase::CheckAgain,
            Phase::CheckAgain if self.current == Some(index) => Phase::Undo { taking: false },
            Phase::Undo { taking } => {
                self.remove_temp(self.temp(index));
                owner.writes_left -= u8::from(!taking);
                if taking { Phase::Claim } else { Phase::Open }
            }
            // The area has another owner.
            Phase::CheckAgain if bounds.reuses => Phase::DiscardFenced,
            _ => Phase::Done,
        }
    }
}

fn after_sweep(owner: &Owner, again: bool) -> Phase {
    match (owner.temps_seen, again) {
        (0, true) => after_claims(owner),
        (0, false) => Phase::RenameCurrent,
        _ => Phase::Sweep { again },
    }
}

fn after_claims(owner: &Owner) -> Phase {
    if owner.claims_seen == 0 {
        Phase::Open
    } else {
        Phase::RemoveOldClaims
    }
}

pub(super) fn temp_name(temp: usize) -> String {
    let owner = temp / SERIALS;
    let nonce = ((owner as u64) << 32) + (temp % SERIALS) as u64;
    format!("t-1.{}-{nonce:016x}", owner + 1)
}

/// Statistics of a search.
#[derive(Debug, Default)]
pub(super) struct SearchStats {
    pub(super) states: usize,
    /// The most writes that were acknowledged in one schedule.
    pub(super) most_acknowledged: u32,
}

/// Searches every schedule. Fails with the first state in which an acknowledged write is lost.
pub(super) fn search(bounds: &Bounds) -> Result<SearchStats, Box<Model>> {
    let first = Model::new(bounds);
    let mut visited = HashSet::from([first]);
    let mut open = vec![first];
    let mut searched = SearchStats::default();
    while let Some(model) = open.pop() {
        let acknowledged = model.acknowledged.count_ones();
        searched.most_acknowledged = searched.most_acknowledged.max(acknowledged);
        for choice in model.choices() {
            let mut next = model;
            next.apply(bounds, choice);
            if !next.nothing_is_lost() {
                return Err(Box::new(next));
            }
            if visited.insert(next) {
                open.push(next);
            }
        }
    }
    searched.states = visited.len();
    Ok(searched)
}
