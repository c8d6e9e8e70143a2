//! A read_committed consumer (confluent-kafka) that reads an output topic while it is written.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use crate::flights::child::{ChildProcess, Streams, with_args};
use crate::flights::clients::Client;
use crate::flights::deadline::Deadline;
use crate::flights::input::PARTITIONS;

/// A record as it was printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line<'a> {
    pub(super) partition: usize,
    pub(super) offset: u64,
    pub(super) value: &'a [u8],
}

/// The lines `partition TAB offset TAB key TAB value`, in their order.
pub(super) fn lines(text: &[u8]) -> anyhow::Result<Vec<Line<'_>>> {
    let lines = text.split(|byte| *byte == b'\n');
    let records = lines.filter(|line| !line.is_empty()).map(|line| {
        let shape = || format!("not a record: {:?}", String::from_utf8_lossy(line));
        let mut fields = line.splitn(4, |byte| *byte == b'\t');
        let mut field = || fields.next().with_context(shape);
        let partition = std::str::from_utf8(field()?)?;
        let partition: usize = partition.parse().with_context(shape)?;
        let offset = std::str::from_utf8(field()?)?;
        let offset: u64 = offset.parse().with_context(shape)?;
        field()?;
        let value = field()?;
        anyhow::Ok(Line {
            partition,
            offset,
            value,
        })
    });
    records.collect()
}

/// The lines of every record that a new read_committed consumer gets from `topic`.
pub(super) fn read_to_end(
    broker: SocketAddr,
    topic: &str,
    dir: &Path,
    deadline: Deadline,
) -> anyhow::Result<Vec<u8>> {
    let mut reader = Reader::launch(&format!("final-{topic}"), broker, topic, None, dir)?;
    reader.running.wait_for_success(deadline)?;
    Ok(std::fs::read(&reader.seen)?)
}

/// A running consumer.
#[derive(Debug)]
pub(super) struct Reader {
    topic: String,
    running: ChildProcess,
    seen: PathBuf,
}

impl Reader {
    /// Reads `topic` until `count` records have come.
    ///
    /// # Errors
    /// If the client is not there.
    pub(super) fn start(
        broker: SocketAddr,
        topic: &str,
        count: usize,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        Self::launch(&format!("reader-{topic}"), broker, topic, Some(count), dir)
    }

    fn launch(
        name: &str,
        broker: SocketAddr,
        topic: &str,
        count: Option<usize>,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let seen = dir.join(format!("{name}.out"));
        let args = [
            "consume",
            &broker.to_string(),
            topic,
            &PARTITIONS.to_string(),
        ];
        let mut command = with_args(Client::PythonConfluent.program()?, args);
        command.args(count.map(|it| it.to_string()));
        let running = ChildProcess::start(name, command, Streams::StdoutToFile(seen.clone()), dir)?;
        Ok(Self {
            topic: topic.to_owned(),
            running,
            seen,
        })
    }

    /// Fails if it has exited with an error.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        match self.running.try_wait()? {
            Some(status) if !status.success() => bail!(
                "the reader of {} ended with {status}\n{}",
                self.topic,
                self.running.tail()
            ),
            _ => Ok(()),
        }
    }

    /// Waits for it to finish, and compares the records that it consumed with the final log.
    ///
    /// # Errors
    /// If a record arrived out of order, is missing from the final log, or was never consumed.
    pub(super) fn verify(
        &mut self,
        mut stored: Vec<Line<'_>>,
        deadline: Deadline,
    ) -> anyhow::Result<()> {
        self.running.wait_for_success(deadline)?;
        let text = std::fs::read(&self.seen)?;
        let mut saw = lines(&text)?;
        let mut next = [0; PARTITIONS];
        for line in &saw {
            let next = next.get_mut(line.partition).context("such a partition")?;
            ensure!(
                line.offset >= *next,
                "{}: {line:?} came behind offset {next}",
                self.topic
            );
            *next = line.offset + 1;
        }
        saw.sort_unstable();
        stored.sort_unstable();
        let differs = saw.iter().zip(&stored).find(|(saw, stored)| saw != stored);
        ensure!(
            saw == stored,
            "{}: {} records were seen, {} are there; first difference {differs:?}",
            self.topic,
            saw.len(),
            stored.len()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn verify_output(text: &str, stored: &str) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let seen = dir.path().join("seen");
        std::fs::write(&seen, text.replace(' ', "\t")).unwrap();
        let streams = Streams::StdoutToFile(dir.path().join("none"));
        let running =
            ChildProcess::start("true", Command::new("true"), streams, dir.path()).unwrap();
        let mut reader = Reader {
            topic: "t".to_owned(),
            running,
            seen,
        };
        let stored = stored.replace(' ', "\t");
        let deadline = Deadline::after(std::time::Duration::from_mins(1));
        let result = reader.verify(lines(stored.as_bytes()).unwrap(), deadline);
        result.map_err(|error| error.to_string())
    }

    #[test]
    fn consumed_records_must_equal_the_final_log() {
        let stored = "0 0  a\n0 2  b\n1 0  c\n";
        assert_eq!(verify_output("1 0  c\n0 0  a\n0 2  b\n", stored), Ok(()));
        let aborted = verify_output("0 0  a\n0 1  x\n1 0  c\n", stored).unwrap_err();
        assert!(aborted.contains("first difference"), "{aborted}");
        let twice = verify_output("0 0  a\n0 0  a\n0 2  b\n", stored).unwrap_err();
        assert!(twice.contains("came behind offset 1"), "{twice}");
        let short = verify_output("0 0  a\n", stored).unwrap_err();
        assert!(
            short.contains("1 records were seen, 3 are there"),
            "{short}"
        );
    }
}
