//! The task that writes a group's dead letters, at least once each (INV-G5).
//!
//! A record that awaits its dead letter is a state of the window, and is stored with it. The
//! courier writes the letter once that state is durable, and finishes the record once the letter
//! is. The coordinator reminds the leaders of stored ones, which may have no window open.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordinator::machine::group::share::{DeadLetterRules, DeadLetters};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use store_adapter::fault::{Flaw, has_flaw};
use uuid::Uuid;

use super::letters::{Draft, Letters, PASS_BYTES};
use super::target::{batch_bytes_max, failed};
use super::{Broker, Group, Key, Stored};
use crate::broker::link::PEER_TIMEOUT;
use crate::broker::link::message::{Obstacle, Request};
use crate::broker::{HostedTopic, OwnershipChecks};
use crate::partition::{Isolation, Partition, ReadError};

/// Dead letters are collected for this long, so that they share a write.
const LINGER: Duration = Duration::from_millis(50);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const REMINDER_INTERVAL: Duration = Duration::from_secs(3);
/// The partitions whose dead letters are in memory at once.
const CONCURRENCY: usize = 16;

/// The pending dead letters of one window.
struct Job {
    key: Key,
    token: Uuid,
    log: Arc<Partition>,
    pending: Vec<DeadLetters>,
}

impl Group {
    pub(super) fn dead_letters(&self) -> i64 {
        let windows = self.partitions.values().flat_map(|it| &it.open);
        windows
            .flat_map(|it| it.1.dead_letters())
            .map(|it| it.count())
            .sum()
    }

    /// Each job may run once its [`Stored`] succeeds.
    fn jobs(&mut self) -> Vec<(Job, Stored)> {
        let jobs = self.partitions.iter().filter_map(|(key, it)| {
            let (token, window) = it.open.as_ref()?;
            let pending: Vec<_> = window.dead_letters().collect();
            (!pending.is_empty()).then(|| Job {
                key: *key,
                token: *token,
                log: it.log.clone(),
                pending,
            })
        });
        let jobs = jobs.collect::<Vec<_>>().into_iter();
        jobs.map(|job| {
            let stored = self.next_update(job.key);
            (job, stored)
        })
        .collect()
    }
}

/// Runs until the group has no dead letters. The group is kept until then.
pub(super) async fn run(broker: Weak<Broker>, id: Arc<str>) {
    let mut pause = LINGER;
    while let Some(broker) = broker.upgrade() {
        tokio::select! {
            biased;
            () = broker.stopping() => return,
            () = broker.env.clock.sleep(pause) => {}
        }
        let jobs = broker.with_share_group(&id, |group| {
            let jobs = group.jobs();
            group.has_courier = !jobs.is_empty();
            group.problem.take_if(|_| jobs.is_empty());
            // The last finished records are saved at once, because a reset waits for that.
            group.wake_keeper.notify_one();
            group.has_courier.then_some(jobs)
        });
        let Some(jobs) = jobs else { return };
        let problem = broker.deliver_all(&id, jobs).await.err();
        pause = problem.as_ref().map_or(LINGER, |_| RETRY_BACKOFF);
        let before = broker.with_share_group(&id, |it| {
            std::mem::replace(&mut it.problem, problem.clone())
        });
        if let Some(problem) = problem.filter(|it| before.as_ref() != Some(it)) {
            tracing::warn!("{problem}; retrying");
        }
    }
}

impl Broker {
    /// Fails with a description of the first obstacle.
    async fn deliver_all(
        self: &Arc<Self>,
        id: &str,
        jobs: Vec<(Job, Stored)>,
    ) -> Result<(), String> {
        let mut durable = Vec::new();
        for (job, stored) in jobs {
            durable.extend(stored.wait().await.is_ok().then_some(job));
        }
        let Some(rules) = self.groups.dead_letter_rules(id) else {
            for job in &durable {
                self.discard(id, job, "the group has no dead-letter topic any more");
            }
            return Ok(());
        };
        let describe = |it| {
            format!(
                "group {id:?} cannot write dead letters to {:?}: {it}",
                rules.topic
            )
        };
        let target = self.target(&rules.topic).await.map_err(describe)?;
        let writes = durable
            .into_iter()
            .map(|job| Box::pin(self.deliver(id, job, &rules, &target)));
        let outcomes: Vec<_> = futures_util::stream::iter(writes.collect::<Vec<_>>())
            .buffered(CONCURRENCY)
            .collect()
            .await;
        outcomes
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(describe)
    }

    async fn deliver(
        &self,
        id: &str,
        job: Job,
        rules: &DeadLetterRules,
        target: &HostedTopic,
    ) -> Result<(), Obstacle> {
        if job.key.0 == target.id {
            self.discard(id, &job, "they are from the dead-letter topic itself");
            return Ok(());
        }
        let mut draft = Draft {
            group: id.to_owned(),
            topic: job.log.topic().to_string(),
            partition: job.key.1,
            pending: job.pending.clone(),
            copies_records: rules.copies_records,
            originals: Vec::new(),
            end: i64::MAX,
            batch_bytes_max: batch_bytes_max(target),
            now_ms: self.env.clock.wall_ms(),
        };
        if rules.copies_records {
            read_originals(&job.log, &mut draft).await.map_err(failed)?;
        }
        let batches = if draft.originals.is_empty() {
            draft.build()
        } else {
            let built = job.log.on_thread(move || draft.build()).await;
            built.ok_or_else(|| failed("no thread could be started"))?
        };
        for Letters { batch, end } in batches {
            if has_flaw(Flaw::DeadLetterForgotten) {
                self.finish(id, &job, end);
            }
            self.send_letters(target, job.key.1, batch.bytes()).await?;
            self.finish(id, &job, end);
        }
        Ok(())
    }

    fn discard(&self, group: &str, job: &Job, reason: &str) {
        let count: i64 = job.pending.iter().map(DeadLetters::count).sum();
        let topic = &**job.log.topic();
        tracing::warn!(
            group,
            topic,
            partition = job.key.1,
            count,
            "discarded dead letters: {reason}"
        );
        self.finish(group, job, i64::MAX);
    }

    /// Finishes the records of a job below `end`.
    fn finish(&self, id: &str, job: &Job, end: i64) {
        self.with_share_group(id, |group| {
            let open = group.partitions.get_mut(&job.key)?.open.as_mut();
            let (_, window) = open.filter(|it| it.0 == job.token)?;
            let pending = job.pending.iter();
            window.settle(pending.map(|it| it.offsets.start..it.offsets.end.min(end)));
            group.changed.send(()).ok()
        });
    }

    /// The dead letters that this broker has yet to write, and why it cannot.
    pub(crate) fn pending_dead_letters(&self) -> (i64, Option<String>) {
        let groups = &self.shares.lock().groups;
        let count = groups.values().map(Group::dead_letters).sum();
        (count, groups.values().find_map(|it| it.problem.clone()))
    }

    pub(in crate::broker) fn start_dead_letter_reminders(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let clock = self.env.clock.clone();
        let task = async move {
            loop {
                clock.sleep(REMINDER_INTERVAL).await;
                let Some(broker) = weak.upgrade() else { return };
                let groups = broker.groups.groups_with_dead_letters();
                join_all(groups.iter().map(|it| broker.remind_leaders(it.0, it.1))).await;
            }
        };
        let task = self.stopping.clone().run_until_cancelled_owned(task);
        drop(self.env.runtime.spawn(
            "dead-letters",
            Box::pin(async { task.await.unwrap_or_default() }),
        ));
    }

    async fn remind_leaders(self: &Arc<Self>, group: &Arc<str>, keys: &[Key]) {
        let mut by_leader = BTreeMap::<_, Vec<Key>>::new();
        for key in keys {
            if let Some(topic) = self.topic_by_id(key.0)
                && let Some(log) = topic.any_partition(key.1)
            {
                by_leader
                    .entry(self.routing().leader(log).0.0)
                    .or_default()
                    .push(*key);
            }
        }
        let remind = async |(leader, keys): (i32, Vec<Key>)| match self.cluster_link() {
            Some(link) if leader != self.id.0 => {
                let request = Request::DeadLettersPending(group.clone(), keys);
                drop(
                    link.call(store_adapter::ids::BrokerId(leader), &request, PEER_TIMEOUT)
                        .await,
                );
            }
            _ => self.open_for_dead_letters(group, &keys).await,
        };
        join_all(by_leader.into_iter().map(remind)).await;
    }

    /// Opens a group's windows on those of the partitions that this broker leads.
    pub(crate) async fn open_for_dead_letters(self: &Arc<Self>, group: &Arc<str>, keys: &[Key]) {
        let mut checks = OwnershipChecks::new();
        for key in keys {
            if self
                .with_share_group(group, |it| it.partitions.get(key).map(drop))
                .is_none()
                && let Some(topic) = self.topic_by_id(key.0)
                && let Some(Ok(log)) = topic.partition(key.1)
                && self
                    .confirm_leader(&topic, key.1, &mut checks)
                    .await
                    .is_ok()
            {
                // The next reminder repeats what fails.
                drop(self.open_window(group, *key, &log).await);
            }
        }
    }
}

/// Reads from the first pending record on, and ends the draft where the read does.
async fn read_originals(log: &Partition, draft: &mut Draft) -> Result<(), ReadError> {
    let from = draft.pending.first().map_or(0, |it| it.offsets.start);
    let log_start = log.visible().log_start;
    if from < log_start {
        draft.end = log_start;
        return Ok(());
    }
    let (batches, end) = log
        .read_deliverable(from, PASS_BYTES, Isolation::ReadUncommitted)
        .await?;
    draft.originals = batches.into_iter().map(|it| it.bytes).collect();
    draft.end = end.max(from + 1);
    Ok(())
}
