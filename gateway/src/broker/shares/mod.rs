//! The partition leader's side of share groups: sessions, and a [`Window`] of locks for each group
//! and partition in use. One task per group (`keeper`) has the coordinator store the windows,
//! and another (`courier`) writes its dead letters.

mod acquire;
mod courier;
mod keeper;
mod letters;
mod target;

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::group::consumer::{Partition as Key, Partitions};
use coordinator::machine::group::share::{
    AckError, Acknowledgement, OffsetReset, Rules, SessionError, SessionKey, Sessions, Window,
};
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

pub(crate) use self::acquire::Delivery;
use super::Broker;
use crate::partition::{Isolation, Partition, ReadError};
use crate::protocol::api::ConnectionContext;

/// Why a request failed on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShareError {
    /// The group does not exist, or has no window to acknowledge in.
    Unknown,
    /// The window was discarded. Its last changes may or may not be stored.
    Lost,
    /// The group has reached its size limit.
    Full,
    Ack(AckError),
}

/// The state of all share groups on this leader.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// Each has a token that is cancelled when it or its connection ends.
    sessions: Sessions<(CancellationToken, DropGuard)>,
    groups: BTreeMap<Arc<str>, Group>,
}

/// Only the group's keeper removes it, or one of its partitions.
#[derive(Debug, Default)]
struct Group {
    partitions: BTreeMap<Key, SharePartition>,
    wake_keeper: Arc<Notify>,
    /// Wakes fetches, because records may have become available.
    changed: watch::Sender<()>,
    has_courier: bool,
    /// Why its dead letters are not written.
    problem: Option<String>,
}

#[derive(Debug)]
struct SharePartition {
    log: Arc<Partition>,
    /// The start offset if the coordinator has none.
    proposed_start: i64,
    /// The token and the window, once the coordinator has opened it.
    open: Option<(Uuid, Window)>,
    /// They wait for the next update.
    waiters: Vec<oneshot::Sender<Result<(), ShareError>>>,
    /// When a member last used it, in monotonic milliseconds.
    used_ms: u64,
    /// Members take turns to read, because each would read the same records.
    read_turn: Arc<Semaphore>,
    /// From the last read; it sizes the next one.
    bytes_per_offset: usize,
}

/// The outcome of a window's next update, which covers all its changes so far.
#[derive(Debug)]
pub(crate) struct Stored(oneshot::Receiver<Result<(), ShareError>>);

impl Stored {
    pub(crate) async fn wait(self) -> Result<(), ShareError> {
        self.0.await.unwrap_or(Err(ShareError::Lost))
    }
}

impl Group {
    fn next_update(&mut self, key: Key) -> Stored {
        let (sender, receiver) = oneshot::channel();
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.waiters.push(sender);
        }
        self.wake_keeper.notify_one();
        Stored(receiver)
    }

    fn release(&mut self, ends: impl Fn(&str, u64) -> bool, rules: &Rules) {
        for (_, window) in self.partitions.values_mut().flat_map(|it| &mut it.open) {
            if window.release(&ends, rules) {
                self.changed.send_replace(());
                self.wake_keeper.notify_one();
            }
        }
    }
}

/// One request's access to its member's session and windows.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub(crate) broker: Arc<Broker>,
    pub(crate) key: SessionKey,
    pub(crate) rules: Rules,
    pub(crate) ended: CancellationToken,
}

impl Session {
    /// Counts a request in its session, which epoch 0 opens. `changes` are the listed and the
    /// forgotten partitions. Also returns those that the session has gained.
    pub(crate) fn enter(
        broker: &Arc<Broker>,
        connection: &ConnectionContext,
        (key, epoch): (SessionKey, i32),
        changes: (&[Key], &[Key]),
    ) -> Result<(Self, Partitions), SessionError> {
        let rules = broker.groups.share_rules(&key.0);
        let sessions = &mut broker.shares.lock().sessions;
        if epoch == 0 {
            let max = broker.groups.consumer_config().share.max_sessions;
            let ended = connection.turns.read_ended.child_token();
            sessions.open(
                key.clone(),
                (ended.clone(), ended.clone().drop_guard()),
                max,
            )?;
            let (weak, key) = (Arc::downgrade(broker), key.clone());
            let task = async move {
                ended.cancelled().await;
                // A shutdown is not the member's failure, and must not use up a delivery.
                if let Some(broker) = weak.upgrade().filter(|it| !it.is_stopping()) {
                    broker.close_ended_session(&key);
                }
            };
            drop(broker.env.runtime.spawn("share-session", Box::pin(task)));
        }
        let added = sessions.advance(&key, epoch, changes)?;
        let (_, (ended, _)) = sessions.get(&key).ok_or(SessionError::NotFound)?;
        let (broker, ended) = (broker.clone(), ended.clone());
        Ok((
            Self {
                broker,
                key,
                rules,
                ended,
            },
            added,
        ))
    }

    /// Ends the session, and releases the member's records.
    pub(crate) fn close(&self) {
        self.ended.cancel();
        self.broker.close_ended_session(&self.key);
    }

    pub(crate) fn partitions(&self) -> Vec<Key> {
        let sessions = &self.broker.shares.lock().sessions;
        sessions
            .get(&self.key)
            .into_iter()
            .flat_map(|it| it.0)
            .copied()
            .collect()
    }

    pub(crate) fn acknowledge(
        &self,
        key: Key,
        acks: &[Acknowledgement],
    ) -> Result<Stored, ShareError> {
        let now_ms = self.broker.groups.now().mono_ms;
        let applied = self.with_group(|group| {
            let partition = group.partitions.get_mut(&key)?;
            let (_, window) = partition.open.as_mut()?;
            let applied = window.acknowledge(&self.key.1, acks, &self.rules, now_ms);
            partition.used_ms = now_ms;
            group.changed.send_replace(());
            Some(applied.map(|()| group.next_update(key)))
        });
        applied.ok_or(ShareError::Unknown)?.map_err(ShareError::Ack)
    }

    /// Whether the group has a window on this log.
    pub(crate) fn is_open(&self, key: Key, log: &Arc<Partition>) -> bool {
        let is_open = |it: &SharePartition| it.open.is_some() && Arc::ptr_eq(&it.log, log);
        self.with_group(|group| group.partitions.get(&key).map(is_open)) == Some(true)
    }

    /// Subscribes to the changes of the group's windows, if it has any.
    pub(crate) fn watch(&self) -> Option<watch::Receiver<()>> {
        self.with_group(|group| Some(group.changed.subscribe()))
    }

    fn with_group<R>(&self, apply: impl FnOnce(&mut Group) -> Option<R>) -> Option<R> {
        self.broker.with_share_group(&self.key.0, apply)
    }
}

impl Broker {
    /// Opens a group's window on a log, or checks that no reset has invalidated it.
    pub(crate) async fn open_window(
        self: &Arc<Self>,
        id: &Arc<str>,
        key: Key,
        log: &Arc<Partition>,
    ) -> Result<Stored, ReadError> {
        let (now, visible) = (self.groups.now(), log.visible());
        let proposed_start = match self.groups.share_rules(id).offset_reset {
            OffsetReset::Earliest => visible.log_start,
            OffsetReset::ByDuration(age_ms) => {
                let since_ms = now.wall_ms.saturating_sub(age_ms).max(0);
                let found = log
                    .offset_for_timestamp(since_ms, Isolation::ReadUncommitted)
                    .await?;
                if found.offset < 0 {
                    visible.high_watermark
                } else {
                    found.offset
                }
            }
            _ => visible.high_watermark,
        };
        let groups = &mut self.shares.lock().groups;
        let group = groups
            .entry(id.clone())
            .or_insert_with(|| keeper::start(self, id));
        group
            .partitions
            .entry(key)
            .or_insert_with(|| SharePartition {
                log: log.clone(),
                proposed_start,
                open: None,
                waiters: Vec::new(),
                used_ms: now.mono_ms,
                read_turn: Arc::new(Semaphore::new(1)),
                bytes_per_offset: 128,
            });
        Ok(group.next_update(key))
    }

    fn with_share_group<R>(
        &self,
        id: &str,
        apply: impl FnOnce(&mut Group) -> Option<R>,
    ) -> Option<R> {
        apply(self.shares.lock().groups.get_mut(id)?)
    }

    /// Does nothing if a new session has replaced it, and so has taken over its records.
    fn close_ended_session(&self, key: &SessionKey) {
        let (rules, mut shares) = (self.groups.share_rules(&key.0), self.shares.lock());
        if shares
            .sessions
            .get(key)
            .is_some_and(|(_, (ended, _))| ended.is_cancelled())
        {
            shares.sessions.close(key);
            if let Some(group) = shares.groups.get_mut(&key.0) {
                group.release(|member, _| *member == *key.1, &rules);
            }
        }
    }
}
