//! An exhaustive search of a pure model of removing a target whose name may be reused. It covers
//! every interleaving of owners that take over, find a deleted target, remove it and rewrite it,
//! with unlinks and renames that a file server executes late. No acknowledged write is lost, and
//! every new owner reads it. Omitting any part of the removal rule loses a write.

use std::collections::HashSet;

/// Maximum number of owners.
const OWNERS: usize = 3;
/// Maximum number of temp files per owner.
const SERIALS: usize = 16;
/// Number of alternative names for the target.
const NAMES: usize = 6;

/// The parameters of a search.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    owners: usize,
    /// How many times an owner deletes its write and starts again.
    deletes: u8,
    /// How many steps may return an error and be executed later, or never.
    late: u8,
    rule: Rule,
}

/// The parts of the removal rule, each of which can be disabled.
#[derive(Debug, Clone, Copy)]
struct Rule {
    /// An intent is written before any unlink.
    writes_intent: bool,
    /// A new owner lists the area again if its second sweep removed a temp file.
    lists_after_sweep: bool,
    /// A condemnation is recorded on the volume, so that it is permanent.
    records: bool,
}

const FULL_RULE: Rule = Rule {
    writes_intent: true,
    lists_after_sweep: true,
    records: true,
};

#[derive(Debug, Clone, Copy)]
enum Choice {
    /// An owner does its next step.
    Go(usize),
    /// An owner's step returns an error, but stays queued on the file server.
    Late(usize),
    /// The file server executes the oldest queued step.
    Execute,
}

/// The purpose of a temp file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Intent,
    Record,
    Write,
    Delete,
}

/// The steps of writing one owned file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Temp,
    Check,
    DiscardFenced,
    Rename,
    CheckAgain,
    Undo,
}

/// An owner's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Claim,
    Temp,
    List,
    Sweep { again: bool },
    AbandonTakeover,
    RenameCurrent,
    ListAgain,
    ListAfterSweep,
    Open,
    Put(Kind, Step),
    Unlink,
    DropIntent,
    Done,
}

/// An operation that is queued on the file server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Late {
    Rename(usize, Kind, usize),
    Unlink(usize),
    DropIntent(usize, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Owner {
    at: Phase,
    serials: usize,
    temps_seen: u64,
    /// Names that it knows to be condemned, and those that it has yet to condemn.
    condemned: u8,
    to_condemn: u8,
    /// The name that it uses, and what it knows of the target.
    name: usize,
    known: u8,
    deletes_left: u8,
    writes: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Model {
    owners: [Owner; OWNERS],
    claims: u8,
    current: Option<usize>,
    temps: u64,
    content: [u8; OWNERS * SERIALS],
    intents: [u8; OWNERS],
    records: u8,
    targets: [Option<u8>; NAMES],
    acknowledged: u8,
    waiting: [Option<Late>; 2],
    late_left: u8,
    /// Whether the current owner's read missed an acknowledged write.
    misread: bool,
}

fn lowest(mask: u8) -> usize {
    mask.trailing_zeros() as usize
}

impl Model {
    fn new(bounds: &Bounds) -> Self {
        let owner = |index| Owner {
            at: if index < bounds.owners {
                Phase::Claim
            } else {
                Phase::Done
            },
            serials: 0,
            temps_seen: 0,
            condemned: 0,
            to_condemn: 0,
            name: 0,
            known: 0,
            deletes_left: bounds.deletes,
            writes: 0,
        };
        Self {
            owners: std::array::from_fn(owner),
            claims: 0,
            current: None,
            temps: 0,
            content: [0; OWNERS * SERIALS],
            intents: [0; OWNERS],
            records: 0,
            // The target starts as the tombstone of a deleted group.
            targets: [Some(0), None, None, None, None, None],
            acknowledged: 0,
            waiting: [None; 2],
            late_left: bounds.late,
            misread: false,
        }
    }

    fn nothing_is_lost(&self) -> bool {
        let targets = self.targets.iter().flatten();
        let there = targets.fold(0, |all, content| all | content);
        self.acknowledged & !there == 0 && !self.misread
    }

    fn choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for (index, owner) in self.owners.iter().enumerate() {
            if owner.at == Phase::Done {
                continue;
            }
            choices.push(Choice::Go(index));
            let may_be_late = matches!(
                owner.at,
                Phase::Put(_, Step::Rename) | Phase::Unlink | Phase::DropIntent
            );
            if may_be_late && self.late_left > 0 {
                choices.push(Choice::Late(index));
            }
        }
        if self.waiting[0].is_some() {
            choices.push(Choice::Execute);
        }
        choices
    }

    fn apply(&mut self, bounds: &Bounds, choice: Choice) {
        match choice {
            Choice::Go(index) => {
                let mut owner = self.owners[index];
                owner.at = self.go(bounds, index, &mut owner);
                self.owners[index] = owner;
            }
            Choice::Late(index) => self.late(bounds, index),
            Choice::Execute => {
                if let [Some(late), second] = self.waiting {
                    self.waiting = [second, None];
                    match late {
                        Late::Rename(temp, kind, name) => {
                            self.rename(temp, kind, name);
                        }
                        Late::Unlink(name) => self.targets[name] = None,
                        Late::DropIntent(index, name) => self.intents[index] &= !(1 << name),
                    }
                }
            }
        }
    }

    fn late(&mut self, bounds: &Bounds, index: usize) {
        let mut owner = self.owners[index];
        let (late, at) = match owner.at {
            Phase::Put(kind, _) => {
                let late = Late::Rename(temp_of(index, &owner), kind, put_name(&owner, kind));
                (late, Phase::Put(kind, Step::Undo))
            }
            Phase::Unlink => (Late::Unlink(owner.name), mark_uncertain(bounds, &mut owner)),
            _ => {
                let late = Late::DropIntent(index, owner.name);
                (late, mark_uncertain(bounds, &mut owner))
            }
        };
        self.waiting[usize::from(self.waiting[0].is_some())] = Some(late);
        self.late_left -= 1;
        owner.at = at;
        self.owners[index] = owner;
    }

    fn make_temp(&mut self, index: usize, owner: &mut Owner, content: u8) {
        owner.serials += 1;
        let temp = temp_of(index, owner);
        self.temps |= 1 << temp;
        self.content[temp] = content;
    }

    /// Removes the temp file, and returns whether it existed.
    fn take_temp(&mut self, temp: usize) -> bool {
        let there = self.temps & (1 << temp) != 0;
        self.temps &= !(1 << temp);
        there
    }

    fn rename(&mut self, temp: usize, kind: Kind, name: usize) -> bool {
        let content = self.content[temp];
        if !self.take_temp(temp) {
            return false;
        }
        match kind {
            Kind::Intent => self.intents[temp / SERIALS] |= 1 << name,
            Kind::Record => self.records |= 1 << name,
            Kind::Write | Kind::Delete => self.targets[name] = Some(content),
        }
        true
    }

    fn go(&mut self, bounds: &Bounds, index: usize, owner: &mut Owner) -> Phase {
        match owner.at {
            Phase::Claim => {
                self.claims |= 1 << index;
                Phase::Temp
            }
            Phase::Temp => {
                self.make_temp(index, owner, 0);
                Phase::List
            }
            Phase::List | Phase::ListAgain => {
                let lower = (1_u64 << ((index + 1) * SERIALS)) - 1;
                let own = 1 << temp_of(index, owner);
                owner.temps_seen = self.temps & lower & !own;
                if owner.at == Phase::ListAgain {
                    self.load_condemned(bounds, owner);
                    return Self::after_sweep(bounds, owner, true, false);
                }
                if self.claims >> (index + 1) != 0 {
                    return Phase::AbandonTakeover;
                }
                Self::after_sweep(bounds, owner, false, false)
            }
            Phase::Sweep { again } => {
                self.take_temp(owner.temps_seen.trailing_zeros() as usize);
                owner.temps_seen &= owner.temps_seen - 1;
                Self::after_sweep(bounds, owner, again, true)
            }
            Phase::AbandonTakeover => {
                self.take_temp(temp_of(index, owner));
                Phase::Done
            }
            Phase::RenameCurrent => {
                if !self.take_temp(temp_of(index, owner)) {
                    return Phase::Done;
                }
                self.current = Some(index);
                Phase::ListAgain
            }
            Phase::ListAfterSweep => {
                self.load_condemned(bounds, owner);
                begin(owner)
            }
            Phase::Open => {
                owner.known = self.targets[owner.name].unwrap_or(0);
                // A fenced owner may read stale content, because it cannot write.
                let is_current = self.current == Some(index);
                self.misread |= is_current && self.acknowledged & !owner.known != 0;
                match self.targets[owner.name] {
                    Some(0) => removal(bounds),
                    _ => Phase::Put(Kind::Write, Step::Temp),
                }
            }
            Phase::Put(kind, step) => self.put(bounds, index, owner, kind, step),
            Phase::Unlink => {
                self.targets[owner.name] = None;
                if bounds.rule.writes_intent {
                    Phase::DropIntent
                } else {
                    Phase::Put(Kind::Write, Step::Temp)
                }
            }
            Phase::DropIntent => {
                self.intents[index] &= !(1 << owner.name);
                Phase::Put(Kind::Write, Step::Temp)
            }
            Phase::Done => Phase::Done,
        }
    }

    /// Loads the condemnation records and intents from a listing.
    fn load_condemned(&self, bounds: &Bounds, owner: &mut Owner) {
        owner.condemned = self.records;
        let announced = self.intents.iter().fold(0, |all, names| all | names);
        owner.to_condemn = announced & !self.records;
        if !bounds.rule.records {
            owner.condemned |= owner.to_condemn;
            owner.to_condemn = 0;
        }
    }

    fn after_sweep(bounds: &Bounds, owner: &mut Owner, again: bool, removed_any: bool) -> Phase {
        match (owner.temps_seen, again) {
            (0, false) => Phase::RenameCurrent,
            (0, true) if removed_any && bounds.rule.lists_after_sweep => Phase::ListAfterSweep,
            (0, true) => begin(owner),
            _ => Phase::Sweep { again },
        }
    }

    fn put(
        &mut self,
        bounds: &Bounds,
        index: usize,
        owner: &mut Owner,
        kind: Kind,
        step: Step,
    ) -> Phase {
        let is_current = self.current == Some(index);
        match step {
            Step::Temp => {
                if kind == Kind::Delete {
                    // Once the deletion begins, earlier writes may disappear.
                    self.acknowledged = 0;
                }
                let content = match kind {
                    Kind::Write => owner.known | next_write_bit(index, owner),
                    _ => 0,
                };
                self.make_temp(index, owner, content);
                Phase::Put(kind, Step::Check)
            }
            Step::Check if is_current => Phase::Put(kind, Step::Rename),
            Step::Check => Phase::Put(kind, Step::DiscardFenced),
            Step::DiscardFenced => {
                self.take_temp(temp_of(index, owner));
                Phase::Done
            }
            Step::Rename => {
                let name = put_name(owner, kind);
                if self.rename(temp_of(index, owner), kind, name) {
                    self.after_rename(bounds, index, owner, kind)
                } else {
                    Phase::Put(kind, Step::CheckAgain)
                }
            }
            Step::CheckAgain if is_current => Phase::Put(kind, Step::Undo),
            Step::CheckAgain => Phase::Done,
            Step::Undo => {
                let certainly_not = self.take_temp(temp_of(index, owner));
                match kind {
                    Kind::Record => Phase::Put(kind, Step::Temp),
                    Kind::Intent if certainly_not => Phase::Put(Kind::Write, Step::Temp),
                    Kind::Intent => mark_uncertain(bounds, owner),
                    Kind::Write | Kind::Delete => Phase::Open,
                }
            }
        }
    }

    /// The next step after a temp file was renamed successfully.
    fn after_rename(
        &mut self,
        bounds: &Bounds,
        index: usize,
        owner: &mut Owner,
        kind: Kind,
    ) -> Phase {
        match kind {
            Kind::Intent => Phase::Unlink,
            Kind::Record => {
                let name = put_name(owner, kind);
                owner.to_condemn &= !(1 << name);
                owner.condemned |= 1 << name;
                begin(owner)
            }
            Kind::Write => {
                self.acknowledged |= next_write_bit(index, owner);
                owner.known |= next_write_bit(index, owner);
                owner.writes += 1;
                if owner.deletes_left == 0 {
                    return Phase::Done;
                }
                owner.deletes_left -= 1;
                Phase::Put(Kind::Delete, Step::Temp)
            }
            Kind::Delete => {
                owner.known = 0;
                removal(bounds)
            }
        }
    }
}

fn temp_of(index: usize, owner: &Owner) -> usize {
    index * SERIALS + owner.serials - 1
}

/// The bit of an owner's next write.
fn next_write_bit(index: usize, owner: &Owner) -> u8 {
    1 << (2 * index + usize::from(owner.writes))
}

/// The target name that a temp file of this kind refers to.
fn put_name(owner: &Owner, kind: Kind) -> usize {
    match kind {
        Kind::Record => lowest(owner.to_condemn),
        _ => owner.name,
    }
}

fn removal(bounds: &Bounds) -> Phase {
    if bounds.rule.writes_intent {
        Phase::Put(Kind::Intent, Step::Temp)
    } else {
        Phase::Unlink
    }
}

/// A removal has an unknown outcome, so its name is condemned before another is used.
fn mark_uncertain(bounds: &Bounds, owner: &mut Owner) -> Phase {
    if bounds.rule.records {
        owner.to_condemn |= 1 << owner.name;
    } else {
        owner.condemned |= 1 << owner.name;
    }
    begin(owner)
}

/// Records pending condemnations, and then opens the first name that is not condemned.
fn begin(owner: &mut Owner) -> Phase {
    if owner.to_condemn != 0 {
        return Phase::Put(Kind::Record, Step::Temp);
    }
    owner.name = lowest(!owner.condemned);
    Phase::Open
}

/// Searches every schedule. Returns the number of states, or the first that loses a write.
fn search(bounds: &Bounds) -> Result<usize, Box<Model>> {
    let first = Model::new(bounds);
    let mut visited = HashSet::from([first]);
    let mut open = vec![first];
    while let Some(model) = open.pop() {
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
    Ok(visited.len())
}

fn bounds(owners: usize, deletes: u8, late: u8) -> Bounds {
    Bounds {
        owners,
        deletes,
        late,
        rule: FULL_RULE,
    }
}

fn loses_nothing(bounds: Bounds) {
    let states = search(&bounds).unwrap_or_else(|lost| panic!("{bounds:?} lost: {lost:?}"));
    println!("{bounds:?}: {states} states");
    assert!(states > 1000, "{states}");
}

#[test]
fn removals_lose_nothing() {
    loses_nothing(bounds(2, 1, 0));
    loses_nothing(bounds(3, 0, 0));
}

#[test]
fn delayed_removals_lose_nothing() {
    loses_nothing(bounds(2, 0, 2));
    loses_nothing(bounds(2, 1, 1));
}

#[test]
fn every_part_of_the_rule_is_needed() {
    let without = [
        Rule {
            writes_intent: false,
            ..FULL_RULE
        },
        Rule {
            lists_after_sweep: false,
            ..FULL_RULE
        },
        Rule {
            records: false,
            ..FULL_RULE
        },
    ];
    for rule in without {
        let found = [bounds(2, 0, 1), bounds(3, 0, 1)].iter().any(|bounds| {
            let bounds = Bounds { rule, ..*bounds };
            search(&bounds).is_err()
        });
        assert!(found, "{rule:?} is enough");
    }
}
