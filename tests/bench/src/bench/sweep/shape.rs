//! The rows and columns of the sweep, as commands of the load generator.

use std::fmt;

/// How a topic is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::bench) struct Shape {
    pub(in crate::bench) batch_kb: usize,
    pub(in crate::bench) partitions: i32,
    pub(in crate::bench) is_transactional: bool,
}

/// With its overhead, a record takes about 1 kB.
pub(in crate::bench) const RECORD_BYTES: usize = 1000 - 16;
const BATCH_HEADER_BYTES: usize = 61;

impl Shape {
    pub(in crate::bench) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for is_transactional in [false, true] {
            for batch_kb in [1, 16, 256] {
                all.extend([1, 16, 1000].map(|partitions| Self {
                    batch_kb,
                    partitions,
                    is_transactional,
                }));
            }
        }
        all
    }

    /// The command that writes about `megabytes`, or less where writing is slow.
    pub(super) fn fill(self, megabytes: u64) -> String {
        let divisor = match (self.batch_kb, self.is_transactional) {
            (1, true) => 4,
            (1, false) => 2,
            _ => 1,
        };
        let megabytes = megabytes / divisor;
        // The layout of one partition does not depend on the pace.
        if self.partitions == 1 && !self.is_transactional {
            return self.fill_unpaced(megabytes);
        }
        format!("{} --bytes {megabytes}000000", self.write(1))
    }

    /// Like `fill`, with so many requests in flight that their latency does not matter.
    pub(in crate::bench) fn fill_unpaced(self, megabytes: u64) -> String {
        let write = self.write(1);
        format!("{write} --in-flight 1000 --no-idempotence --bytes {megabytes}000000")
    }

    /// The command that writes with this many producers, or with 64 transactional ones.
    pub(super) fn write(self, producers: usize) -> String {
        let Self {
            batch_kb,
            partitions,
            ..
        } = self;
        let common = format!("--partitions {partitions} --record-bytes {RECORD_BYTES}");
        if self.is_transactional {
            let batches = (32 / batch_kb).clamp(1, 10);
            return format!(
                "transact {common} --ids 64 --connections 64 --rotate \
                 --transaction-records {batch_kb} --transaction-batches {batches}"
            );
        }
        // Like the Java producer, a request has one batch for each partition, up to 1 MB.
        let batches = (1000 / batch_kb).min(partitions.unsigned_abs() as usize);
        format!(
            "produce {common} --connections {producers} --batches-per-request {batches} \
             --batch-bytes {}",
            batch_kb * 1000 + BATCH_HEADER_BYTES
        )
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_transactional {
            " in transactions"
        } else {
            ""
        };
        write!(f, "{} kB x {}{kind}", self.batch_kb, self.partitions)
    }
}

/// Who replays a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::bench) enum Readers {
    /// One connection reads all partitions.
    All,
    /// One connection reads the first partition.
    One,
    /// Four connections each read every fourth partition.
    Four,
}

impl Readers {
    /// Those that differ for this shape.
    pub(in crate::bench) fn of(shape: Shape) -> &'static [Self] {
        match shape.partitions {
            1 => &[Self::All],
            _ => &[Self::All, Self::One, Self::Four],
        }
    }

    pub(in crate::bench) fn command(self, shape: Shape) -> String {
        let partitions = shape.partitions;
        match self {
            Self::All => format!("fetch --partitions {partitions}"),
            Self::One => "fetch --partitions 1".to_owned(),
            Self::Four => format!("fetch --partitions {partitions} --connections 4"),
        }
    }

    pub(in crate::bench) fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::One => "one",
            Self::Four => "four",
        }
    }
}

/// What a cell measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Produce,
    /// This many groups follow the producers.
    Follow(usize),
    Replay {
        readers: Readers,
        from_disk: bool,
        is_packed: bool,
    },
    /// A client with default settings replays all partitions from the page cache.
    Client(&'static str),
    /// The p99 of small Produce requests during replays from the disk.
    Latency,
}

impl Column {
    /// In the order of the heat map.
    pub(super) fn all() -> Vec<Self> {
        let mut all = vec![Self::Produce, Self::Follow(1), Self::Follow(20)];
        for is_packed in [false, true] {
            for from_disk in [false, true] {
                let readers = [Readers::All, Readers::Four, Readers::One];
                all.extend(readers.map(|readers| Self::Replay {
                    readers,
                    from_disk,
                    is_packed,
                }));
            }
        }
        all.extend([Self::Client("Java"), Self::Client("librdkafka")]);
        all.push(Self::Latency);
        all
    }

    /// The heading that it shares with its neighbors, and its own.
    pub(super) fn headings(self) -> (&'static str, &'static str) {
        match self {
            Self::Produce => ("produce with", "0 groups"),
            Self::Follow(1) => ("produce with", "1 group"),
            Self::Follow(_) => ("produce with", "20 groups"),
            Self::Replay {
                readers,
                from_disk,
                is_packed,
            } => {
                let group = match (is_packed, from_disk) {
                    (false, false) => "replay from cache",
                    (false, true) => "replay from disk",
                    (true, false) => "packed in cache",
                    (true, true) => "packed on disk",
                };
                (group, readers.name())
            }
            Self::Client(name) => ("replay by", name),
            Self::Latency => ("Produce", "p99"),
        }
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, own) = self.headings();
        write!(f, "{group}: {own}")
    }
}
