//! Runs the commands that empty and print a sink outside Kafka.

use std::io;

use gateway_commands::output::Failure;

use super::output::{Output, SINK};
use super::processes::{Process, last_line};
use super::run::{POLL_INTERVAL, Run};

const PRINTED_MIB_MAX: u64 = 256;

impl Run<'_> {
    pub(super) async fn reset_sink(&self) -> Result<(), Failure> {
        self.shell("reset", self.drill.reset.as_deref())
            .await
            .map(drop)
    }

    pub(super) async fn read_sink(&self, output: &mut Output) -> Result<(), Failure> {
        let printed = self.shell("check", self.drill.check.as_deref()).await?;
        for line in printed
            .split(|it| *it == b'\n')
            .filter(|it| !it.trim_ascii().is_empty())
        {
            output.add(self.drill, SINK, None, Some(line));
        }
        Ok(())
    }

    /// Returns what the command of `--{flag}` prints, if there is one.
    async fn shell(&self, flag: &str, script: Option<&str>) -> Result<Vec<u8>, Failure> {
        let Some(script) = script else {
            return Ok(Vec::new());
        };
        let (dir, clock) = (self.dir.path(), &self.remote.client);
        let [stdout, stderr] = ["out", "log"].map(|it| dir.join(flag).with_extension(it));
        let deadline = clock.monotonic() + self.drill.stuck_after;
        let run = async {
            let mut process = Process::shell(script, dir, &stdout, &stderr)?;
            loop {
                clock.sleep(POLL_INTERVAL).await;
                let reason = match process.exit_status() {
                    _ if stdout.metadata()?.len() > PRINTED_MIB_MAX << 20 => {
                        format!("it printed more than {PRINTED_MIB_MAX} MiB")
                    }
                    Some(status) if status.success() => return std::fs::read(&stdout),
                    Some(status) => format!("{status}: {}", last_line(&stderr)),
                    None if clock.monotonic() < deadline => continue,
                    None => "it did not end within --stuck-after".to_owned(),
                };
                return Err(io::Error::other(reason));
            }
        };
        run.await
            .map_err(|it| Failure::Inconclusive(format!("the --{flag} command failed: {it}")))
    }
}
