//! An idempotent producer that writes records at a steady pace.

use std::io::Write as _;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::flights::child::{ChildProcess, Streams};
use crate::flights::clients::{Client, Target};
use crate::flights::deadline::{Deadline, pause};

/// Records that are written at a time.
const LINES: u32 = 20;

#[derive(Debug)]
pub(super) struct Feed {
    writer: ChildProcess,
    limits: Sender<usize>,
}

impl Feed {
    /// Record `n` has the key `n % keys`. Nothing is written before [`Feed::allow`].
    pub(super) fn start(
        target: Target<'_>,
        values: &[&[u8]],
        keys: usize,
        duration: Duration,
        dir: &Path,
    ) -> Result<Self> {
        let name = format!("feed-{}", target.topic);
        // Not kcat: Debian's librdkafka is older than 2.3, and can fail fatally after a timeout.
        let mut command = Client::PythonConfluent.program()?;
        command.args(["produce-keyed", &target.broker.to_string(), target.topic]);
        let mut writer = ChildProcess::start(&name, command, Streams::StdinPiped, dir)?;
        let line = |(n, value): (usize, &&[u8])| {
            [format!("{}\t", n % keys).as_bytes(), value, b"\n"].concat()
        };
        let lines: Vec<Vec<u8>> = values.iter().enumerate().map(line).collect();
        let step = duration * LINES / u32::try_from(lines.len())?;
        let mut stdin = writer.take_stdin()?;
        let (limits, next_limit) = channel();
        std::thread::spawn(move || {
            let (mut written, mut limit) = (0, 0);
            for some in lines.chunks(LINES as usize) {
                while written >= limit {
                    limit = next_limit.recv()?;
                }
                stdin.write_all(&some.concat())?;
                written += some.len();
                pause(step);
            }
            anyhow::Ok(())
        });
        Ok(Self { writer, limits })
    }

    /// Lets it continue until it has written this many records.
    pub(super) fn allow(&self, records: usize) {
        // The thread ends after the last record.
        self.limits.send(records).ok();
    }

    /// Fails with the producer's last messages if it has exited with an error.
    pub(super) fn check(&mut self) -> Result<()> {
        let status = self.writer.try_wait()?;
        ensure!(status.is_none_or(|it| it.success()), self.writer.tail());
        Ok(())
    }

    /// Waits until every record is acknowledged.
    pub(super) fn finish(&mut self, deadline: Deadline) -> Result<()> {
        self.writer.wait_for_success(deadline)
    }
}
