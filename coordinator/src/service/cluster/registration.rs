//! Broker registration and heartbeat, and the startup check for a duplicate broker ID. Each broker
//! has a registration file on the shared volume, and a heartbeat increments a counter in it.
//!
//! Safety does not depend on any of this: a new process claims the broker's files with a higher
//! epoch, which fences the old one. The check keeps an operator from doing that by accident.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use serde_json::Value;
use store_adapter::ids::BrokerId;
use store_adapter::local::Host;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::{DirEntry, VolumeError};

use super::config::HEARTBEAT_INTERVAL;
use super::context::NodeContext;
use super::error::StartError;
use super::files::Files;
use super::liveness::{OtherBrokers, WatchedBroker};
use super::membership;
use crate::volume::format::{self, Extra, Format, FormatError, MemberInfo, Registration};
use crate::volume::layout::{self, StateFile};

/// How often startup polls a registration while it waits for a heartbeat.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The field of a registration with [`Host::pid_namespace`].
const PID_NAMESPACE: &str = "pidNamespace";

/// Whether the process that wrote a registration is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessState {
    /// The process has ended.
    Ended,
    /// The process is running.
    Running,
    /// The process is not visible from this host, so its heartbeat must be watched.
    Unknown,
}

fn process_state(registration: &Registration, host: &dyn Host) -> ProcessState {
    if registration.stopped {
        return ProcessState::Ended;
    }
    let boot_id = host.boot_id();
    let same_host =
        !boot_id.is_empty() && registration.boot_id == boot_id && registration.host == host.name();
    // Brokers that share a process, as in tests, cannot be distinguished by process ID.
    let same_process =
        registration.pid == host.pid() && registration.start_time == host.start_time();
    // Containers may share host name and boot id without seeing each other's processes.
    let namespace = registration
        .extra
        .get(PID_NAMESPACE)
        .and_then(Value::as_str);
    if !same_host || same_process || namespace.unwrap_or_default() != host.pid_namespace() {
        ProcessState::Unknown
    } else if host.is_running(registration.pid, registration.start_time) {
        ProcessState::Running
    } else {
        ProcessState::Ended
    }
}

/// A parsed registration, or the raw bytes of a corrupt one.
type RegistrationRead = Result<Registration, Bytes>;

/// The result of scanning the registrations at startup.
#[derive(Debug, Default)]
pub(super) struct StartupScan {
    /// The highest heartbeat counter of this broker's earlier processes.
    pub(super) counter: u64,
    pub(super) others: OtherBrokers,
}

impl StartupScan {
    /// Records a running broker, or fails startup if it conflicts with this one.
    fn add_running(
        &mut self,
        context: &NodeContext,
        registration: Registration,
    ) -> Result<(), StartError> {
        let (broker, host, pid) = (registration.id, registration.host.clone(), registration.pid);
        if broker == context.config.broker_id {
            return Err(StartError::RunsAlready { broker, host, pid });
        }
        // Without `membership`, this broker was started without cluster support.
        let Some(own) = &context.membership else {
            return Err(StartError::NotAlone { broker, host, pid });
        };
        let (own, listeners) = (own.info(&context.config), &context.config.listeners);
        if let Some(reason) = membership::incompatibility(&own, listeners, &registration) {
            return Err(StartError::CannotJoin {
                broker,
                why: reason,
            });
        }
        self.others
            .insert(broker, WatchedBroker::running(registration));
        Ok(())
    }
}

/// Finds the running brokers. Fails if one has this broker's ID or is incompatible with it. A
/// process that is not visible from this host is watched for two of its heartbeat intervals.
pub(super) async fn scan(files: &Files, context: &NodeContext) -> Result<StartupScan, StartError> {
    let before = read_all(files).await?;
    let mut result = StartupScan {
        counter: counter_of(before.get(&files.broker)),
        others: OtherBrokers::new(),
    };
    let mut watched: BTreeMap<BrokerId, RegistrationRead> = BTreeMap::new();
    for (id, found) in before {
        let state = found
            .as_ref()
            .map(|found| process_state(found, &*context.host));
        match (state.unwrap_or(ProcessState::Unknown), found) {
            (ProcessState::Running, Ok(found)) => result.add_running(context, found)?,
            (ProcessState::Ended, Ok(found)) => {
                drop(
                    result
                        .others
                        .insert(id, not_seen_running(found, Duration::MAX)),
                );
            }
            (_, found) => drop(watched.insert(id, found)),
        }
    }
    let mut waited = Duration::ZERO;
    while watched
        .values()
        .any(|found| waited < 2 * heartbeat_interval(found))
    {
        files.clock.sleep(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
        for (id, before) in watched.clone() {
            let latest = read_one(files, id).await?;
            if id == files.broker {
                result.counter = result.counter.max(counter_of(latest.as_ref()));
            }
            if let Some(Ok(latest)) = latest.filter(|latest| *latest != before) {
                watched.remove(&id);
                if latest.stopped {
                    result
                        .others
                        .insert(id, not_seen_running(latest, Duration::MAX));
                } else {
                    result.add_running(context, latest)?;
                }
            }
        }
    }
    let unknown = watched.into_iter();
    (result.others).extend(
        unknown.filter_map(|(id, found)| Some((id, not_seen_running(found.ok()?, waited)))),
    );
    result.others.remove(&files.broker);
    Ok(result)
}

fn not_seen_running(registration: Registration, silent_for: Duration) -> WatchedBroker {
    WatchedBroker {
        registration,
        silent_for,
        seen_running: false,
    }
}

/// The interval between the heartbeats of a registration.
fn heartbeat_interval(found: &RegistrationRead) -> Duration {
    let member = found.as_ref().ok().and_then(Registration::member);
    member.map_or(HEARTBEAT_INTERVAL, |member| {
        Duration::from_millis(member.heartbeat_ms)
    })
}

fn counter_of(found: Option<&RegistrationRead>) -> u64 {
    found
        .and_then(|found| found.as_ref().ok())
        .map_or(0, |registration| registration.counter)
}

/// The broker IDs in a listing of the registration directory.
pub(super) fn ids(listed: &[DirEntry]) -> impl Iterator<Item = BrokerId> {
    let parse = |entry: &DirEntry| StateFile::parse(&layout::brokers_dir().join(&entry.name));
    listed.iter().filter_map(move |entry| match parse(entry) {
        Some(StateFile::Broker(id)) => Some(id),
        _ => None,
    })
}

pub(super) async fn read_all(
    files: &Files,
) -> Result<BTreeMap<BrokerId, RegistrationRead>, StartError> {
    let mut all = BTreeMap::new();
    let listed = files.list_uncached(&layout::brokers_dir()).await?;
    for id in ids(&listed) {
        if let Some(found) = read_one(files, id).await? {
            all.insert(id, found);
        }
    }
    Ok(all)
}

/// Reads a registration without a claim. Corruption does not prevent startup, because the file
/// holds no essential state and its broker rewrites it.
pub(super) async fn read_one(
    files: &Files,
    id: BrokerId,
) -> Result<Option<RegistrationRead>, VolumeError> {
    let path = StateFile::Broker(id).path();
    let bytes = match files.volume.read(&path, Registration::LEN_MAX).await {
        Ok(bytes) => bytes,
        Err(VolumeError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some(format::decode(&bytes).map_err(|_| bytes)))
}

/// Writes this process's registration. `counter` is the last one of an earlier process.
pub(super) async fn register(
    files: &Files,
    claim: &Arc<Claim>,
    context: &NodeContext,
    counter: u64,
) -> Result<Heartbeat, StartError> {
    let (host, config) = (&context.host, &context.config);
    let path = StateFile::Broker(config.broker_id).path();
    // Preserve unknown JSON fields (`extra`). This read also quarantines and reports a corrupt
    // file.
    let old: Option<Registration> = match files.read(claim, &path).await {
        Ok(old) => old,
        Err(OwnedError::Damaged { .. }) => None,
        Err(error) => return Err(error.into()),
    };
    let mut extra = old.map_or_else(Extra::new, |old| old.extra);
    match host.pid_namespace() {
        namespace if namespace.is_empty() => extra.remove(PID_NAMESPACE),
        namespace => extra.insert(PID_NAMESPACE.to_owned(), namespace.into()),
    };
    let mut registration = Registration {
        id: config.broker_id,
        instance: claim.epoch().instance,
        counter: counter.saturating_add(1),
        host: host.name(),
        boot_id: host.boot_id(),
        pid: host.pid(),
        start_time: host.start_time(),
        listeners: config.listeners.clone(),
        version: config.version.clone(),
        stopped: false,
        extra,
    };
    let member = context.membership.as_ref().map(|own| own.info(config));
    registration.set_member(member.as_ref());
    claim.replace(&path, encode_padded(&registration)?).await?;
    Ok(Heartbeat {
        registration,
        claim: claim.clone(),
        has_edits: false,
    })
}

/// Encodes the registration, padded with spaces for the counter's maximum width, so that
/// overwriting it in place never changes its length.
fn encode_padded(registration: &Registration) -> Result<Bytes, OwnedError> {
    const DIGITS_MAX: usize = 20;
    let body = format::encode(registration).map_err(|error| corrupt_error(registration, &error))?;
    let mut body = body.to_vec();
    let digits = registration.counter.to_string().len();
    body.resize(body.len() + DIGITS_MAX.saturating_sub(digits), b' ');
    Ok(body.into())
}

fn corrupt_error(registration: &Registration, error: &FormatError) -> OwnedError {
    OwnedError::Damaged {
        path: StateFile::Broker(registration.id).path().to_string(),
        why: error.to_string(),
    }
}

/// The heartbeat of this process.
#[derive(Debug)]
pub(super) struct Heartbeat {
    /// What the file should contain.
    registration: Registration,
    claim: Arc<Claim>,
    has_edits: bool,
}

impl Heartbeat {
    pub(super) fn registration(&self) -> &Registration {
        &self.registration
    }

    /// Changes the member info that the next heartbeat publishes.
    pub(super) fn edit(&mut self, edit: impl FnOnce(&mut MemberInfo)) {
        if let Some(mut member) = self.registration.member() {
            edit(&mut member);
            self.has_edits |= self.registration.member().as_ref() != Some(&member);
            self.registration.set_member(Some(&member));
        }
    }

    /// Whether there was an edit since the last call.
    pub(super) fn take_edited(&mut self) -> bool {
        std::mem::take(&mut self.has_edits)
    }

    /// Raises the counter, writes any edit, and checks that no later process has replaced this one.
    /// With `repair`, a missing or corrupt registration is written again.
    pub(super) async fn write(&mut self, files: &Files, repair: bool) -> Result<(), OwnedError> {
        self.registration.counter = self.registration.counter.saturating_add(1);
        let (written, is_owner) = join(self.write_counter(files), self.claim.check()).await;
        is_owner?;
        match written {
            Ok(found) if found == self.registration => return Ok(()),
            Ok(_) => {}
            Err(
                OwnedError::Damaged { .. } | OwnedError::NotApplied(VolumeError::NotFound { .. }),
            ) if repair => {}
            Err(error) => return Err(error),
        }
        let path = StateFile::Broker(self.registration.id).path();
        self.claim
            .replace(&path, encode_padded(&self.registration)?)
            .await
    }

    /// Overwrites the counter in place, which needs neither free space nor an fsync, and returns
    /// what the file contains. Closing the file is what makes the write visible to other NFS hosts.
    async fn write_counter(&self, files: &Files) -> Result<Registration, OwnedError> {
        let path = StateFile::Broker(self.registration.id).path();
        let file = files.volume.open_write(&path).await;
        let file = file.map_err(OwnedError::NotApplied)?;
        let len = file.size().await.map_err(OwnedError::NotApplied)?;
        let len = usize::try_from(len.min(Registration::LEN_MAX)).unwrap_or(usize::MAX);
        let bytes = file.read_at(0, len).await.map_err(OwnedError::NotApplied)?;
        let stored = format::decode::<Registration>(&bytes);
        let mut stored = stored.map_err(|error| corrupt_error(&self.registration, &error))?;
        // `instance` increases each time this broker ID starts, so another process wrote the file.
        if stored.instance != self.registration.instance {
            return Err(OwnedError::Stale);
        }
        stored.counter = self.registration.counter;
        let wrote = file.write_at(0, &[encode_padded(&stored)?]).await;
        wrote.map(|()| stored).map_err(OwnedError::MaybeApplied)
    }

    /// Records a clean shutdown, so that the next process need not wait for a heartbeat.
    pub(super) async fn mark_stopped(&mut self) -> Result<(), OwnedError> {
        self.registration.stopped = true;
        let path = StateFile::Broker(self.registration.id).path();
        let body = format::encode(&self.registration);
        let body = body.map_err(|error| corrupt_error(&self.registration, &error))?;
        self.claim.replace(&path, body).await
    }
}

#[cfg(test)]
mod tests {
    use store_adapter::local::FixedHost;

    use super::*;

    #[test]
    fn process_in_other_pid_namespace_has_unknown_state() {
        let host = FixedHost {
            name: "h".to_owned(),
            boot_id: "b".to_owned(),
            pid: 2,
            start_time: 2,
            running: Vec::new(),
        };
        let mut found: Registration = serde_json::from_str(
            r#"{"id":"kaas-0","instance":1,"counter":1,"host":"h","bootId":"b","pid":1,
                "startTime":1,"listeners":[],"version":"0"}"#,
        )
        .unwrap();
        assert_eq!(process_state(&found, &host), ProcessState::Ended);
        let namespace = Value::from("pid:[7]");
        found.extra.insert(PID_NAMESPACE.to_owned(), namespace);
        assert_eq!(process_state(&found, &host), ProcessState::Unknown);
    }
}
