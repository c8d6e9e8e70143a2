//! Several `fencepost` processes on one data directory. They share one log file.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use crate::flights::child::tail;
use crate::gatewayproc::{Gateway, GatewayOptions};
use crate::http;
use crate::wallclock::poll_until;

/// Outlasts the 90 s lease of an NFS client.
const TIMEOUT: Duration = Duration::from_mins(3);

/// The brokers take turns in these.
pub const RACKS: [&str; 3] = ["a", "b", "c"];

/// Gives a broker its rack, with rack locality.
pub fn place_in_rack(id: usize, mut options: GatewayOptions) -> GatewayOptions {
    let rack = format!("broker.rack={}", RACKS[id % RACKS.len()]);
    options
        .overrides
        .extend([rack, "rack.locality.enable=true".to_owned()]);
    options
}

/// The brokers, by id.
#[derive(Debug, Default)]
pub struct Cluster {
    /// Includes dead and paused brokers.
    pub brokers: Vec<Gateway>,
    /// IDs of the dead and paused brokers.
    down: BTreeSet<usize>,
}

impl Cluster {
    /// Starts three brokers, and waits until each has its share of the work.
    pub fn start(data_dir: &Path, options: impl Fn(usize) -> GatewayOptions) -> Result<Self> {
        let mut cluster = Self::default();
        cluster.resize(3, data_dir, options)?;
        Ok(cluster)
    }

    /// Starts further brokers, or stops and forgets the last ones.
    pub fn resize(
        &mut self,
        count: usize,
        data_dir: &Path,
        options: impl Fn(usize) -> GatewayOptions,
    ) -> Result<()> {
        for id in self.brokers.len()..count {
            let mut options = options(id);
            options
                .args
                .extend(["--broker-id".to_owned(), id.to_string()]);
            self.brokers.push(Gateway::start(data_dir, &options)?);
        }
        for id in (count..self.brokers.len()).rev() {
            self.stop(id)?;
            self.retry(&format!("forget {id}"))?;
            self.down.remove(&id);
            self.brokers.pop();
        }
        self.await_balance()
    }

    /// Runs `fencepost cluster`, and returns both of its output streams.
    pub fn command(&self, arguments: &str) -> Result<String> {
        let admin = self
            .running()
            .next()
            .context("no broker runs")?
            .admin_address();
        let output =
            crate::migration::command(&format!("cluster {arguments} --admin {admin}")).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{text}");
        Ok(text)
    }

    /// The same, for a command that fails until the controller has seen a broker come or go.
    pub fn retry(&self, arguments: &str) -> Result<String> {
        let mut outcome = self.command(arguments);
        poll_until(Duration::from_secs(20), Duration::from_millis(200), || {
            outcome.is_ok() || {
                outcome = self.command(arguments);
                false
            }
        });
        outcome
    }

    /// The brokers that are neither dead nor paused.
    pub fn running(&self) -> impl Iterator<Item = &Gateway> {
        let all = self.brokers.iter().enumerate();
        all.filter_map(|(id, broker)| (!self.down.contains(&id)).then_some(broker))
    }

    /// The address of a running broker.
    pub fn bootstrap(&self) -> String {
        self.running()
            .next()
            .map(Gateway::address)
            .unwrap_or_default()
    }

    /// `/api/v1/cluster` of a running broker.
    pub fn status(&self) -> Result<Value> {
        status(self.running().next().context("no broker runs")?)
    }

    /// The id of the controller.
    pub fn controller(&self) -> Result<usize> {
        Ok(serde_json::from_value(self.status()?["controller"].take())?)
    }

    /// Waits until every running broker has loaded what it owns, and its status is as wanted.
    fn await_all(&self, what: &str, is_wanted: impl Fn(usize, &Value) -> bool) -> Result<()> {
        let is_done = |broker: &Gateway| {
            let (Ok(status), Ok(ready)) = (status(broker), ready(broker)) else {
                return false;
            };
            let mut members = status["members"]
                .as_array()
                .into_iter()
                .flatten()
                .enumerate();
            members.all(|(id, member)| is_wanted(id, member)) && !ready.contains("[~]")
        };
        let pace = Duration::from_millis(50);
        ensure!(
            poll_until(TIMEOUT, pace, || self.running().all(is_done)),
            "{what} did not finish: {:?}\n{:?}\n{}",
            self.status().map(|status| status.to_string()),
            self.running().map(ready).collect::<Vec<_>>(),
            tail(&self.brokers[0].log()?)
        );
        Ok(())
    }

    /// Waits until the running brokers are alive and own everything.
    pub fn await_takeover(&self) -> Result<()> {
        self.await_all("the takeover", |id, member| {
            if self.down.contains(&id) {
                count(member, "shards") + count(member, "txnSlots") == 0
            } else {
                member["state"] == "alive" && member["peer"].is_string()
            }
        })
    }

    /// Waits until a running broker reports that the others have taken over its work.
    pub fn await_idle(&self, id: usize) -> Result<()> {
        let checks = || self.brokers[id].get("/readyz?verbose");
        let is_idle = || {
            self.status()
                .is_ok_and(|it| count(&it["members"][id], "shards") == 0)
                && checks().is_ok_and(|it| it.contains("have taken over"))
        };
        let pace = Duration::from_millis(50);
        ensure!(
            poll_until(TIMEOUT, pace, is_idle),
            "broker {id} keeps its work: {:?}",
            checks()
        );
        Ok(())
    }

    /// Waits until all brokers have their share of slots and shards.
    pub fn await_balance(&self) -> Result<()> {
        self.await_all("balancing", |_, member| {
            count(member, "groupSlots") >= 50 / self.brokers.len() && count(member, "shards") > 0
        })
    }

    /// Ends a broker with SIGKILL.
    pub fn kill(&mut self, id: usize) -> Result<()> {
        self.down.insert(id);
        ensure!(
            self.brokers[id].process().is_running()?,
            "broker {id} ended by itself"
        );
        self.brokers[id].process().kill()
    }

    /// Kills every broker in the rack of this one. See [`place_in_rack`].
    pub fn kill_rack(&mut self, id: usize) -> Result<()> {
        let ids = id % RACKS.len()..self.brokers.len();
        ids.step_by(RACKS.len()).try_for_each(|id| self.kill(id))
    }

    /// Ends a broker with SIGTERM.
    pub fn stop(&mut self, id: usize) -> Result<()> {
        self.down.insert(id);
        let status = self.brokers[id].stop()?;
        ensure!(status.success(), "broker {id} ended with {status}");
        Ok(())
    }

    /// Pauses a broker with SIGSTOP.
    pub fn pause(&mut self, id: usize) -> Result<()> {
        self.down.insert(id);
        self.brokers[id].process().signal(Signal::STOP)
    }

    /// Expects the others to take over from a broker that the caller has cut off.
    pub(crate) fn mark_down(&mut self, id: usize) {
        self.down.insert(id);
    }

    /// Fails if a broker has logged corruption.
    pub fn ensure_no_corruption(&self) -> Result<()> {
        let log = self.brokers[0].log()?;
        let is_report = |line: &&str| line.contains("corrupt") || line.contains("damaged");
        let reports: Vec<&str> = log.lines().filter(is_report).take(10).collect();
        ensure!(reports.is_empty(), "{}", reports.join("\n"));
        Ok(())
    }

    /// Resumes the paused brokers, and starts the dead ones.
    pub fn heal(&mut self) -> Result<()> {
        for id in std::mem::take(&mut self.down) {
            let broker = &mut self.brokers[id];
            if broker.process().is_running()? {
                broker.process().signal(Signal::CONT)?;
            } else {
                broker.restart()?;
            }
        }
        Ok(())
    }

    /// Restarts one broker after the other.
    pub fn roll(&mut self) -> Result<()> {
        for id in 0..self.brokers.len() {
            self.stop(id)?;
            self.heal()?;
        }
        Ok(())
    }
}

fn status(broker: &Gateway) -> Result<Value> {
    Ok(get(broker, "/api/v1/cluster")?.json())
}

fn ready(broker: &Gateway) -> Result<String> {
    let response = get(broker, "/readyz?verbose")?;
    ensure!(response.status == 200, "{}", response.body);
    Ok(response.body)
}

fn count(member: &Value, areas: &str) -> usize {
    member[areas].as_array().map_or(0, Vec::len)
}

/// The admin token that brokers must have, if they have one.
pub const TOKEN: &str = "0123456789abcdef";

fn get(broker: &Gateway, path: &str) -> Result<http::Response> {
    let token = [("Authorization", &*format!("Bearer {TOKEN}"))];
    http::call(&broker.admin_address(), "GET", path, None, &token)
}
