//! The plan that a seed expands to: topology, fault rates, and the sequence of failures.

use gateway::partition::{CompactionRules, RetentionRules};

use super::disk::DiskRates;
use super::net::NetRates;
use super::scenario::{MOVE_SEEDS, OUTAGE_SEEDS, SHARE_SEEDS, TRIO_SEEDS};
use super::script::{Move, Script};
use super::server::Cut;

/// Where records are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The in-memory log store.
    Memory,
    /// The journal on the in-memory volume.
    Journal,
    /// A store on a simulated server.
    Server,
}

/// One action of the director on a single broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Lets this many milliseconds pass.
    Work(u64),
    /// Kills the broker before or after a step, and restarts it.
    Kill {
        /// Steps from now.
        steps: u64,
        /// Kill after the step instead of before it.
        after_step: bool,
    },
    /// Kill at a step, and cut the power before the next start.
    PowerCut {
        /// Steps from now.
        steps: u64,
        /// Kill after the step instead of before it.
        after_step: bool,
    },
    /// A second instance takes over while the first is paused.
    TakeOver {
        /// Steps until the first is paused.
        steps: u64,
        /// The second instance starts before the first is paused.
        overlaps: bool,
        /// How long the first stays paused once the second is up, ms.
        hold_ms: u64,
        /// How long the first keeps running after it resumes, ms.
        linger_ms: u64,
    },
    /// A clean shutdown, optionally interrupted by a kill and followed by a power cut.
    Stop {
        /// Steps until the kill; 0 for no kill.
        steps: u64,
        /// Whether a power cut follows.
        cut: bool,
    },
}

/// One action of the director on two brokers, numbered 0 and 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PairAction {
    /// Lets this many milliseconds pass.
    Work(u64),
    /// Reassigns some areas to the other broker, which then restarts to take them over.
    Move {
        /// From the new assignment to the restart, ms.
        after_ms: u64,
        /// Each broker that gains an area is killed at this step.
        steps: u64,
    },
    /// A broker is killed at a step, and starts again.
    Kill {
        broker: usize,
        /// Steps from now.
        steps: u64,
        /// Kill after the step instead of before it.
        after_step: bool,
        /// Whether areas are reassigned while the broker is down.
        moving: bool,
    },
    /// A broker is killed at a step, then the other; the power is cut.
    PowerCut {
        broker: usize,
        /// Steps from now.
        steps: u64,
    },
    /// A broker is paused at a step, and all its areas move to the other.
    Pause {
        broker: usize,
        /// Steps until it is paused.
        steps: u64,
        /// How long it stays paused once the other has taken over, ms.
        hold_ms: u64,
        /// How long it runs after resuming, before the next action, ms.
        linger_ms: u64,
    },
}

/// The parameters of a run.
#[derive(Debug, Clone)]
#[allow(clippy::struct_excessive_bools, reason = "each is drawn by itself")]
pub(crate) struct Plan {
    pub(crate) mode: Mode,
    /// `flush.policy=os`.
    pub(crate) os_flush: bool,
    pub(crate) shards: u32,
    /// Bytes of a journal file.
    pub(crate) segment_bytes: u64,
    /// The partition count of each topic that is never deleted.
    pub(crate) topics: Vec<u32>,
    pub(crate) auto_partitions: u32,
    pub(crate) producers: u32,
    /// Batches of each producer.
    pub(crate) batches: u32,
    /// Longest pause of a producer between two batches, ms.
    pub(crate) think_ms: u64,
    pub(crate) readers: u32,
    /// Clients that continuously create and delete topics.
    pub(crate) churn: u32,
    /// Clients that continuously request producer IDs.
    pub(crate) id_clients: u32,
    pub(crate) net: NetRates,
    pub(crate) disk: DiskRates,
    /// Listings and failed look-ups may be out of date.
    pub(crate) stale: bool,
    /// The volume is in a database, unless it is `stale`.
    pub(crate) database: bool,
    /// The percentage of startups that are killed.
    pub(crate) kill_starts: u64,
    /// The power is cut before the last start.
    pub(crate) last_cut: bool,
    pub(crate) actions: Vec<Action>,
    /// Groups without members whose offsets are committed all the time.
    pub(crate) committers: u32,
    /// Members of one group.
    pub(crate) members: u32,
    /// Members of a group with the consumer protocol.
    pub(crate) consumers: u32,
    /// They use the streams protocol instead.
    pub(crate) uses_streams: bool,
    /// Members of the share group.
    pub(crate) share_members: u32,
    /// The share group has a dead-letter topic.
    pub(crate) dead_letters: bool,
    /// Transactional ids.
    pub(crate) txn_ids: u32,
    /// Concurrent clients per transactional ID.
    pub(crate) txn_clients: u32,
    /// Transactions of each client.
    pub(crate) txns: u32,
    /// Partitions of their topic.
    pub(crate) txn_partitions: u32,
    /// `transaction.timeout.ms`.
    pub(crate) txn_timeout_ms: i32,
    /// Transactional IDs start with nearly exhausted producer epochs.
    pub(crate) late_epochs: bool,
    /// Topic retention; `None` keeps everything.
    pub(crate) retention: Option<RetentionRules>,
    /// `log.retention.check.interval.ms`.
    pub(crate) retain_ms: u64,
    /// Compaction of every topic except the transaction topic; `None` disables it.
    pub(crate) compaction: Option<CompactionRules>,
    /// `log.cleaner.backoff.ms`.
    pub(crate) clean_ms: u64,
    /// The actions for two brokers; empty otherwise.
    pub(crate) pair: Vec<PairAction>,
    /// `transaction.poll.interval.ms` of two brokers.
    pub(crate) poll_ms: u64,
    /// What happens to three brokers.
    pub(crate) trio: Option<Script>,
}

/// What a seed is mostly about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Theme {
    Kills,
    PowerCuts,
    Takeovers,
    Disk,
    OsFlush,
    Topics,
    Mixed,
    Pair,
}

const THEMES: [(Theme, Mode); 12] = [
    (Theme::Kills, Mode::Memory),
    (Theme::Kills, Mode::Journal),
    (Theme::PowerCuts, Mode::Journal),
    (Theme::Takeovers, Mode::Journal),
    (Theme::Disk, Mode::Journal),
    (Theme::Topics, Mode::Memory),
    (Theme::OsFlush, Mode::Journal),
    (Theme::Mixed, Mode::Journal),
    (Theme::Topics, Mode::Journal),
    (Theme::Mixed, Mode::Memory),
    (Theme::Pair, Mode::Memory),
    (Theme::Pair, Mode::Journal),
];

impl Plan {
    /// The plan of a seed.
    pub(crate) fn for_seed(seed: u64) -> Self {
        if TRIO_SEEDS.contains(&seed) {
            return Self::for_trio(seed);
        }
        if OUTAGE_SEEDS.contains(&seed) {
            return Self::for_outage(seed);
        }
        if MOVE_SEEDS.contains(&seed) {
            return Self::for_moves(seed);
        }
        if SHARE_SEEDS.contains(&seed) {
            return Self::for_shares(seed);
        }
        let index = usize::try_from(seed % THEMES.len() as u64).unwrap_or(0);
        Self::for_theme(seed, THEMES[index])
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.pair.is_empty() || self.trio.is_some()
    }

    /// Three brokers. The clients that use one connection get topics of one partition.
    pub(super) fn for_trio(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x7210);
        let plan = Self::for_theme(seed, (Theme::Mixed, Mode::Journal));
        Self {
            shards: 3,
            topics: vec![1; plan.topics.len()],
            batches: 200,
            think_ms: 60,
            id_clients: 0,
            late_epochs: false,
            retention: None,
            txn_ids: 3,
            txns: 40,
            txn_partitions: 3,
            poll_ms: [100, 500][rng.usize(0..2)],
            trio: Some(Script {
                has_racks: seed % 2 == 1,
                ..Script::random(&mut rng)
            }),
            ..plan
        }
    }

    /// Three brokers under a slow load. Only the routes to the store give a reason to move work.
    pub(super) fn for_outage(seed: u64) -> Self {
        let number = usize::try_from(seed % 1_000_000).unwrap_or(0);
        let cuts = [
            Cut::RequestsLost,
            Cut::ResponsesLost,
            Cut::Rejected,
            Cut::WritesRejected,
        ];
        let moves = vec![
            Move::Work(3_000),
            Move::CutStore(1 + number % 3, cuts[number % 4]),
        ];
        Self {
            mode: Mode::Server,
            // A slow network keeps polling clients from dominating a long run.
            net: NetRates {
                lose_request: 5,
                lose_response: 10,
                delay_us: 100_000,
            },
            disk: DiskRates {
                latency_us: 100,
                ..DiskRates::default()
            },
            stale: false,
            kill_starts: 0,
            // A power cut here tears writes within a sector, which commit counts do not survive.
            last_cut: false,
            producers: 1,
            batches: 120,
            txn_clients: 1,
            txns: 25,
            think_ms: 1_000,
            readers: 0,
            churn: 0,
            committers: 0,
            members: 0,
            consumers: 0,
            txn_timeout_ms: 5_000,
            poll_ms: 500,
            clean_ms: 5_000,
            trio: Some(Script {
                moves,
                ..Script::default()
            }),
            ..Self::for_trio(seed)
        }
    }

    /// A share group in place of the other groups and readers.
    pub(super) fn for_shares(seed: u64) -> Self {
        let mut plan = match seed % 5 {
            0 => Self::for_theme(seed, (Theme::PowerCuts, Mode::Journal)),
            1 => Self::for_theme(seed, (Theme::Takeovers, Mode::Journal)),
            2 => Self::for_theme(seed, (Theme::Disk, Mode::Journal)),
            3 => Self::for_theme(seed, (Theme::Mixed, Mode::Journal)),
            _ => Self::for_trio(seed),
        };
        for action in &mut plan.actions {
            if let Action::Work(ms) | Action::TakeOver { hold_ms: ms, .. } = action {
                *ms += 400;
            }
        }
        // Retention and compaction would hide most skipped records.
        if !seed.is_multiple_of(3) {
            (plan.retention, plan.compaction) = (None, None);
        }
        Self {
            share_members: 6,
            dead_letters: seed % 4 != 3,
            producers: 1,
            batches: 200,
            // Records must keep arriving until the last failure.
            think_ms: if plan.has_peers() { 250 } else { 80 },
            txn_ids: plan.txn_ids.clamp(1, 2),
            txn_clients: 1,
            txns: plan.txns.min(20),
            readers: 0,
            id_clients: 0,
            churn: 0,
            committers: 0,
            members: 0,
            consumers: 0,
            ..plan
        }
    }

    fn for_theme(seed: u64, (theme, mode): (Theme, Mode)) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed_0fa9_1a40);
        let is = |one: Theme| theme == one;
        let at_times = is(Theme::Mixed) || is(Theme::Pair);
        let has_disk_faults = is(Theme::Disk) || (at_times && rng.bool());
        let acts = actions(theme, &mut rng);
        let plan = Self {
            mode,
            os_flush: is(Theme::OsFlush),
            shards: rng.u32(1..=2),
            segment_bytes: if is(Theme::OsFlush) {
                1 << 24
            } else {
                [2_048, 8_192, 65_536, 1 << 20][rng.usize(0..4)]
            },
            topics: (0..rng.usize(1..=2)).map(|_| rng.u32(1..=3)).collect(),
            auto_partitions: rng.u32(1..=3),
            producers: rng.u32(1..=4),
            batches: rng.u32(20..=80),
            think_ms: [0, 2, 10, 40][rng.usize(0..4)],
            readers: rng.u32(1..=3),
            churn: match theme {
                Theme::Topics => rng.u32(1..=3),
                Theme::Mixed | Theme::Takeovers => rng.u32(0..=1),
                _ => 0,
            },
            id_clients: match theme {
                Theme::Topics => rng.u32(1..=3),
                Theme::Mixed => rng.u32(0..=1),
                _ => 0,
            },
            net: NetRates {
                lose_request: [0, 5, 20][rng.usize(0..3)],
                lose_response: [0, 10, 40][rng.usize(0..3)],
                delay_us: [200, 2_000, 10_000][rng.usize(0..3)],
            },
            disk: DiskRates {
                slow_sync: [0, 2, 10][rng.usize(0..3)],
                fail_sync: if has_disk_faults { rng.u64(5..=60) } else { 0 },
                fail_write: if has_disk_faults { rng.u64(0..=30) } else { 0 },
                fail_other: if has_disk_faults { rng.u64(0..=20) } else { 0 },
                late: if has_disk_faults { rng.u64(0..=30) } else { 0 },
                latency_us: [20, 200, 1_000][rng.usize(0..3)],
            },
            stale: rng.u8(0..3) == 0,
            database: seed % 7 >= 5,
            kill_starts: [0, 20, 50][rng.usize(0..3)],
            last_cut: !is(Theme::OsFlush) && rng.u8(0..4) > 0,
            actions: acts,
            committers: rng.u32(0..=2),
            members: [0, 0, 2, 3, 5][rng.usize(0..5)],
            consumers: if seed % 3 == 1 { 3 } else { 0 },
            uses_streams: seed % 6 == 4,
            share_members: 0,
            dead_letters: false,
            // A power cut without fsync may lose only part of a transaction.
            txn_ids: match theme {
                Theme::OsFlush => 0,
                Theme::Takeovers => 3,
                _ => rng.u32(0..=3),
            },
            txn_clients: rng.u32(1..=2),
            txns: rng.u32(3..=20) * if is(Theme::Takeovers) { 3 } else { 1 },
            txn_partitions: rng.u32(1..=3),
            txn_timeout_ms: [200, 1_000, 5_000][rng.usize(0..3)],
            // One in four seeds of every theme.
            late_epochs: (seed / THEMES.len() as u64) % 4 == 1 && !is(Theme::OsFlush),
            retention: (!is(Theme::OsFlush) && rng.u8(0..3) == 0).then(|| retention(&mut rng)),
            retain_ms: [20, 100, 500][rng.usize(0..3)],
            compaction: None,
            clean_ms: 0,
            pair: Vec::new(),
            poll_ms: 0,
            trio: None,
        };
        if is(Theme::Pair) {
            return plan.into_pair(&mut rng);
        }
        // A separate generator, so that compaction does not change the rest of a seed's plan.
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x0c1e_a2ed);
        let compacted = !is(Theme::OsFlush) && rng.bool();
        Self {
            compaction: compacted.then(|| compaction(&mut rng)),
            clean_ms: [20, 100, 500][rng.usize(0..3)],
            ..plan
        }
    }

    /// The same with two brokers, transactions and groups. Every partition has a shard of its own,
    /// so that each can move alone.
    fn into_pair(self, rng: &mut fastrand::Rng) -> Self {
        let partitions = rng.u32(2..=3);
        Self {
            shards: partitions,
            topics: Vec::new(),
            producers: 0,
            readers: 0,
            churn: 0,
            id_clients: 0,
            retention: None,
            txn_ids: rng.u32(2..=3),
            txns: rng.u32(8..=20),
            txn_partitions: partitions,
            pair: (0..rng.usize(4..=8)).map(|_| pair_action(rng)).collect(),
            poll_ms: [100, 500, 2_000][rng.usize(0..3)],
            ..self
        }
    }
}

pub(super) fn retention(rng: &mut fastrand::Rng) -> RetentionRules {
    RetentionRules {
        retention_ms: [-1, 100, 1_000][rng.usize(0..3)],
        retention_bytes: [500, 2_000, 8_000][rng.usize(0..3)],
        // The largest batch fits.
        segment_bytes: [1_500, 3_000][rng.usize(0..2)],
        segment_ms: 1_000_000,
    }
}

fn compaction(rng: &mut fastrand::Rng) -> CompactionRules {
    CompactionRules {
        min_dirty_ratio: [0, 300_000][rng.usize(0..2)],
        min_lag_ms: [0, 0, 50][rng.usize(0..3)],
        // Forces recent records to be rolled and compacted.
        max_lag_ms: [50, 300][rng.usize(0..2)],
        delete_retention_ms: 0,
    }
}

fn pair_action(rng: &mut fastrand::Rng) -> PairAction {
    let within = [8, 60, 300][rng.usize(0..3)];
    let (broker, steps) = (rng.usize(0..2), rng.u64(1..=within));
    match rng.u8(0..10) {
        0 | 1 => PairAction::Work(rng.u64(0..=2_000)),
        2..=4 => PairAction::Move {
            after_ms: rng.u64(0..=1_500),
            steps,
        },
        5 | 6 => PairAction::Kill {
            broker,
            steps,
            after_step: rng.bool(),
            moving: rng.bool(),
        },
        7 => PairAction::PowerCut { broker, steps },
        _ => PairAction::Pause {
            broker,
            steps,
            hold_ms: rng.u64(0..=1_000),
            linger_ms: rng.u64(50..=2_000),
        },
    }
}

fn actions(theme: Theme, rng: &mut fastrand::Rng) -> Vec<Action> {
    let mut actions = Vec::new();
    for _ in 0..rng.usize(2..=5) {
        actions.push(Action::Work(rng.u64(0..=400)));
        let kind = match theme {
            Theme::Kills => 0,
            Theme::PowerCuts => [0, 1, 1][rng.usize(0..3)],
            Theme::Takeovers => 2,
            Theme::Disk => [0, 1, 4][rng.usize(0..3)],
            Theme::OsFlush => [0, 5, 5][rng.usize(0..3)],
            Theme::Topics => [0, 1, 2, 2, 2][rng.usize(0..5)],
            Theme::Mixed => rng.u8(0..4),
            Theme::Pair => 4,
        };
        actions.push(action(kind, rng));
    }
    actions
}

fn action(kind: u8, rng: &mut fastrand::Rng) -> Action {
    let within = [8, 60, 300][rng.usize(0..3)];
    let steps = rng.u64(1..=within);
    let after_step = rng.bool();
    match kind {
        0 => Action::Kill { steps, after_step },
        1 => Action::PowerCut { steps, after_step },
        2 => Action::TakeOver {
            steps: rng.u64(1..=150),
            overlaps: rng.bool(),
            hold_ms: rng.u64(0..=400),
            linger_ms: rng.u64(50..=1_500),
        },
        3 => Action::Stop {
            steps: [0, steps][rng.usize(0..2)],
            cut: rng.bool(),
        },
        5 => Action::Stop {
            // Lands while the clean shutdown writes its snapshots.
            steps: rng.u64(20..=120),
            cut: true,
        },
        _ => Action::Work(rng.u64(200..=1_000)),
    }
}
