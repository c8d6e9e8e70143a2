//! This process's status in the cluster: whether it is fenced or the controller, whether its
//! metadata is current, and whether its writes fail. The I/O tasks update it, so that requests and
//! health checks can read it without I/O.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use store_adapter::runtime::{Clock, LogLimiter};
use store_adapter::volume::owned::OwnedError;
use tokio::sync::watch;

use super::error::is_disk_full;
use super::membership::Secret;
use super::security::SecurityView;
use crate::service::metadata::view::ClusterView;

/// The lease of a single broker, which never expires.
const UNLIMITED: u64 = u64::MAX;

/// Whether this process is running, fenced or stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeStatus {
    /// The process is serving requests.
    Running,
    /// A newer process has taken over, so this one's writes no longer take effect.
    Fenced,
    /// The process was shut down.
    Stopped,
}

/// Which task writes to the volume.
#[derive(Debug, Clone, Copy)]
pub(super) enum Writer {
    Heartbeat,
    Controller,
}

#[derive(Debug, Default)]
struct Failures {
    heartbeat: Option<String>,
    controller: Option<String>,
    log_limiter: LogLimiter,
}

#[derive(Debug)]
pub(super) struct NodeState {
    clock: Arc<dyn Clock>,
    pub(super) status: watch::Sender<NodeStatus>,
    failures: Mutex<Failures>,
    /// Until when the view counts as current, in monotonic milliseconds.
    lease_until_ms: AtomicU64,
    /// This process is the controller, or is claiming the role.
    is_controller: AtomicBool,
    /// The key for inter-broker authentication.
    secret: Mutex<Option<Secret>>,
    pub(super) security: RwLock<Arc<SecurityView>>,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(UNLIMITED)
}

impl NodeState {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            status: watch::Sender::new(NodeStatus::Running),
            failures: Mutex::default(),
            lease_until_ms: AtomicU64::new(UNLIMITED),
            is_controller: AtomicBool::new(false),
            secret: Mutex::default(),
            security: RwLock::default(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        *self.status.borrow() == NodeStatus::Running
    }

    /// Records that another process has replaced this one.
    pub(super) fn fence(&self) {
        if self.status.send_replace(NodeStatus::Fenced) == NodeStatus::Running {
            // Only a warning: the code that ends the process logs the error.
            tracing::warn!("another broker process has taken over; this process is fenced");
        }
    }

    pub(super) fn is_controller(&self) -> bool {
        self.is_controller.load(Ordering::Relaxed)
    }

    pub(super) fn set_controller(&self, is_controller: bool) {
        self.is_controller.store(is_controller, Ordering::Relaxed);
    }

    pub(super) fn is_current(&self) -> bool {
        let until = self.lease_until_ms.load(Ordering::Relaxed);
        until == UNLIMITED || millis(self.clock.monotonic()) < until
    }

    /// Sets how long the view counts as current; `None` means indefinitely.
    pub(super) fn set_lease(&self, until: Option<Duration>) {
        let until = until.map_or(UNLIMITED, millis);
        self.lease_until_ms.store(until, Ordering::Relaxed);
    }

    pub(super) fn secret(&self) -> Option<Secret> {
        self.secret.lock().clone()
    }

    pub(super) fn set_secret(&self, secret: Secret) {
        *self.secret.lock() = Some(secret);
    }

    /// Why heartbeat or assignment writes fail, if they do.
    pub(super) fn failure(&self) -> Option<String> {
        let failures = self.failures.lock();
        let Failures {
            heartbeat,
            controller,
            ..
        } = &*failures;
        heartbeat.as_ref().or(controller.as_ref()).cloned()
    }

    /// Records the outcome of a task's latest write. A takeover and a full disk are reported
    /// elsewhere.
    pub(super) fn record_write(&self, writer: Writer, error: Option<&OwnedError>) {
        let reported = error.filter(|error| !is_disk_full(error) && **error != OwnedError::Stale);
        let mut failures = self.failures.lock();
        *match writer {
            Writer::Heartbeat => &mut failures.heartbeat,
            Writer::Controller => &mut failures.controller,
        } = reported.map(ToString::to_string);
        if let Some(error) = error {
            if reported.is_some() && failures.log_limiter.is_due(self.clock.monotonic()) {
                tracing::warn!(
                    %error,
                    "failed to write a heartbeat or assignment to the volume; make its file \
                     system or database writable, then check /readyz"
                );
            } else {
                tracing::debug!(%error, "failed to write a heartbeat or assignment");
            }
        }
        if failures.heartbeat.is_none()
            && failures.controller.is_none()
            && failures.log_limiter.end()
        {
            tracing::info!("heartbeat and assignment writes to the volume have recovered");
        }
    }
}

/// Publishes `view` to readers, unless they already have it or a newer one.
pub(super) fn publish_view(sender: &watch::Sender<Arc<ClusterView>>, view: ClusterView) {
    sender.send_if_modified(|current| {
        let is_newer = view.assignment.epoch_and_version() > current.assignment.epoch_and_version();
        if is_newer {
            *current = Arc::new(view);
        }
        is_newer
    });
}
