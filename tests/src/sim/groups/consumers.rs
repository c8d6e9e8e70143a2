//! Members of a group with the consumer protocol or the streams protocol. They commit through the
//! same ledger as classic members, with member epochs for generations.
//!
//! If two members believe that they have one partition, the one that got it first must have been
//! removed: none of its later commits may succeed.

use std::collections::BTreeMap;

use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;

use super::{
    Connection, Ledger, MemberContext, Membership, REBALANCE_MS, RETRIABLE, UNKNOWN_MEMBER_ID,
    commit, fetch_offset, group_id, text, topic_name,
};
use crate::sim::clients::REQUEST_TIMEOUT;

pub(crate) const GROUP: &str = "consumers";
/// The settings of every broker.
pub(crate) const SETTINGS: [(&str, &str); 5] = [
    ("group.consumer.session.timeout.ms", "400"),
    ("group.consumer.min.session.timeout.ms", "400"),
    ("group.consumer.heartbeat.interval.ms", "50"),
    ("group.consumer.min.heartbeat.interval.ms", "50"),
    ("group.consumer.assignment.interval.ms", "30"),
];
const FENCED_INSTANCE_ID: i16 = 82;
const FENCED_MEMBER_EPOCH: i16 = 110;
const UNRELEASED_INSTANCE_ID: i16 = 111;

#[derive(Debug, Default)]
pub(super) struct MemberView {
    /// The member's partitions, each with the epoch at which it was assigned.
    owned: BTreeMap<i32, i32>,
    /// Another member was later assigned one of them.
    is_replaced: bool,
}

impl Ledger {
    /// Whether every partition is owned by exactly one member.
    pub(crate) fn is_fully_assigned(&self, partitions: u32) -> bool {
        let inner = self.0.lock();
        let all = inner.views.values().flat_map(|it| it.owned.keys().copied());
        let mut all: Vec<_> = all.collect();
        all.sort_unstable();
        all.into_iter().eq((0..).take(partitions as usize))
    }

    fn update_view(&self, number: u32, epoch: i32, partitions: &[i32]) {
        let views = &mut self.0.lock().views;
        let mut own = views
            .remove(&number)
            .filter(|_| epoch > 0)
            .unwrap_or_default();
        own.owned.retain(|it, _| partitions.contains(it));
        for partition in partitions {
            let since = *own.owned.entry(*partition).or_insert(epoch);
            for other in views.values_mut() {
                if let Some(theirs) = other.owned.get(partition) {
                    own.is_replaced |= since < *theirs;
                    other.is_replaced |= *theirs <= since;
                }
            }
        }
        views.insert(number, own);
    }

    fn is_replaced(&self, number: u32) -> bool {
        self.0
            .lock()
            .views
            .get(&number)
            .is_some_and(|it| it.is_replaced)
    }
}

/// The response to a heartbeat of either protocol.
pub(super) struct Reply {
    pub(super) code: i16,
    pub(super) epoch: i32,
    pub(super) given: Option<Vec<i32>>,
}

pub(super) struct Consumer {
    pub(super) context: MemberContext,
    is_streams: bool,
    pub(super) member: Membership,
    pub(super) owned: Vec<i32>,
    /// The partitions of a streams member's standby tasks.
    pub(super) standby: Vec<i32>,
    /// The owned partitions whose committed offset it has fetched.
    positioned: Vec<i32>,
    incarnation: u32,
    /// A response or the broker was lost, so the next request repeats everything.
    needs_full_request: bool,
    /// A request that timed out may still arrive, and report that the member has no partitions.
    has_stray_request: bool,
}

/// Runs a member for ever: it joins, commits, exceeds its session timeout, leaves and rejoins.
/// Member 0 is static.
pub(crate) async fn member(context: MemberContext, is_streams: bool) {
    let client = context.client.clone();
    let mut consumer = Consumer {
        context,
        member: Membership::default(),
        is_streams,
        owned: Vec::new(),
        standby: Vec::new(),
        positioned: Vec::new(),
        incarnation: 0,
        needs_full_request: true,
        has_stray_request: false,
    };
    consumer.new_incarnation();
    loop {
        let connection = client.connect().await;
        while consumer.poll(&connection).await.is_some() {
            client.pause(10, 60).await;
        }
        consumer.needs_full_request = true;
        client.pause(1, 20).await;
    }
}

impl Consumer {
    pub(super) fn is_static(&self) -> bool {
        self.context.number == 0
    }

    fn new_incarnation(&mut self) {
        self.incarnation += 1;
        self.member.id = text(&format!("{}-{}", self.context.number, self.incarnation));
        self.has_stray_request = false;
        self.standby.clear();
        self.apply_assignment(0, Vec::new());
    }

    fn apply_assignment(&mut self, epoch: i32, partitions: Vec<i32>) {
        let MemberContext {
            client,
            ledger,
            number,
            ..
        } = &self.context;
        self.member.generation = epoch;
        ledger.update_view(*number, epoch, &partitions);
        let mut owner = self.member.clone();
        if self.is_static() {
            // Its replacement continues at the same epoch.
            owner.id = text("static");
        }
        ledger.assigned(client, GROUP, &owner, &partitions);
        self.positioned.retain(|it| partitions.contains(it));
        self.owned = partitions;
    }

    /// Sends one heartbeat and perhaps commits or leaves; `None` when the client must reconnect.
    async fn poll(&mut self, connection: &Connection) -> Option<()> {
        let MemberContext {
            client,
            ledger,
            target,
            number,
            ..
        } = self.context.clone();
        let response = self.heartbeat(connection, self.member.generation).await?;
        match response.code {
            0 => {
                let given = response.given.unwrap_or_else(|| self.owned.clone());
                self.apply_assignment(response.epoch, given);
                self.needs_full_request = false;
            }
            UNRELEASED_INSTANCE_ID if self.is_static() => {}
            UNKNOWN_MEMBER_ID | FENCED_INSTANCE_ID => self.new_incarnation(),
            FENCED_MEMBER_EPOCH if self.has_stray_request => self.new_incarnation(),
            code if RETRIABLE.contains(&code) => return None,
            code => client.history.violation(&format!("a heartbeat got {code}")),
        }
        let key = |partition: i32| (GROUP.to_owned(), target.name.clone(), partition);
        for partition in self.owned.clone() {
            if !self.positioned.contains(&partition) {
                let fetched = fetch_offset(&client, &ledger, connection, &key(partition)).await?;
                let generation = (connection.server, self.member.generation);
                ledger.record_start(&client, &key(partition), generation, &fetched);
                self.positioned.push(partition);
            }
        }
        let has_faults = !client.net.faults_stopped();
        if has_faults && client.world.chance(3) {
            // May exceed the session timeout.
            client.pause(300, 900).await;
        }
        if !self.owned.is_empty() && client.world.chance(50) {
            let key = key(self.owned[client.world.index(self.owned.len())]);
            let is_replaced = ledger.is_replaced(number) && !self.has_stray_request;
            if commit(&client, &ledger, connection, &key, &self.member).await? == 0 && is_replaced {
                client
                    .history
                    .violation(&format!("{key:?}: two members own partitions"));
            }
        }
        if has_faults && client.world.chance(3) {
            self.apply_assignment(0, Vec::new());
            let left = self
                .heartbeat(connection, if self.is_static() { -2 } else { -1 })
                .await;
            self.new_incarnation();
            left?;
        }
        Some(())
    }

    async fn heartbeat(&mut self, connection: &Connection, epoch: i32) -> Option<Reply> {
        let client = self.context.client.clone();
        let sent = client.env.clock.monotonic();
        let reply = if self.is_streams {
            self.streams_heartbeat(connection, epoch).await
        } else {
            self.consumer_heartbeat(connection, epoch).await
        };
        let Some(reply) = reply else {
            self.has_stray_request |= client.env.clock.monotonic() >= sent + REQUEST_TIMEOUT;
            return None;
        };
        (client.world).note(&format!(
            "heartbeat {} {epoch} {:?}: {} {}",
            self.member.id, self.owned, reply.code, reply.epoch
        ));
        Some(reply)
    }

    async fn consumer_heartbeat(&self, connection: &Connection, epoch: i32) -> Option<Reply> {
        let MemberContext { client, target, .. } = &self.context;
        let owned = TopicPartitions::default().with_topic_id(target.id);
        let owned = (epoch > 0).then(|| owned.with_partitions(self.owned.clone()));
        let mut request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(GROUP))
            .with_member_id(self.member.id.clone())
            .with_instance_id(self.is_static().then(|| text("static")))
            .with_member_epoch(epoch)
            .with_topic_partitions(Some(owned.into_iter().collect()));
        if self.needs_full_request || epoch == 0 {
            request.rebalance_timeout_ms = REBALANCE_MS;
            // No broker is in the last rack.
            let rack = [Some("a"), Some("b"), None, Some("c")][self.context.number as usize % 4];
            request.rack_id = rack.map(text);
            request.subscribed_topic_names = Some(vec![topic_name(&target.name)]);
        }
        let request = ApiRequest::ConsumerGroupHeartbeat(Box::new(request));
        let ApiResponse::ConsumerGroupHeartbeat(it) = client.call(connection, request, 1).await?
        else {
            return None;
        };
        let topics = it.assignment.map(|it| it.topic_partitions.into_iter());
        Some(Reply {
            code: it.error_code,
            epoch: it.member_epoch,
            given: topics.map(|it| it.flat_map(|it| it.partitions).collect()),
        })
    }
}
