//! The brokers under test, and their durability settings.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use tempfile::TempDir;

use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::Process;
use blackbox::wallclock::{now, pause};

/// A broker with a durability setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Subject {
    /// The gateway, which syncs before it acknowledges.
    Fencepost,
    /// The gateway with `flush.policy=os`.
    FencepostOs,
    /// Apache Kafka as it comes: acknowledged from the page cache.
    Kafka,
    /// Apache Kafka with a sync on every append.
    KafkaFsync,
    /// Another build of the gateway, which `FENCEPOST_BASELINE_BIN` names.
    Baseline,
}

impl Subject {
    /// Heading of its column.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Fencepost => "Fencepost",
            Self::FencepostOs => "Fencepost without fsync",
            Self::Baseline => "Baseline",
            Self::Kafka => "Kafka",
            Self::KafkaFsync => "Kafka with fsync",
        }
    }

    /// Whether it is Apache Kafka.
    pub(crate) fn is_kafka(self) -> bool {
        matches!(self, Self::Kafka | Self::KafkaFsync)
    }
}

/// The resources that a broker has used.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    pub(super) cpu_us: f64,
    /// Fsyncs of files and directories. Kafka does not report them.
    pub(super) syncs: f64,
    /// How often one of the broker's threads was scheduled on a core.
    pub(super) wake_ups: f64,
}

impl Cost {
    /// The cost of each of `count` units of work since `before`.
    pub(super) fn per(self, before: &Self, count: f64) -> Self {
        Self {
            cpu_us: (self.cpu_us - before.cpu_us) / count,
            syncs: (self.syncs - before.syncs) / count,
            wake_ups: (self.wake_ups - before.wake_ups) / count,
        }
    }
}

/// A running broker, with its data in a temporary directory.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) subject: Subject,
    broker: Broker,
    /// Declared after the broker, so that the directory is deleted after the process has ended.
    data: TempDir,
}

#[derive(Debug)]
enum Broker {
    Kafka(Box<KafkaNode>),
    Gateway(Box<Gateway>),
}

impl Running {
    /// Starts the broker with an empty data directory under `dir`.
    pub(super) fn start(subject: Subject, dir: &Path) -> Result<Self> {
        Self::with(subject, dir, &[])
    }

    /// Like `start`, with extra Kafka configuration keys.
    pub(super) fn with(subject: Subject, dir: &Path, keys: &[(&str, &str)]) -> Result<Self> {
        let data = tempfile::tempdir_in(dir)?;
        let broker = if subject.is_kafka() {
            let mut options = OracleOptions {
                flush_every_append: subject == Subject::KafkaFsync,
                parent_dir: Some(data.path().to_owned()),
                // Files of deleted topics must not accumulate over the cases.
                properties: vec![("log.segment.delete.delay.ms".into(), "10".into())],
                ..OracleOptions::default()
            };
            let keys = keys.iter().map(|&(key, value)| (key.into(), value.into()));
            options.properties.extend(keys);
            if options.flush_every_append {
                // Each fsync blocks a handler thread, so this broker gets Kafka's default number.
                options
                    .properties
                    .push(("num.io.threads".into(), "8".into()));
            }
            Broker::Kafka(Box::new(KafkaNode::start(&options)?))
        } else {
            let policy = if subject == Subject::FencepostOs {
                "os"
            } else {
                "fsync"
            };
            let mut options = GatewayOptions {
                overrides: vec![
                    format!("flush.policy={policy}"),
                    // Matches the configuration of the Kafka broker.
                    "group.initial.rebalance.delay.ms=0".to_owned(),
                ],
                // The test binary is not used, because it runs extra self-checks.
                binary: Some(match subject {
                    Subject::Baseline => std::env::var_os("FENCEPOST_BASELINE_BIN")
                        .context("FENCEPOST_BASELINE_BIN is not set")?
                        .into(),
                    _ => gatewayproc::build("release")?,
                }),
                ..GatewayOptions::default()
            };
            let keys = keys.iter().map(|(key, value)| format!("{key}={value}"));
            options.overrides.extend(keys);
            let gateway = Gateway::start(&data.path().join("data"), &options)?;
            Broker::Gateway(Box::new(gateway))
        };
        Ok(Self {
            subject,
            broker,
            data,
        })
    }

    /// HOST:PORT for clients.
    pub(super) fn address(&self) -> String {
        match &self.broker {
            Broker::Kafka(node) => node.address(),
            Broker::Gateway(gateway) => gateway.address(),
        }
    }

    /// The broker's process.
    pub(super) fn process(&mut self) -> &mut Process {
        match &mut self.broker {
            Broker::Kafka(node) => node.process(),
            Broker::Gateway(gateway) => gateway.process(),
        }
    }

    /// The directory that holds its data.
    pub(super) fn dir(&self) -> &Path {
        self.data.path()
    }

    /// Names the broker, and adds the end of Fencepost's log, which is deleted with its data.
    pub(super) fn explain(&self, error: &anyhow::Error) -> anyhow::Error {
        let log = match &self.broker {
            Broker::Kafka(_) => String::new(),
            Broker::Gateway(gateway) => gateway.log().unwrap_or_default(),
        };
        let lines: Vec<_> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(10)..].join("\n");
        anyhow::anyhow!("{}: {error:#}\n{end}", self.subject.label())
    }

    /// The value of one of Fencepost's metrics. `None` for Kafka.
    pub(super) fn counter(&self, name: &str) -> Result<Option<u64>> {
        match &self.broker {
            Broker::Kafka(_) => Ok(None),
            Broker::Gateway(gateway) => gateway.counter(name).map(Some),
        }
    }

    /// Leaves no work for the disk that would slow the next run down.
    pub(super) fn settle(&mut self, ms: u64) -> Result<()> {
        // Kafka unlinks a deleted topic's files in the background.
        pause(Duration::from_millis(ms));
        // Fencepost frees its large unlinked files in steps.
        let is_unfreed = |it: &Metadata| it.nlink() == 0 && it.len() > 1 << 20;
        let deadline = now() + Duration::from_secs(10);
        while self.open_files()?.iter().any(is_unfreed) && now() < deadline {
            pause(Duration::from_millis(50));
        }
        Ok(rustix::fs::syncfs(File::open(self.dir())?)?)
    }

    /// The resources that the broker has used since startup.
    pub(super) fn usage(&mut self) -> Result<Cost> {
        let syncs = self.counter("fencepost_volume_syncs_total")?.unwrap_or(0);
        Ok(Cost {
            cpu_us: self.process().cpu_seconds()? * 1e6,
            syncs: syncs as f64,
            wake_ups: self.scheduler_sum(2)?,
        })
    }

    /// More precise than [`Cost::cpu_us`], but without the threads that have ended.
    pub(super) fn thread_cpu_us(&mut self) -> Result<f64> {
        Ok(self.scheduler_sum(0)? / 1e3)
    }

    /// The sum of a column of `schedstat` over the broker's threads.
    fn scheduler_sum(&mut self, column: usize) -> Result<f64> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.process().pid()))?;
        let values = threads.flatten().filter_map(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            stat.split_whitespace().nth(column)?.parse::<u64>().ok()
        });
        Ok(values.sum::<u64>() as f64)
    }

    /// The files and sockets that it has open.
    pub(super) fn open_files(&mut self) -> Result<Vec<Metadata>> {
        let entries = std::fs::read_dir(format!("/proc/{}/fd", self.process().pid()))?;
        Ok(entries
            .flatten()
            .flat_map(|it| it.path().metadata())
            .collect())
    }

    /// Stops the broker and starts it again, Fencepost with these further keys.
    pub(super) fn restart_with(&mut self, keys: &[(&str, &str)]) -> Result<()> {
        self.process().terminate()?;
        if let Broker::Gateway(gateway) = &mut self.broker {
            let keys = keys.iter().map(|(key, value)| format!("{key}={value}"));
            gateway.options().overrides.extend(keys);
        }
        self.restart()
    }

    /// Restarts a killed or stopped broker on its data, and waits until its port is open.
    pub(super) fn restart(&mut self) -> Result<()> {
        match &mut self.broker {
            Broker::Kafka(node) => node.restart(),
            Broker::Gateway(gateway) => gateway.restart(),
        }
    }
}
