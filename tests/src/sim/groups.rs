//! Consumer groups: clients that commit and fetch offsets or share partitions as members, and the
//! ledger that validates the responses.
//!
//! The offsets sent for a key only increase, so a fetched offset shows immediately whether an
//! acknowledged commit was lost. A commit that got no response may take effect at any later time,
//! like a request delayed in a network.
//!
//! A member fetches the committed offset of each partition that it is assigned. That offset must
//! never be below a commit accepted from an earlier generation, even if that commit is acknowledged
//! later or only shows up in an OffsetFetch response.

pub(crate) mod consumers;
pub(crate) mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteGroupsRequest, GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::clients::{Client, Target};
use super::net::{Connection, Resource};
use crate::raw::ops::topic_name;

/// The group that has members.
pub(crate) const SHARED_GROUP: &str = "shared";
/// Session and rebalance timeout of members, ms.
const SESSION_MS: i32 = 400;
const REBALANCE_MS: i32 = 600;
/// The number of partitions that members share.
const SHARED_PARTITIONS: i32 = 6;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
pub(super) const RETRIABLE: [i16; 3] = [14, 15, 16];
const REBALANCE_IN_PROGRESS: i16 = 27;
const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;
const GROUP_ID_NOT_FOUND: i16 = 69;
const MEMBER_ID_REQUIRED: i16 = 79;
const STALE_MEMBER_EPOCH: i16 = 113;

/// Group, topic, partition.
type Key = (String, String, i32);

/// A generation of the group: the coordinator's instance number, and the generation ID.
type Generation = (u64, i32);

/// The known state of a key's commits.
#[derive(Debug, Default, Clone)]
struct CommitState {
    sent: i64,
    /// The largest offset that was acknowledged or fetched.
    acked: i64,
    /// Offsets that were sent but never acknowledged.
    unacked: BTreeSet<i64>,
    /// The largest offset sent before the last acknowledged deletion of the group.
    deleted_through: i64,
    /// A deletion was sent but not acknowledged, so it may take effect at any later time.
    may_be_deleted: bool,
    /// A deletion is in flight. Its client may be killed before the response arrives.
    delete_in_flight: bool,
}

#[derive(Debug, Default)]
struct Inner {
    keys: BTreeMap<Key, CommitState>,
    /// The newest generation that each instance has returned for a group.
    generations: BTreeMap<(u64, String), i32>,
    /// Each partition's owner in a generation. Membership is durable, so this holds across servers.
    assigned: BTreeMap<(String, i32), BTreeMap<i32, String>>,
    /// The generation in which a commit of a member was sent, by key and offset.
    sent_in: BTreeMap<(Key, i64), Generation>,
    /// The largest offset known to be accepted in each generation.
    accepted: BTreeMap<Key, BTreeMap<Generation, i64>>,
    /// The lowest offset at which each generation started reading.
    start_offsets: BTreeMap<Key, BTreeMap<Generation, i64>>,
    moves_live: bool,
    /// Each consumer-protocol member's view of its assignment.
    views: BTreeMap<u32, consumers::MemberView>,
    /// Successful heartbeats, by member.
    heartbeats: BTreeMap<u32, u64>,
    reads_started: u64,
    commits: u64,
    fetches: u64,
    deletions: u64,
}

impl Inner {
    /// Records an accepted commit. Fails if a later generation started reading below it.
    fn accept(&mut self, key: &Key, offset: i64) -> Result<(), String> {
        let Some(generation) = self.sent_in.get(&(key.clone(), offset)).copied() else {
            return Ok(());
        };
        let generation = self.order(generation);
        let largest = self.accepted.entry(key.clone()).or_default();
        let largest = largest.entry(generation).or_default();
        *largest = offset.max(*largest);
        let Some(begun) = self.start_offsets.get(key) else {
            return Ok(());
        };
        let mut later = begun.range((Bound::Excluded(generation), Bound::Unbounded));
        match later.find(|(_, at)| **at < offset) {
            Some((reader_generation, at)) => Err(rewind_message(
                key,
                (*reader_generation, *at),
                (generation, offset),
            )),
            None => Ok(()),
        }
    }

    /// With several brokers a group may move to an older process, so only the generation ID counts.
    fn order(&self, (server, number): Generation) -> Generation {
        (if self.moves_live { 0 } else { server }, number)
    }

    /// Records where a generation starts reading. Fails if an earlier one committed past that.
    fn record_start(
        &mut self,
        key: &Key,
        reader_generation: Generation,
        at: i64,
    ) -> Result<(), String> {
        self.reads_started += 1;
        let reader_generation = self.order(reader_generation);
        let least = self.start_offsets.entry(key.clone()).or_default();
        let least = least.entry(reader_generation).or_insert(at);
        *least = at.min(*least);
        let Some(accepted) = self.accepted.get(key) else {
            return Ok(());
        };
        match accepted
            .range(..reader_generation)
            .find(|(_, offset)| **offset > at)
        {
            Some((generation, offset)) => Err(rewind_message(
                key,
                (reader_generation, at),
                (*generation, *offset),
            )),
            None => Ok(()),
        }
    }
}

fn rewind_message(
    key: &Key,
    (reader_generation, at): (Generation, i64),
    (generation, offset): (Generation, i64),
) -> String {
    format!(
        "{key:?}: {reader_generation:?} began at {at}, though {generation:?} had {offset} accepted"
    )
}

/// Records and validates the responses to group requests.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<Inner>);

impl Ledger {
    /// `moves_live`: whether groups move between running brokers.
    pub(crate) fn new(moves_live: bool) -> Self {
        Self(Mutex::new(Inner {
            moves_live,
            ..Inner::default()
        }))
    }

    /// Successful heartbeats, by member.
    pub(crate) fn heartbeats(&self) -> BTreeMap<u32, u64> {
        self.0.lock().heartbeats.clone()
    }

    /// Counts of the operations, for the report.
    pub(crate) fn summary(&self) -> String {
        let inner = self.0.lock();
        let generations = inner.assigned.len();
        let (commits, fetches, deletions) = (inner.commits, inner.fetches, inner.deletions);
        let begins = inner.reads_started;
        format!(
            "{commits} offsets committed, {fetches} looked at, {generations} generations, {begins} \
             partitions begun, {deletions} groups deleted"
        )
    }

    /// The next offset to commit for a key. A commit outside a generation has generation ID -1.
    fn next(&self, key: &Key, generation: Generation) -> i64 {
        let mut inner = self.0.lock();
        let state = inner.keys.entry(key.clone()).or_default();
        state.sent += 1;
        let offset = state.sent;
        state.unacked.insert(offset);
        if generation.1 >= 0 {
            inner.sent_in.insert((key.clone(), offset), generation);
        }
        offset
    }

    fn acked(&self, client: &Client, key: &Key, offset: i64) {
        let mut inner = self.0.lock();
        inner.commits += 1;
        let state = inner.keys.entry(key.clone()).or_default();
        state.unacked.remove(&offset);
        state.acked = state.acked.max(offset);
        let accepted = inner.accept(key, offset);
        drop(inner);
        report(client, accepted);
    }

    /// Records where a member starts reading: the key's state before OffsetFetch, and the offset.
    fn record_start(
        &self,
        client: &Client,
        key: &Key,
        reader_generation: Generation,
        fetched: &(CommitState, i64),
    ) {
        let (before, at) = (&fetched.0, fetched.1.max(0));
        let mut inner = self.0.lock();
        let now = inner.keys.entry(key.clone()).or_default();
        if before.unacked.contains(&at) || now.unacked.contains(&at) {
            // An unacknowledged commit may have been applied after commits that were sent later.
            return;
        }
        let begun = inner.record_start(key, reader_generation, at);
        drop(inner);
        report(client, begun);
    }

    /// A copy of a key's state, taken before an OffsetFetch request.
    fn snapshot(&self, key: &Key) -> CommitState {
        self.0.lock().keys.get(key).cloned().unwrap_or_default()
    }

    /// Validates a fetched offset. `before` is the key's state before the request.
    fn check_fetched(&self, client: &Client, key: &Key, before: &CommitState, offset: i64) {
        let mut inner = self.0.lock();
        inner.fetches += 1;
        let state = inner.keys.entry(key.clone()).or_default();
        // OffsetFetch returns -1 for no offset, which orders before the first commit.
        let offset = offset.max(0);
        let late = before.unacked.contains(&offset) || state.unacked.contains(&offset);
        let lost = offset < before.acked && !before.may_be_deleted && !before.delete_in_flight;
        let back = (1..=before.deleted_through).contains(&offset);
        if offset > state.sent || ((lost || back) && !late) {
            let message = format!("{key:?}: {offset} is committed, of {before:?}");
            drop(inner);
            client.history.violation(&message);
            return;
        }
        if !late {
            state.acked = state.acked.max(offset);
        }
        let accepted = inner.accept(key, offset);
        drop(inner);
        report(client, accepted);
    }

    /// Whether the only client that commits for a group is deleting it.
    fn deleting(&self, group: &str, in_flight: bool) {
        let mut inner = self.0.lock();
        for (_, state) in inner.keys.iter_mut().filter(|(key, _)| key.0 == group) {
            state.delete_in_flight = in_flight;
        }
    }

    /// A group was deleted by the only client that commits for it, or may have been.
    fn deleted(&self, group: &str, certainly: bool) {
        let mut inner = self.0.lock();
        inner.deletions += u64::from(certainly);
        for (_, state) in inner.keys.iter_mut().filter(|(key, _)| key.0 == group) {
            if certainly {
                state.acked = 0;
                state.deleted_through = state.sent;
            } else {
                state.may_be_deleted = true;
            }
        }
    }

    fn generation(&self, server: u64, group: &str) -> i32 {
        let generations = &self.0.lock().generations;
        let known = generations.get(&(server, group.to_owned()));
        known.copied().unwrap_or(-1)
    }

    /// From now on, `server` must reject the commits of earlier generations.
    fn raise_generation(&self, server: u64, group: &str, generation: i32) {
        let mut inner = self.0.lock();
        let newest = inner.generations.entry((server, group.to_owned()));
        let newest = newest.or_insert(-1);
        *newest = (*newest).max(generation);
    }

    fn joined(&self, client: &Client, server: u64, group: &str, joined: &JoinGroupResponse) {
        // A generation is durable only after SyncGroup, as in Kafka. A broker that loses the group
        // before that, and gets it back, resumes the previous generation.
        if !self.0.lock().moves_live {
            self.raise_generation(server, group, joined.generation_id);
        }
        let ids: BTreeSet<_> = joined.members.iter().map(|m| &m.member_id).collect();
        if ids.len() < joined.members.len() {
            client.history.violation("two members have one id");
        }
    }

    fn assigned(&self, client: &Client, group: &str, member: &Membership, to: &[i32]) {
        let place = (group.to_owned(), member.generation);
        let mut inner = self.0.lock();
        let owners = inner.assigned.entry(place.clone()).or_default();
        for partition in to {
            let owner = owners
                .entry(*partition)
                .or_insert_with(|| member.id.to_string());
            if *owner != member.id.as_str() {
                let message = format!(
                    "{place:?}: {partition} belongs to {owner} and {}",
                    member.id
                );
                drop(inner);
                client.history.violation(&message);
                return;
            }
        }
    }

    fn heartbeat(&self, number: u32) {
        *self.0.lock().heartbeats.entry(number).or_default() += 1;
    }
}

fn report(client: &Client, outcome: Result<(), String>) {
    if let Err(message) = outcome {
        client.history.violation(&message);
    }
}

fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

fn group_id(group: &str) -> GroupId {
    GroupId(text(group))
}

/// A member's ID and generation.
#[derive(Debug, Clone, Default)]
struct Membership {
    id: StrBytes,
    generation: i32,
    /// The generation of the last asynchronous commit, and whether that commit has finished.
    async_commit: Option<(Generation, Arc<AtomicBool>)>,
}

impl Membership {
    /// Resets a member that the coordinator no longer knows.
    fn forget(&mut self) {
        self.id = StrBytes::default();
        self.generation = 0;
    }

    /// Whether a commit of this generation may still be in flight. The next commit could overtake
    /// it on another connection.
    fn has_commit_in_flight(&self, generation: Generation) -> bool {
        let behind = self.async_commit.as_ref();
        behind.is_some_and(|(sent, done)| *sent == generation && !done.load(Ordering::Relaxed))
    }
}

/// A commit in flight.
struct Sent {
    key: Key,
    offset: i64,
    of: Generation,
    /// A newer generation already existed when it was sent.
    stale: bool,
    response: oneshot::Receiver<ApiResponse>,
}

/// Commits one offset and records the response; `None` when the connection broke.
async fn commit(
    client: &Client,
    ledger: &Ledger,
    connection: &Connection,
    key: &Key,
    member: &Membership,
) -> Option<i16> {
    let sent = send_commit(ledger, connection, key, member).await?;
    await_commit(client, ledger, sent).await
}

async fn send_commit(
    ledger: &Ledger,
    connection: &Connection,
    key: &Key,
    member: &Membership,
) -> Option<Sent> {
    let (group, topic, partition) = key;
    let generation = (connection.server, member.generation);
    let stale = generation.1 >= 0 && generation.1 < ledger.generation(generation.0, group);
    let offset = ledger.next(key, generation);
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(*partition)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(-1)
        .with_committed_metadata(Some(text("")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(member.id.clone())
        .with_generation_id_or_member_epoch(member.generation)
        .with_retention_time_ms(-1)
        .with_topics(vec![topic]);
    let request = ApiRequest::OffsetCommit(Box::new(request));
    let version = if group == consumers::GROUP { 9 } else { 8 };
    let response = connection.send(request, version, Vec::new()).await.ok()?;
    Some(Sent {
        key: key.clone(),
        offset,
        of: generation,
        stale,
        response,
    })
}

async fn await_commit(client: &Client, ledger: &Ledger, sent: Sent) -> Option<i16> {
    let Sent {
        key,
        offset,
        of: generation,
        ..
    } = sent;
    let ApiResponse::OffsetCommit(response) = client.await_response(sent.response).await? else {
        client
            .history
            .violation("unexpected response to OffsetCommit");
        return None;
    };
    let code = response.topics.first()?.partitions.first()?.error_code;
    client.world.note(&format!(
        "commit {key:?} {offset}: {code} of {generation:?}"
    ));
    match code {
        0 if sent.stale => {
            let message = format!("{key:?}: a commit of an old generation was taken");
            client.history.violation(&message);
        }
        0 => ledger.acked(client, &key, offset),
        UNKNOWN_MEMBER_ID | ILLEGAL_GENERATION | REBALANCE_IN_PROGRESS if generation.1 >= 0 => {}
        STALE_MEMBER_EPOCH if key.0 == consumers::GROUP => {}
        code if RETRIABLE.contains(&code) => {}
        code => {
            let message = format!("OffsetCommit {key:?} returned {code}");
            client.history.violation(&message);
        }
    }
    Some(code)
}

/// Fetches a committed offset, and returns it with the key's state before the request. `None` on a
/// broken connection or an error response.
async fn fetch_offset(
    client: &Client,
    ledger: &Ledger,
    connection: &Connection,
    key: &Key,
) -> Option<(CommitState, i64)> {
    let (group, topic, partition) = key;
    let before = ledger.snapshot(key);
    let request_topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![*partition]);
    let request = OffsetFetchRequest::default()
        .with_group_id(group_id(group))
        .with_topics(Some(vec![request_topic]))
        .with_require_stable(client.world.chance(50));
    let request = ApiRequest::OffsetFetch(Box::new(request));
    // A replaced instance may respond from stale state, as a Kafka coordinator does.
    let duty = Resource::Group(group.clone());
    let newest = || client.net.is_owner(connection.server, &duty);
    let trusted = newest();
    let ApiResponse::OffsetFetch(response) = client.call(connection, request, 7).await? else {
        client
            .history
            .violation("unexpected response to OffsetFetch");
        return None;
    };
    let found = response.topics.first().and_then(|t| t.partitions.first());
    let code = match found {
        Some(found) if response.error_code == 0 => found.error_code,
        _ => response.error_code,
    };
    match (code, found) {
        (0, Some(found)) => {
            if trusted && newest() {
                ledger.check_fetched(client, key, &before, found.committed_offset);
            }
            Some((before, found.committed_offset))
        }
        (code, _) if RETRIABLE.contains(&code) => None,
        (code, _) => {
            let message = format!("OffsetFetch {key:?} returned {code}");
            client.history.violation(&message);
            None
        }
    }
}

/// Deletes a group if it exists. Returns false when the client must reconnect.
async fn delete(client: &Client, ledger: &Ledger, connection: &Connection, group: &str) -> bool {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
    let request = ApiRequest::DeleteGroups(Box::new(request));
    ledger.deleting(group, true);
    let response = client.call(connection, request, 2).await;
    ledger.deleting(group, false);
    let Some(ApiResponse::DeleteGroups(response)) = response else {
        ledger.deleted(group, false);
        return false;
    };
    let code = response
        .results
        .first()
        .map_or(-1, |result| result.error_code);
    client.world.note(&format!("delete {group}: {code}"));
    match code {
        0 => ledger.deleted(group, true),
        GROUP_ID_NOT_FOUND => {}
        code if RETRIABLE.contains(&code) => ledger.deleted(group, false),
        code => {
            let message = format!("DeleteGroups {group} returned {code}");
            client.history.violation(&message);
        }
    }
    code != 16
}

/// The name of a group without members.
pub(crate) fn simple(number: u32) -> String {
    format!("simple-{number}")
}

/// Commits and fetches offsets for a group without members, and sometimes deletes it, for ever. No
/// other client commits for that group.
pub(crate) async fn committer(client: Client, ledger: Arc<Ledger>, group: String, target: Target) {
    let simple = Membership {
        generation: -1,
        ..Membership::default()
    };
    loop {
        let connection = client.connect().await;
        loop {
            let partition = client
                .world
                .index(usize::try_from(target.partitions).unwrap_or(1));
            let partition = i32::try_from(partition).unwrap_or(0);
            let key = (group.clone(), target.name.clone(), partition);
            let keep_connection = if client.world.chance(2) {
                delete(&client, &ledger, &connection, &group).await
            } else if client.world.chance(70) {
                let done = commit(&client, &ledger, &connection, &key, &simple).await;
                done.is_some_and(|code| code != 16)
            } else {
                fetch_offset(&client, &ledger, &connection, &key)
                    .await
                    .is_some()
            };
            if !keep_connection {
                break;
            }
            client.pause(0, 10).await;
        }
        client.pause(1, 20).await;
    }
}

/// The group, topic and handles that a member works with.
#[derive(Clone)]
pub(crate) struct MemberContext {
    pub(crate) client: Client,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) group: String,
    /// The topic on which it commits.
    pub(crate) target: Target,
    /// Its number in the run.
    pub(crate) number: u32,
}

/// Runs a member for ever: it joins, commits, exceeds its session timeout, leaves and rejoins.
pub(crate) async fn member(context: MemberContext) {
    let mut member = Membership::default();
    loop {
        let connection = context.client.connect().await;
        while run_generation(&context, &connection, &mut member)
            .await
            .is_some()
        {
            context.client.pause(0, 20).await;
        }
        context.client.pause(1, 20).await;
    }
}

/// Takes part in one generation; `None` when the client must reconnect.
async fn run_generation(
    context: &MemberContext,
    connection: &Connection,
    member: &mut Membership,
) -> Option<()> {
    let MemberContext {
        client,
        ledger,
        group,
        ..
    } = context;
    let joined = join(client, connection, group, member).await?;
    let Some(joined) = joined else {
        return Some(());
    };
    let server = connection.server;
    ledger.joined(client, server, group, &joined);
    let partitions = sync(client, connection, group, member, &joined).await?;
    let Some(partitions) = partitions else {
        return Some(());
    };
    ledger.assigned(client, group, member, &partitions);
    ledger.raise_generation(server, group, member.generation);
    let generation = (server, member.generation);
    for partition in partitions
        .iter()
        .filter(|n| **n < context.target.partitions)
    {
        let key = (group.to_owned(), context.target.name.clone(), *partition);
        let fetched = fetch_offset(client, ledger, connection, &key).await?;
        ledger.record_start(client, &key, generation, &fetched);
    }
    for _ in 0..=client.world.below(20) {
        client.pause(5, 60).await;
        let of_topic = partitions.iter().find(|n| **n < context.target.partitions);
        if let Some(partition) = of_topic
            && client.world.chance(50)
            && !member.has_commit_in_flight(generation)
        {
            let key = (group.to_owned(), context.target.name.clone(), *partition);
            if client.world.chance(50) {
                commit(client, ledger, connection, &key, member).await?;
            } else {
                commit_async(context, connection, &key, member).await?;
                if !client.net.faults_stopped() && client.world.chance(30) {
                    // Reconnect while the commit is in flight.
                    return None;
                }
            }
        }
        if !client.net.faults_stopped() && client.world.chance(3) {
            // May exceed the session timeout.
            client.pause(300, 900).await;
        }
        let request = HeartbeatRequest::default()
            .with_group_id(group_id(group))
            .with_generation_id(member.generation)
            .with_member_id(member.id.clone());
        let request = ApiRequest::Heartbeat(Box::new(request));
        let ApiResponse::Heartbeat(response) = client.call(connection, request, 4).await? else {
            client.history.violation("unexpected response to Heartbeat");
            return None;
        };
        match response.error_code {
            0 => ledger.heartbeat(context.number),
            REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => return Some(()),
            UNKNOWN_MEMBER_ID => {
                member.forget();
                return Some(());
            }
            code if RETRIABLE.contains(&code) => return None,
            code => {
                let message = format!("Heartbeat returned {code}");
                client.history.violation(&message);
                return None;
            }
        }
    }
    if !client.net.faults_stopped() && client.world.chance(30) {
        leave(client, connection, group, member).await?;
    }
    Some(())
}

/// Commits asynchronously: another task waits for the response.
async fn commit_async(
    context: &MemberContext,
    connection: &Connection,
    key: &Key,
    member: &mut Membership,
) -> Option<()> {
    let (client, ledger) = (context.client.clone(), context.ledger.clone());
    let sent = send_commit(&ledger, connection, key, member).await?;
    let done = Arc::<AtomicBool>::default();
    member.async_commit = Some((sent.of, done.clone()));
    let runtime = client.env.runtime.clone();
    let task = async move {
        await_commit(&client, &ledger, sent).await;
        done.store(true, Ordering::Relaxed);
    };
    drop(runtime.spawn("commit", Box::pin(task)));
    Some(())
}

/// Sends JoinGroup. `None` means reconnect, and `Some(None)` means retry.
async fn join(
    client: &Client,
    connection: &Connection,
    group: &str,
    member: &mut Membership,
) -> Option<Option<JoinGroupResponse>> {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("shares"))
        .with_metadata(Bytes::from_static(b"\0\0\0\0\0\0\xff\xff\xff\xff"));
    let request = JoinGroupRequest::default()
        .with_group_id(group_id(group))
        .with_session_timeout_ms(SESSION_MS)
        .with_rebalance_timeout_ms(REBALANCE_MS)
        .with_member_id(member.id.clone())
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let request = ApiRequest::JoinGroup(Box::new(request));
    let ApiResponse::JoinGroup(response) = client.call(connection, request, 9).await? else {
        client.history.violation("unexpected response to JoinGroup");
        return None;
    };
    match response.error_code {
        0 => {
            member.id = response.member_id.clone();
            member.generation = response.generation_id;
            Some(Some(*response))
        }
        MEMBER_ID_REQUIRED => {
            member.id = response.member_id.clone();
            Some(None)
        }
        UNKNOWN_MEMBER_ID => {
            member.forget();
            Some(None)
        }
        REBALANCE_IN_PROGRESS => Some(None),
        code if RETRIABLE.contains(&code) => None,
        code => {
            let message = format!("JoinGroup returned {code}");
            client.history.violation(&message);
            None
        }
    }
}

/// Sends SyncGroup and returns the assigned partitions. `Some(None)` means rejoin.
async fn sync(
    client: &Client,
    connection: &Connection,
    group: &str,
    member: &mut Membership,
    joined: &JoinGroupResponse,
) -> Option<Option<Vec<i32>>> {
    let members = &joined.members;
    let assignments = members.iter().enumerate().map(|(index, to)| {
        let mut theirs = BytesMut::new();
        let numbers = (0..SHARED_PARTITIONS)
            .filter(|n| usize::try_from(*n).unwrap_or(0) % members.len() == index);
        numbers.for_each(|n| theirs.put_i32(n));
        SyncGroupRequestAssignment::default()
            .with_member_id(to.member_id.clone())
            .with_assignment(theirs.freeze())
    });
    let request = SyncGroupRequest::default()
        .with_group_id(group_id(group))
        .with_generation_id(member.generation)
        .with_member_id(member.id.clone())
        .with_protocol_type(Some(text("consumer")))
        .with_protocol_name(Some(text("shares")))
        .with_assignments(assignments.collect());
    let request = ApiRequest::SyncGroup(Box::new(request));
    let ApiResponse::SyncGroup(response) = client.call(connection, request, 5).await? else {
        client.history.violation("unexpected response to SyncGroup");
        return None;
    };
    match response.error_code {
        0 => {
            let numbers = response.assignment.chunks_exact(4);
            let numbers = numbers.filter_map(|n| Some(i32::from_be_bytes(*n.first_chunk()?)));
            Some(Some(numbers.collect()))
        }
        REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => Some(None),
        UNKNOWN_MEMBER_ID => {
            member.forget();
            Some(None)
        }
        code if RETRIABLE.contains(&code) => None,
        code => {
            let message = format!("SyncGroup returned {code}");
            client.history.violation(&message);
            None
        }
    }
}

async fn leave(
    client: &Client,
    connection: &Connection,
    group: &str,
    member: &mut Membership,
) -> Option<()> {
    let gone = MemberIdentity::default().with_member_id(member.id.clone());
    let request = LeaveGroupRequest::default()
        .with_group_id(group_id(group))
        .with_members(vec![gone]);
    let request = ApiRequest::LeaveGroup(Box::new(request));
    client.call(connection, request, 5).await?;
    member.forget();
    client.pause(0, 200).await;
    Some(())
}

/// Checks every key's committed offset after fault injection has ended.
pub(crate) async fn check(client: &Client, ledger: &Ledger) -> Result<(), String> {
    let keys: Vec<Key> = ledger.0.lock().keys.keys().cloned().collect();
    let connection = client.connect().await;
    for key in keys {
        let mut tries = 0;
        while fetch_offset(client, ledger, &connection, &key)
            .await
            .is_none()
        {
            if client.history.failed() {
                return Ok(());
            }
            tries += 1;
            if tries > 200 {
                return Err(format!("no response to OffsetFetch for {key:?}"));
            }
            client.pause(5, 50).await;
        }
    }
    Ok(())
}
