//! A member of the share group. It accepts, releases, rejects and renews records, stalls past its
//! locks, and vanishes. Once faults have ended, it accepts everything.

use std::collections::{BTreeMap, BTreeSet};

use gateway::wire::segment::Segment;
use gateway::wire::share::{AckRequest, FetchRequest};
use kafka_protocol::messages::ShareGroupHeartbeatRequest;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;

use super::ledger::{Ack, Held};
use super::{GROUP, ShareGroup};
use crate::raw::ops::topic_name;
use crate::sim::check::Failure;
use crate::sim::clients::read_batches;
use crate::sim::groups::RETRIABLE;
use crate::sim::history::TopicPartition;
use crate::sim::net::Connection;

/// UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR and UNKNOWN_TOPIC_ID.
const UNAVAILABLE: [i16; 4] = [3, 6, 56, 100];
/// SHARE_SESSION_NOT_FOUND and INVALID_SHARE_SESSION_EPOCH, after a stray request.
const SESSION_LOST: [i16; 2] = [122, 123];
/// INVALID_REQUEST, for offsets past a reloaded window, and INVALID_RECORD_STATE.
const NOT_HELD: [i16; 2] = [42, 121];
/// One record in this many is always released, so that it reaches the delivery limit.
const POISON_INTERVAL: i64 = 41;

type Assignment = Mutex<BTreeSet<TopicPartition>>;

impl ShareGroup {
    /// Runs one member after another, for ever.
    pub(crate) async fn run_member(self) {
        let client = &self.client;
        loop {
            let id = StrBytes::from_string(format!("{:x}", client.world.below(u64::MAX)));
            let assignment = Assignment::default();
            let stay = async {
                let mut epoch = 0;
                loop {
                    let connection = client.connect().await;
                    while let Some(next) =
                        self.heartbeat(&connection, (&id, epoch), &assignment).await
                    {
                        epoch = next;
                        client.pause(50, 200).await;
                    }
                    client.pause(10, 60).await;
                }
            };
            let consume = async {
                while !self.misbehaves(3) {
                    client.pause(10, 60).await;
                    let connection = client.connect().await;
                    let held = assignment.lock().iter().map(|it| (*it, vec![])).collect();
                    let mut session = Session {
                        group: &self,
                        id: &id,
                        connection,
                        epoch: 0,
                        held,
                    };
                    session.run().await;
                }
            };
            tokio::select! {
                biased;
                () = consume => {}
                () = stay => {}
            }
            if client.world.chance(50) {
                let connection = client.connect().await;
                self.heartbeat(&connection, (&id, -1), &assignment).await;
            }
        }
    }

    /// Returns the next member epoch, or `None` when the client must reconnect.
    async fn heartbeat(
        &self,
        connection: &Connection,
        (id, epoch): (&StrBytes, i32),
        assignment: &Assignment,
    ) -> Option<i32> {
        let names: Vec<_> = self.targets.iter().map(|it| topic_name(&it.name)).collect();
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GROUP.into())
            .with_member_id(id.clone())
            .with_member_epoch(epoch)
            .with_subscribed_topic_names((epoch == 0).then_some(names));
        let response = call!(self.client, connection, ShareGroupHeartbeat, 1, request);
        match response.error_code {
            // UNKNOWN_MEMBER_ID and FENCED_MEMBER_EPOCH.
            25 | 110 => return Some(0),
            // GROUP_ID_NOT_FOUND: it leaves before any member has joined.
            69 if epoch < 0 => return None,
            code => self.succeeded("ShareGroupHeartbeat", code, &RETRIABLE)?,
        }
        if let Some(assigned) = &response.assignment {
            let topics = assigned.topic_partitions.iter();
            let all = topics.flat_map(|it| it.partitions.iter().map(|n| (it.topic_id, *n)));
            *assignment.lock() = all.collect();
        }
        Some(response.member_epoch)
    }

    /// Returns `None` for an error, which must be one of `allowed`.
    fn succeeded(&self, what: &str, code: i16, allowed: &[i16]) -> Option<()> {
        if code != 0 && !allowed.contains(&code) {
            self.client.history.violation(&format!("{what} got {code}"));
        }
        (code == 0).then_some(())
    }

    fn misbehaves(&self, percent: u64) -> bool {
        !self.client.net.faults_stopped() && self.client.world.chance(percent)
    }

    fn choose_ack(&self, offset: i64) -> Ack {
        let is_poison = offset % POISON_INTERVAL == 7;
        let odds = [
            (Ack::Release, if is_poison { 100 } else { 10 }),
            (Ack::Reject, 10),
            (Ack::Renew, 3),
        ];
        let chosen = odds.into_iter().find(|it| self.misbehaves(it.1));
        chosen.map_or(Ack::Accept, |it| it.0)
    }
}

/// A share session on one broker, which need not lead any of its partitions.
struct Session<'a> {
    group: &'a ShareGroup,
    id: &'a StrBytes,
    connection: Connection,
    epoch: i32,
    /// Has an entry for each partition of the session.
    held: BTreeMap<TopicPartition, Vec<Held>>,
}

/// The session's next request of either type, which acknowledges every held offset.
macro_rules! next_request {
    ($session:ident, $type:ty) => {{
        let mut request = <$type>::default();
        request.group_id = Some(GROUP.into());
        request.member_id = Some($session.id.clone());
        request.share_session_epoch = $session.epoch;
        $session.epoch += 1;
        for (tp, held) in &$session.held {
            $session.group.ledger.lock().sent(*tp, held);
            let topic = request.topics.push_mut(Default::default());
            let partition = topic.partitions.push_mut(Default::default());
            (topic.topic_id, partition.partition_index) = *tp;
            for run in held.chunk_by(|a, b| a.offset + 1 == b.offset) {
                let it = partition
                    .acknowledgement_batches
                    .push_mut(Default::default());
                (it.first_offset, it.last_offset) = (run[0].offset, run[run.len() - 1].offset);
                it.acknowledge_types = run.iter().map(|it| it.ack as i8).collect();
            }
        }
        request
    }};
}

impl Session<'_> {
    /// Most sessions are abandoned at a random moment, so that some members reach a new leader
    /// while others wait for a paused one.
    async fn run(&mut self) {
        let (client, abandons) = (&self.group.client, self.group.misbehaves(85));
        let polls = async { while !self.held.is_empty() && self.poll().await.is_some() {} };
        tokio::select! {
            biased;
            () = polls => {}
            () = client.pause(100, 1_500), if abandons => {}
        }
    }

    /// Fetches once and processes the records; `None` when the session has ended.
    async fn poll(&mut self) -> Option<()> {
        let (group, client) = (self.group, &self.group.client);
        self.fetch().await?;
        let work_ms = if group.misbehaves(40) { 200 } else { 20 };
        client.pause(0, work_ms).await;
        let is_idle = self.held.values().all(Vec::is_empty);
        if !is_idle && group.misbehaves(6) {
            client.pause(900, 1_200).await;
        }
        // Otherwise the next fetch carries the acknowledgements.
        while self.renews() || client.world.chance(20) {
            self.acknowledge().await?;
        }
        if client.world.chance(if is_idle { 30 } else { 15 }) {
            self.epoch = -1;
            self.acknowledge().await?;
            return None;
        }
        Some(())
    }

    fn renews(&self) -> bool {
        self.held.values().flatten().any(|it| it.ack == Ack::Renew)
    }

    async fn fetch(&mut self) -> Option<()> {
        let (group, world) = (self.group, &self.group.client.world);
        let mut request = next_request!(self, FetchRequest);
        request.max_wait_ms = 150;
        request.min_bytes = [1, 1, 1, 400][world.index(4)];
        request.max_bytes = [300, 1 << 16, 1 << 16][world.index(3)];
        request.max_records = [3, 20, 200][world.index(3)];
        request.batch_size = 5;
        request.added[0] = world.chance(50).into();
        for tp in group.partitions().filter(|it| !self.held.contains_key(it)) {
            let topic = request.forgotten_topics_data.push_mut(Default::default());
            (topic.topic_id, topic.partitions) = (tp.0, vec![tp.1]);
        }
        let began = world.steps();
        let response = call!(group.client, &self.connection, ShareFetch, 2, request);
        group.succeeded("ShareFetch", response.error_code, &SESSION_LOST)?;
        for topic in &response.responses {
            for it in &topic.partitions {
                let tp = (topic.topic_id, it.partition_index);
                self.on_acknowledged(tp, it.acknowledge_error_code);
                if group
                    .succeeded("a fetch", it.error_code, &UNAVAILABLE)
                    .is_none()
                {
                    self.held.remove(&tp);
                } else if let Err(why) = self.on_records(tp, it, began) {
                    let server = self.connection.server;
                    group
                        .client
                        .history
                        .violation(&format!("{why}, by {server}"));
                }
            }
        }
        Some(())
    }

    async fn acknowledge(&mut self) -> Option<()> {
        let (group, mut request) = (self.group, next_request!(self, AckRequest));
        request.added[0] = self.renews().into();
        let response = call!(group.client, &self.connection, ShareAcknowledge, 2, request);
        group.succeeded("ShareAcknowledge", response.error_code, &SESSION_LOST)?;
        for topic in &response.responses {
            for it in &topic.partitions {
                self.on_acknowledged((topic.topic_id, it.partition_index), it.error_code);
            }
        }
        Some(())
    }

    fn on_acknowledged(&mut self, tp: TopicPartition, code: i16) {
        let (group, world) = (self.group, &self.group.client.world);
        let Some(held) = self.held.get_mut(&tp).filter(|it| !it.is_empty()) else {
            return;
        };
        let (id, server) = (self.id, self.connection.server);
        world.note(&format!(
            "share {id} acknowledged {tp:?} {held:?}: {code} by {server}"
        ));
        if !NOT_HELD.contains(&code) {
            group.succeeded("an acknowledgement", code, &UNAVAILABLE);
        }
        group.ledger.lock().responded(tp, held, code, world.steps());
        held.retain(|it| code == 0 && it.ack == Ack::Renew);
        for it in held {
            it.ack = group.choose_ack(it.offset);
        }
    }

    fn on_records(
        &mut self,
        tp: TopicPartition,
        data: &PartitionData,
        began: u64,
    ) -> Result<(), Failure> {
        let (group, client) = (self.group, &self.group.client);
        let mut sent = BTreeSet::new();
        for batch in read_batches(&[Segment::from(data.records.clone().unwrap_or_default())])? {
            for (offset, record) in batch.with_offsets() {
                sent.insert(offset);
                client.history.seen(tp, offset, record);
                if batch.header.is_transactional() {
                    group.txns.check_committed_record(client, offset, record);
                }
            }
        }
        let (id, server) = (self.id, self.connection.server);
        for range in &data.acquired_records {
            let (offsets, count) = (range.first_offset..=range.last_offset, range.delivery_count);
            let event = format!("share {id} acquired {tp:?} {offsets:?} x{count} by {server}");
            client.world.note(&event);
            client.history.record_progress();
            for offset in offsets {
                let ack = sent
                    .get(&offset)
                    .map_or(Ack::Gap, |it| group.choose_ack(*it));
                let held = Held { offset, count, ack };
                group.ledger.lock().delivered(tp, held, began)?;
                self.held.entry(tp).or_default().push(held);
            }
        }
        Ok(())
    }
}
