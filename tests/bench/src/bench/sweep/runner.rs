//! One broker of the sweep, and one run of a cell on it.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};

use super::grid::{Packing, Sample};
use super::shape::{Column, RECORD_BYTES, Readers, Shape};
use crate::bench::client::{Client, loadgen, loadgen_after};
use crate::bench::stores::clients;
use crate::bench::subject::{Running, Subject};
use blackbox::loadgen::Report;
use blackbox::wallclock::{now, pause};

const PACK_KEY: &str = "journal.pack.enable";
/// Fencepost sends batches of at least this size unverified for a minute after a write or a read.
const ZERO_COPY_KB: usize = 32;

pub(super) struct Runner {
    broker: Running,
    client: Client,
    megabytes: u64,
    /// The duration of a run that writes.
    seconds: f64,
    topics: u32,
    /// The records of the current topic, before any run that writes.
    records: u64,
}

impl Runner {
    pub(super) fn start(subject: Subject, dir: &Path, megabytes: u64, quick: bool) -> Result<Self> {
        let mut keys = Vec::new();
        if subject == Subject::Fencepost {
            keys.extend([(PACK_KEY, "false"), ("log.initial.task.delay.ms", "0")]);
        }
        let broker = Running::with(subject, dir, &keys)?;
        Ok(Self {
            client: Client::new(broker.address())?,
            broker,
            megabytes,
            seconds: if quick { 0.5 } else { 2.0 },
            topics: 0,
            records: 0,
        })
    }

    pub(super) fn subject(&self) -> Subject {
        self.broker.subject
    }

    /// Writes and reads small batches in every way. Returns the geometric mean of the rates.
    pub(super) fn warm(&mut self) -> Result<f64> {
        let mut sum = 0.0;
        for (is_transactional, partitions) in [(false, 100), (true, 16)] {
            let shape = Shape {
                batch_kb: 1,
                partitions,
                is_transactional,
            };
            self.topics += 1;
            sum += self.run(shape, Column::Produce)?.rate.ln();
            sum += self.run(shape, Column::Follow(20))?.rate.ln();
            let replay = format!("{} --repeat --seconds 2", Readers::Four.command(shape));
            sum += self.load(&replay)?.mb_per_second.ln();
            self.clear()?;
        }
        Ok(f64::exp(sum / 6.0))
    }

    fn topic(&self) -> String {
        format!("sweep-{}", self.topics)
    }

    fn load(&self, command: &str) -> Result<Report> {
        let command = format!("{command} --topic {}", self.topic());
        loadgen(&self.broker.address(), &command)
    }

    pub(super) fn fill(&mut self, shape: Shape) -> Result<()> {
        self.topics += 1;
        self.records = self.load(&shape.fill(self.megabytes))?.all_records;
        self.broker.settle(300)
    }

    pub(super) fn clear(&mut self) -> Result<()> {
        self.client.delete_topic(&self.topic())?;
        self.broker.settle(300)
    }

    /// Has Fencepost pack the topic's files.
    pub(super) fn pack(&mut self) -> Result<Packing> {
        // The newest closed file is never packed, and a restart closes a file.
        self.broker.restart_with(&[])?;
        let address = self.broker.address();
        loadgen(&address, "produce --topic newest --bytes 1")?;
        self.broker.restart_with(&[(PACK_KEY, "true")])?;
        let written = self.broker.process().io_count("write_bytes")?;
        let began = now();
        let mut ended = began;
        while now() < ended + Duration::from_secs(1) {
            pause(Duration::from_millis(20));
            if self.broker.counter("fencepost_journal_files_to_pack")? > Some(0) {
                ended = now();
            }
        }
        let written = self.broker.process().io_count("write_bytes")? - written;
        self.broker.settle(0)?;
        self.broker.restart_with(&[(PACK_KEY, "false")])?;
        self.client.delete_topic("newest")?;
        Ok(Packing {
            seconds: (ended - began).as_secs_f64(),
            megabytes: self.records as f64 / 1e3,
            written_megabytes: written as f64 / 1e6,
        })
    }

    pub(super) fn run(&mut self, shape: Shape, column: Column) -> Result<Sample> {
        let sample = match column {
            Column::Produce => self.write(shape, 0),
            Column::Follow(groups) => self.write(shape, groups),
            Column::Replay {
                readers, from_disk, ..
            } => self.replay(shape, readers, from_disk),
            Column::Client(name) => self.replay_by(shape, name),
            Column::Latency => self.latency(shape),
        };
        sample.map_err(|error| {
            self.broker
                .explain(&error.context(format!("{shape}; {column}")))
        })
    }

    /// The rate is that of the producers, or else what each of the following `groups` receives.
    fn write(&mut self, shape: Shape, groups: usize) -> Result<Sample> {
        let time = format!("--seconds {}", self.seconds);
        let write = format!("{} {time} --topic {}", shape.write(16), self.topic());
        let follow = format!(
            "{} {time} --start-at latest --max-wait-ms 50 --groups {groups}",
            Readers::All.command(shape)
        );
        let address = self.broker.address();
        let before = self.broker.usage()?;
        let (written, followed) = std::thread::scope(|scope| {
            let follow = format!("{follow} --topic {}", self.topic());
            let address = &address;
            let start = || Ok((groups > 0).then(|| scope.spawn(move || loadgen(address, &follow))));
            let (followers, written) = loadgen_after(address, &write, start)?;
            let followed = followers.map(|it| it.join().map_err(|_| anyhow!("a panic"))?);
            anyhow::Ok((written, followed.transpose()?))
        })?;
        let megabytes = (written.all_records * RECORD_BYTES as u64) as f64 / 1e6;
        let cost = self.broker.usage()?.per(&before, megabytes);
        self.broker.settle(100)?;
        Ok(Sample {
            rate: followed.map_or(megabytes / written.seconds, |it| {
                it.mb_per_second / groups as f64
            }),
            cpu_us: cost.cpu_us,
            read_per_byte: None,
        })
    }

    /// Makes the next read the first, and puts the files into the page cache or out of it.
    fn prepare(&mut self, shape: Shape, from_disk: bool) -> Result<()> {
        if shape.batch_kb >= ZERO_COPY_KB && !self.subject().is_kafka() {
            self.broker.restart_with(&[])?;
        }
        if from_disk {
            return evict(self.broker.dir());
        }
        each_log_file(self.broker.dir(), &|file: &File| {
            let mut file = std::io::BufReader::with_capacity(1 << 20, file);
            Ok(std::io::copy(&mut file, &mut std::io::sink()).map(drop)?)
        })
    }

    fn replay(&mut self, shape: Shape, readers: Readers, from_disk: bool) -> Result<Sample> {
        self.prepare(shape, from_disk)?;
        let command = format!("{} --topic {}", readers.command(shape), self.topic());
        let address = self.broker.address();
        let read_bytes = |it: &Running| it.counter("fencepost_journal_read_bytes_total");
        let ready = || Ok((read_bytes(&self.broker)?, self.broker.thread_cpu_us()?));
        let ((read_before, cpu_before), report) = loadgen_after(&address, &command, ready)?;
        let bytes = report.bytes as f64;
        let cpu_us = (self.broker.thread_cpu_us()? - cpu_before) / (bytes / 1e6);
        // The offsets of markers count too.
        ensure!(
            readers == Readers::One || report.records >= self.records,
            "{} records were written, and {} read",
            self.records,
            report.records
        );
        let read = read_bytes(&self.broker)?.zip(read_before);
        Ok(Sample {
            rate: report.mb_per_second,
            cpu_us,
            read_per_byte: read.map(|(after, before)| (after - before) as f64 / bytes),
        })
    }

    fn replay_by(&mut self, shape: Shape, client: &str) -> Result<Sample> {
        self.prepare(shape, false)?;
        let before = self.broker.usage()?;
        let arguments = format!(
            "consume {} {} {} {}",
            self.broker.address(),
            self.topic(),
            shape.partitions,
            self.records
        );
        let [bytes, seconds] = clients::run(client, &arguments)?;
        Ok(Sample {
            rate: bytes / 1e6 / seconds,
            cpu_us: self.broker.usage()?.per(&before, bytes / 1e6).cpu_us,
            read_per_byte: None,
        })
    }

    /// The rate is the inverse of the p99, so that more is better here too.
    fn latency(&mut self, shape: Shape) -> Result<Sample> {
        self.client.create_topic("probe", 1)?;
        let address = self.broker.address();
        let probe = format!(
            "produce --topic probe --batch-bytes 2000 --rate-mb 0.5 --seconds {}",
            self.seconds
        );
        let report = std::thread::scope(|scope| {
            let producer = scope.spawn(|| loadgen(&address, &probe));
            while !producer.is_finished() {
                evict(self.broker.dir())?;
                self.load(&Readers::All.command(shape))?;
            }
            producer.join().ok().context("a panic")?
        })?;
        self.client.delete_topic("probe")?;
        Ok(Sample {
            rate: 1.0 / report.latency_ms.p99,
            cpu_us: 0.0,
            read_per_byte: None,
        })
    }
}

/// Drops the log files below `dir` from the page cache.
fn evict(dir: &Path) -> Result<()> {
    each_log_file(dir, &|file| {
        file.sync_data()?;
        Ok(rustix::fs::fadvise(
            file,
            0,
            None,
            rustix::fs::Advice::DontNeed,
        )?)
    })
}

fn each_log_file(dir: &Path, visit: &dyn Fn(&File) -> Result<()>) -> Result<()> {
    // A broker may delete files meanwhile.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            each_log_file(&path, visit)?;
        } else if path.extension().is_some_and(|extension| extension == "log")
            && let Ok(file) = File::open(&path)
        {
            visit(&file)?;
        }
    }
    Ok(())
}
