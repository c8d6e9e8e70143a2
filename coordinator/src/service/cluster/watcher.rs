//! The I/O task that writes this broker's heartbeat to the shared volume, and polls the other
//! brokers' heartbeats and the controller's `assignment.json`. It publishes the members and the
//! cluster view. It waits for no other work, so slow snapshot writes cannot make a broker look
//! dead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::{Area, OwnedError, OwnedFiles};
use tokio::sync::{mpsc, oneshot, watch};

use super::config::HEARTBEAT_INTERVAL;
use super::context::NodeContext;
use super::files::Files;
use super::liveness::{self, ControllerRole, Election, OtherBrokers};
use super::membership::{
    self, DEAD_LETTERS_PEER_VERSION, MOVES_PEER_VERSION, Member, Membership, PEER_VERSION,
    PEER_VERSION_MAX, Roster, STREAMS_PEER_VERSION, STREAMS_VERSION,
};
use super::node_state::{self, NodeState, Writer};
use super::registration::{self, Heartbeat};
use super::security::SecurityFollower;
use super::sharing;
use crate::machine::group::share::DeadLetterRules;
use crate::service::metadata::view::ClusterView;
use crate::volume::format::{self, AssignmentFile, Format, Health, Registration, StoreReport};
use crate::volume::layout::{self, StateFile};

/// How many times per heartbeat interval a clustered broker polls the other brokers' files.
const POLLS_PER_HEARTBEAT: u32 = 4;
/// Length of the assignment's prefix that contains its controller epoch and version.
const PREFIX_LEN: usize = 96;

/// The oldest peer protocol whose brokers can do what the cluster uses.
fn oldest_peer_version(view: &ClusterView) -> u16 {
    if view.features.levels.get(STREAMS_VERSION) > Some(&0) {
        STREAMS_PEER_VERSION
    } else if view
        .broker_configs
        .values()
        .any(|it| DeadLetterRules::of(it).is_some())
    {
        DEAD_LETTERS_PEER_VERSION
    } else if view.topics.locations().any(|it| it.1.attempts > 0) {
        MOVES_PEER_VERSION
    } else {
        PEER_VERSION
    }
}

/// A command to the watcher. Queued refreshes are bounded by the requests that the broker admits.
#[derive(Debug)]
pub(super) enum WatcherCommand {
    /// Poll now, and reply whether the view is up to date.
    Refresh(oneshot::Sender<bool>),
    /// Load the ACLs and credentials, and poll them from now on.
    FollowSecurity(oneshot::Sender<Result<(), String>>),
    /// Publish the address at which other brokers can connect.
    SetPeerAddress(String),
    /// Publish whether this broker can use the store.
    ReportStore(StoreReport),
    /// Publish that archiving has started.
    RequireArchive,
    /// Publish that this broker is about to stop.
    Drain,
    Stop(oneshot::Sender<Result<(), OwnedError>>),
}

/// State shared by the watcher and the node's main I/O task.
#[derive(Debug, Clone)]
pub(super) struct Shared {
    pub(super) context: Arc<NodeContext>,
    pub(super) files: Files,
    pub(super) owned_files: OwnedFiles,
    pub(super) state: Arc<NodeState>,
    pub(super) view: watch::Sender<Arc<ClusterView>>,
}

#[derive(Debug)]
pub(super) struct Watcher {
    shared: Shared,
    heartbeat: Heartbeat,
    others: OtherBrokers,
    election: Election,
    /// The registered brokers and the state of the controller election.
    pub(super) roster: watch::Sender<Roster>,
    /// When the last successful heartbeat began.
    heartbeat_at: Duration,
    /// Whether the last heartbeat succeeded.
    heartbeat_ok: bool,
    /// Until when the other brokers may still be reconnecting after an outage of the volume.
    grace_until: Duration,
    polled_at: Duration,
    /// When the roster last changed, or the cluster last lacked a controller.
    changed_at: Duration,
    /// Whether the cluster is idle, so that the next poll can wait for the next heartbeat.
    is_idle: bool,
    /// The beginning of the last assignment that was read, and whether the view includes it.
    last_prefix: (Bytes, bool),
    /// Since when the assignment file has appeared empty.
    empty_since: Option<Duration>,
    /// The controller epoch and the minute in which the cluster secret was read.
    secret_read: Option<(u64, u64)>,
    security: Option<SecurityFollower>,
}

impl Watcher {
    pub(super) fn new(shared: Shared, heartbeat: Heartbeat, others: OtherBrokers) -> Self {
        let now = shared.files.clock.monotonic();
        let watcher = Self {
            shared,
            heartbeat,
            others,
            election: Election::default(),
            roster: watch::Sender::default(),
            heartbeat_at: now,
            heartbeat_ok: true,
            grace_until: now,
            polled_at: now,
            changed_at: now,
            is_idle: false,
            last_prefix: (Bytes::new(), false),
            empty_since: None,
            secret_read: None,
            security: None,
        };
        let members = watcher.members();
        watcher.roster.send_modify(|new| new.members = members);
        watcher
    }

    /// Runs until it is stopped or every handle is dropped.
    pub(super) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<WatcherCommand>) {
        let context = self.shared.context.clone();
        let (clock, interval) = (&context.env.clock, context.heartbeat_interval());
        let (mut next_heartbeat, mut batch) = (clock.monotonic(), Vec::new());
        loop {
            let mut refreshes = Vec::new();
            for command in batch.drain(..) {
                match command {
                    WatcherCommand::Refresh(reply) => refreshes.push(reply),
                    WatcherCommand::FollowSecurity(reply) => {
                        reply.send(self.follow_security().await).unwrap_or_default();
                    }
                    WatcherCommand::SetPeerAddress(address) => {
                        self.heartbeat.edit(|own| own.peer = Some(address));
                    }
                    WatcherCommand::ReportStore(report) => {
                        self.heartbeat.edit(|own| own.store_report = report);
                    }
                    WatcherCommand::RequireArchive => {
                        self.heartbeat
                            .edit(|own| own.store = membership::ARCHIVED_STORE.into());
                    }
                    WatcherCommand::Drain if self.is_clustered() => {
                        self.heartbeat.edit(|own| own.draining = true);
                    }
                    WatcherCommand::Drain => {}
                    WatcherCommand::Stop(reply) => {
                        let stopped = self.heartbeat.mark_stopped().await;
                        return reply.send(stopped).unwrap_or_default();
                    }
                }
            }
            if clock.monotonic() >= next_heartbeat || self.heartbeat.take_edited() {
                self.write_heartbeat().await;
                next_heartbeat = clock.monotonic() + interval;
            }
            let is_current = self.poll().await;
            for reply in refreshes {
                reply.send(is_current).unwrap_or_default();
            }
            let mut wait = next_heartbeat.saturating_sub(clock.monotonic());
            if self.is_clustered() && !self.is_idle {
                wait = wait.min(interval / POLLS_PER_HEARTBEAT);
            }
            tokio::select! {
                biased;
                count = commands.recv_many(&mut batch, 1024) => if count == 0 { return },
                () = clock.sleep(wait) => {}
            }
        }
    }

    async fn follow_security(&mut self) -> Result<(), String> {
        self.security = Some(SecurityFollower::new(&self.shared.files).await?);
        Self::poll_security(&self.shared, self.security.as_mut()).await;
        let problem = self.shared.state.security.read().problem.clone();
        problem.map_or(Ok(()), Err)
    }

    /// Returns whether the view is up to date. Independent reads are issued together, so that they
    /// share a statement in a database. A file system runs them in order.
    async fn poll(&mut self) -> bool {
        let (shared, mut security) = (self.shared.clone(), self.security.take());
        let cluster = async {
            // `None` if this broker's settings rule out sharing the volume with others.
            match shared.context.shared_membership() {
                Some(membership) if shared.state.is_running() => {
                    self.poll_cluster(membership).await
                }
                _ => shared.state.is_running(),
            }
        };
        let (is_current, ()) = join(cluster, Self::poll_security(&shared, security.as_mut())).await;
        self.security = security;
        is_current
    }

    async fn poll_security(shared: &Shared, follower: Option<&mut SecurityFollower>) {
        if let Some(follower) = follower {
            let published = &shared.state.security;
            let mut view = Arc::unwrap_or_clone(published.read().clone());
            follower.poll(&shared.files, &mut view).await;
            // The old copy is freed after the lock is released.
            let _old = std::mem::replace(&mut *published.write(), Arc::new(view));
        }
    }

    async fn write_heartbeat(&mut self) {
        let started_at = self.shared.files.clock.monotonic();
        // An older broker that starts or resumes then finds itself incompatible, and exits.
        let oldest = oldest_peer_version(&self.shared.view.borrow());
        (self.heartbeat).edit(|own| own.peer_versions = (oldest..=PEER_VERSION_MAX).collect());
        // In a cluster, also rewrite this broker's registration file if it is missing or corrupt.
        let repair = self.is_clustered();
        let error = self.heartbeat.write(&self.shared.files, repair).await.err();
        self.heartbeat_ok = error.is_none();
        match error {
            None => {
                let previous = std::mem::replace(&mut self.heartbeat_at, started_at);
                if self.shared.files.volume.database().is_some() {
                    let now = self.shared.files.clock.monotonic();
                    let interval = self.shared.context.heartbeat_interval();
                    let grace = liveness::reconnect_grace(now.saturating_sub(previous), interval);
                    self.grace_until = self.grace_until.max(now + grace);
                }
            }
            // A newer process with this broker ID has taken over.
            Some(OwnedError::Stale) => self.shared.state.fence(),
            Some(_) => {}
        }
        (self.shared.state).record_write(Writer::Heartbeat, error.as_ref());
    }

    /// Whether another broker may be running, or may have taken anything over.
    fn is_clustered(&self) -> bool {
        let Some(membership) = self.shared.context.shared_membership() else {
            return false;
        };
        let timeout = membership.session_timeout;
        !self.shared.state.is_controller()
            || (self.others.values()).any(|other| other.health(timeout) != Some(Health::Dead))
    }

    /// Polls the controller role, the registrations and the assignment. Returns whether the view is
    /// up to date.
    async fn poll_cluster(&mut self, membership: &Membership) -> bool {
        // Read the controller role first, so that its holder's registration is at least as new.
        let role = self.read_controller_role().await;
        let now = self.shared.files.clock.monotonic();
        // Count time only while this broker's own heartbeat succeeds, and cap each step: a stalled
        // volume or a pause of this process must not make the others look dead.
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.polled_at, now));
        let (interval, timeout) = (membership.heartbeat_interval, membership.session_timeout);
        let limit = interval / if self.is_idle { 1 } else { 2 };
        let elapsed = elapsed.min(limit) * u32::from(self.heartbeat_ok && now >= self.grace_until);
        self.read_registrations(role, elapsed).await;
        self.publish_roster(membership, role, elapsed);
        let is_clustered = self.is_clustered();
        // `is_shared`: the cluster has had several brokers at some time.
        let must_follow = is_clustered || self.shared.view.borrow().assignment.is_shared;
        let is_current = !must_follow
            || self.follow_assignment().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to read the cluster assignment");
                false
            });
        // Trust the view only until the others could declare this broker dead.
        let state = &self.shared.state;
        match (is_clustered, is_current) {
            (false, _) => state.set_lease(None),
            (true, true) => state.set_lease(Some(self.heartbeat_at + timeout)),
            // This was a single broker, and another one has replaced it.
            (true, false) if !self.last_prefix.1 => state.set_lease(Some(now)),
            (true, false) => {}
        }
        self.is_idle = membership.polls_sparingly
            && is_current
            && now >= self.changed_at + timeout
            && !liveness::is_any_overdue(&self.others, (interval, timeout));
        self.read_secret().await;
        is_current
    }

    /// Whether to skip reading the controller role. That is safe while idle, because the role
    /// cannot become vacant without a roster change, which ends the idle period.
    fn skips_role_read(&self) -> bool {
        self.shared.state.is_controller() || self.is_idle
    }

    /// Reads the state of the controller role; `None` if the read is skipped or fails.
    async fn read_controller_role(&self) -> Option<ControllerRole> {
        if self.skips_role_read() {
            return None;
        }
        let owned = &self.shared.owned_files;
        let highest_claim = owned.highest_claim(Area::Controller).await.ok()?;
        let holder = match owned.current_owner(Area::Controller).await {
            Ok(holder) => holder,
            // The owner file is not synced, so a power cut may tear it.
            Err(OwnedError::Damaged { .. }) => None,
            Err(_) => return None,
        };
        Some(ControllerRole {
            holder,
            highest_claim,
        })
    }

    async fn read_registrations(&mut self, role: Option<ControllerRole>, elapsed: Duration) {
        let files = &self.shared.files;
        // A listing may be stale or fail, so it is only one source of ids.
        let mut ids = BTreeSet::new();
        if !self.is_idle || self.shared.state.is_controller() {
            let listed = files.volume.list(&layout::brokers_dir()).await;
            ids.extend(registration::ids(&listed.unwrap_or_default()));
        }
        ids.extend(self.others.keys());
        let view = self.shared.view.borrow().clone();
        ids.extend(view.assignment.brokers.iter().map(|broker| broker.id));
        ids.extend(role.and_then(|role| Some(role.holder?.broker)));
        ids.remove(&files.broker);
        let reads = join_all(ids.iter().map(|id| registration::read_one(files, *id))).await;
        for (id, read) in ids.into_iter().zip(reads) {
            match read {
                Ok(found) => {
                    liveness::observe(&mut self.others, id, found.and_then(Result::ok), elapsed);
                }
                Err(error) => tracing::debug!(%error, "failed to read a broker's registration"),
            }
        }
    }

    /// Advances the election, and publishes its result with the current members.
    fn publish_roster(
        &mut self,
        membership: &Membership,
        role: Option<ControllerRole>,
        elapsed: Duration,
    ) {
        let (own, members) = (self.shared.files.broker, self.members());
        let times = (membership.heartbeat_interval, membership.session_timeout);
        let controller = role.and_then(|role| role.holding_member(&members));
        // A follower is the recorded holder if it won the election and then failed to load.
        let is_vacant = controller.is_none_or(|it| it.id == own) && !self.skips_role_read();
        let rejected_by = controller.filter(|one| one.is_live() && one.incompatibility.is_some());
        let role = role.filter(|_| self.heartbeat_ok && !self.shared.state.is_controller());
        // Set if this broker should now try to become the controller, under that election number.
        let claim_number =
            role.and_then(|role| self.election.step(own, role, &members, elapsed, times));
        let next = Roster {
            rejected_by: rejected_by.cloned(),
            claim_number: claim_number.or(self.roster.borrow().claim_number),
            members,
        };
        let changes = |roster: &mut Roster| std::mem::replace(roster, next) != *roster;
        if self.roster.send_if_modified(changes) || is_vacant {
            self.changed_at = self.polled_at;
        }
    }

    fn members(&self) -> Vec<Member> {
        let (own, context) = (self.heartbeat.registration(), &self.shared.context);
        let info = own.member();
        let member = |registration: &Registration, health, conflict| {
            let theirs = registration.member();
            let peer_versions = theirs.iter().flat_map(|it| &it.peer_versions);
            Member {
                id: registration.id,
                instance: registration.instance,
                health,
                listeners: registration.listeners.clone(),
                version: registration.version.clone(),
                peer_version: peer_versions.copied().max().unwrap_or(0),
                shards: theirs.as_ref().map_or(context.config.shards, |m| m.shards),
                archive: theirs.as_ref().and_then(|it| it.archive.clone()),
                lacks_tls: theirs.as_ref().is_some_and(|it| it.lacks_tls),
                store: (theirs.as_ref().map(|it| it.store_report.clone())).unwrap_or_default(),
                rack: (theirs.as_ref().map(|it| it.rack.clone())).unwrap_or_default(),
                peer: theirs.and_then(|theirs| theirs.peer),
                incompatibility: conflict,
            }
        };
        let health = if info.as_ref().is_some_and(|info| info.draining) {
            Health::Draining
        } else {
            Health::Alive
        };
        let mut members = vec![member(own, Some(health), None)];
        if let (Some(membership), Some(info)) = (context.shared_membership(), &info) {
            members.extend(self.others.values().map(|other| {
                let conflict =
                    membership::incompatibility(info, &own.listeners, &other.registration);
                let health = other.health(membership.session_timeout);
                member(&other.registration, health, conflict)
            }));
        }
        members.sort_by_key(|member| member.id);
        members
    }

    /// Publishes the assignment on the volume if it is newer. Returns whether the view includes it.
    async fn follow_assignment(&mut self) -> Result<bool, VolumeError> {
        let (files, path) = (&self.shared.files, StateFile::Assignment.path());
        let empty_since = self.empty_since.take();
        let prefix = files.volume.open(&path).await?.read_at(0, PREFIX_LEN).await;
        let current = self.shared.view.borrow().assignment.epoch_and_version();
        // On NFS that read fails if the file was just replaced.
        if prefix.is_ok_and(|prefix| prefix == self.last_prefix.0) && self.last_prefix.1 {
            return Ok(true);
        }
        let bytes = files.volume.read(&path, AssignmentFile::LEN_MAX).await?;
        // A network file system may briefly show a replaced file as empty.
        let now = files.clock.monotonic();
        self.empty_since = bytes.is_empty().then(|| empty_since.unwrap_or(now));
        if self
            .empty_since
            .is_some_and(|since| now < since + HEARTBEAT_INTERVAL)
        {
            return Ok(false);
        }
        let prefix = bytes.slice(..bytes.len().min(PREFIX_LEN));
        let is_included = match format::decode::<AssignmentFile>(&bytes) {
            Ok(file) if (file.controller_epoch, file.assignment_version) <= current => true,
            Ok(file) => match sharing::view_of(&file) {
                Some(view) => {
                    // Sync first: if a power cut undid this assignment, its epochs could be reused.
                    files.volume.sync_dir(&path.parent()).await?;
                    node_state::publish_view(&self.shared.view, view);
                    true
                }
                // Written by the controller of an unshared volume, which may be this process.
                None => file.controller == files.broker,
            },
            Err(error) => {
                // A replaced owner's writes are fenced, so serving with the last view is safe.
                files
                    .report_corrupt(&path, error.to_string(), Some(bytes))
                    .await;
                true
            }
        };
        self.last_prefix = (prefix, is_included);
        Ok(is_included)
    }

    /// Reads the cluster secret once per controller epoch, because a new controller replaces a
    /// secret that it cannot read, and once per minute, because an operator may replace it.
    async fn read_secret(&mut self) {
        let assignment = self.shared.view.borrow().assignment.clone();
        let minute = self.shared.files.clock.monotonic().as_secs() / 60;
        let now = Some((assignment.controller_epoch, minute));
        if !assignment.is_shared || self.secret_read == now {
            return;
        }
        match sharing::read_secret(&self.shared.files).await {
            Ok(Some(secret)) => {
                self.shared.state.set_secret(secret);
                self.secret_read = now;
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "failed to read the cluster secret"),
        }
    }
}
