//! ShareFetch (key 78) and ShareAcknowledge (key 79), versions 1 and 2. v2 adds renewals, and a
//! mode in which `MaxRecords` is exact. A fetch reads once its acknowledgements are durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::group::consumer::Partitions;
use coordinator::machine::group::share::{Acknowledgement, FINAL_EPOCH, Window};
use kafka_protocol::error::ResponseError::{self, InvalidRequest};
use kafka_protocol::messages::BrokerId;
use store_adapter::fault::{Flaw, has_flaw};

use super::poll::{Limits, Poll, Results};
use super::{Key, check_enabled, code_of, find_log, is_member_id, require};
use crate::broker::Broker;
use crate::broker::shares::{Session, ShareError, Stored};
use crate::handlers::fetch::reserve_poll_memory;
use crate::handlers::{error_code, shared_text};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::wire::share::{AckRequest, AckResponse, FetchRequest, FetchResponse};
use crate::protocol::wire::wide::Wide;

/// The fields that both requests have.
struct Common {
    group: Option<Arc<str>>,
    member: Option<Arc<str>>,
    epoch: i32,
    renews: bool,
    listed: BTreeMap<Key, Vec<Acknowledgement>>,
}

macro_rules! common {
    ($request:ident) => {{
        let mut listed = BTreeMap::<_, Vec<_>>::new();
        for topic in std::mem::take(&mut $request.topics) {
            for it in topic.partitions {
                let all = listed.entry((topic.topic_id, it.partition_index));
                let acks = it.acknowledgement_batches.into_iter();
                let acks = acks.map(|it| (it.first_offset, it.last_offset, it.acknowledge_types));
                all.or_default().extend(acks);
            }
        }
        Common {
            group: $request.group_id.as_deref().map(shared_text),
            member: $request.member_id.as_ref().map(shared_text),
            epoch: $request.share_session_epoch,
            renews: $request.added.last() != Some(&0),
            listed,
        }
    }};
}

/// Adds the partitions' results to either response, with the leaders of those that have moved.
macro_rules! fill {
    ($response:ident, $broker:ident, $listener:ident, $results:expr,
     |$entry:ident, $result:ident| $set:expr) => {
        let mut leaders = BTreeSet::new();
        for (key, $result) in $results {
            let topics = &mut $response.responses;
            let same = topics.pop_if(|it| it.topic_id == key.0);
            let topic = topics.push_mut(same.unwrap_or_default().with_topic_id(key.0));
            let $entry = topic.partitions.push_mut(Default::default());
            let codes = [$result.error_code, $result.acknowledge_error_code];
            $set;
            $entry.partition_index = key.1;
            let leader = new_leader(&$broker, key, codes);
            leaders.extend(leader.map(|it| BrokerId(it.0)));
            let current = &mut $entry.current_leader;
            (current.leader_id, current.leader_epoch) = leader.unwrap_or((-1, -1));
        }
        for id in leaders {
            if let Some(address) = $broker.routing().address(id, $listener) {
                let node = $response.node_endpoints.push_mut(Default::default());
                (node.node_id, (node.host, node.port)) = (id, address);
                node.rack = $broker.routing().rack(id);
            }
        }
    };
}

fn new_leader(broker: &Broker, key: Key, codes: [i16; 2]) -> Option<(i32, i32)> {
    let has_moved = codes.contains(&ResponseError::NotLeaderOrFollower.code());
    let topic = has_moved.then(|| broker.topic_by_id(key.0))??;
    let (id, epoch) = broker.routing().leader(topic.any_partition(key.1)?);
    (id.0 != broker.id().0).then_some((id.0, epoch))
}

/// Each listed partition's acknowledgements, if it has any, on their way to the coordinator.
type Pending = Vec<(Key, Option<Result<Stored, ResponseError>>)>;

impl Common {
    /// Enters the session and applies the acknowledgements. `checked` is the API's own validation,
    /// and `changes` and the returned partitions are as in [`Session::enter`].
    fn apply(
        self,
        (broker, context): (&Arc<Broker>, &RequestContext),
        checked: Result<(), ResponseError>,
        changes: (&[Key], &[Key]),
    ) -> Result<(Session, Partitions, Pending), ResponseError> {
        check_enabled(broker)?;
        let key = self
            .group
            .zip(self.member.filter(|it| is_member_id(it)))
            .ok_or(InvalidRequest)?;
        checked?;
        let entered = Session::enter(broker, &context.connection, (key, self.epoch), changes);
        let (session, added) = entered.map_err(error_code::share_session)?;
        let access = broker.access(context);
        let apply = |key: Key, acks: &[Acknowledgement]| {
            broker
                .topic_by_id(key.0)
                .ok_or(ResponseError::UnknownTopicId)?;
            Window::validate(acks, self.renews)
                .map_err(|it| error_code::share(ShareError::Ack(it)))?;
            find_log(broker, &access, key)?;
            session.acknowledge(key, acks).map_err(error_code::share)
        };
        let listed = self.listed.into_iter();
        let pending =
            listed.map(|(key, acks)| (key, (!acks.is_empty()).then(|| apply(key, &acks))));
        let pending = pending.collect();
        if self.epoch == FINAL_EPOCH {
            session.close();
        }
        Ok((session, added, pending))
    }
}

async fn confirm(pending: Pending) -> Results {
    let mut results = Results::new();
    for (key, applied) in pending {
        let outcome = match applied.transpose() {
            Ok(_) if has_flaw(Flaw::ShareAckBeforeDurable) => Ok(()),
            Ok(Some(stored)) => stored.wait().await.map_err(error_code::share),
            other => other.map(drop),
        };
        results.entry(key).or_default().acknowledge_error_code = code_of(&outcome);
    }
    results
}

pub(crate) fn acknowledge(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: AckRequest,
) -> Staged<AnyResponse> {
    let common = common!(request);
    let checked = require(common.epoch != 0, ResponseError::InvalidShareSessionEpoch);
    let applied = common.apply((broker, context), checked, (&[], &[]));
    let (broker, listener) = (broker.clone(), context.connection.listener);
    Staged::Later(Box::pin(async move {
        let mut response = AckResponse::default();
        response.body.error_code = code_of(&applied);
        if let Ok((session, _, pending)) = applied {
            response.added = session.rules.lock_ms.to_be_bytes();
            fill!(
                response,
                broker,
                listener,
                confirm(pending).await,
                |entry, result| {
                    entry.error_code = result.acknowledge_error_code;
                }
            );
        }
        AnyResponse::ShareAcknowledge(Box::new(response))
    }))
}

pub(crate) fn fetch(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: FetchRequest,
) -> Staged<AnyResponse> {
    let (common, limits) = (common!(request), limits(broker, &request));
    let checked = validate(&request, &common);
    let listed: Vec<_> = common.listed.keys().copied().collect();
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten: Vec<_> = forgotten
        .flat_map(|it| it.partitions.iter().map(|n| (it.topic_id, *n)))
        .collect();
    let applied = common.apply((broker, context), checked, (&listed, &forgotten));
    let mut keys = applied
        .as_ref()
        .map(|it| it.0.partitions())
        .unwrap_or_default();
    // The first partition may fill the response. Rotating by the session's epoch would starve half
    // of them if acknowledgements alternate with fetches.
    let first = broker.env().random.next_u64() % keys.len().max(1) as u64;
    keys.rotate_left(first.try_into().unwrap_or(0));
    // As in Fetch, a long poll that cannot release its request's memory ends when that is needed.
    let permit = reserve_poll_memory(broker, keys.len().max(listed.len()));
    let allowance = permit
        .as_ref()
        .and_then(|_| context.admitted.try_allowance());
    let stage = if allowance.is_some() {
        Staged::Parked
    } else {
        Staged::Later
    };
    let memory = allowance.unwrap_or_else(|| context.admitted.clone());
    let (broker, access, listener) = (
        broker.clone(),
        broker.access(context),
        context.connection.listener,
    );
    stage(Box::pin(async move {
        let timeout = broker.env().clock.sleep(limits.max_wait);
        let deadline = async {
            tokio::select! {
                biased;
                () = timeout => {}
                () = broker.stopping() => {}
                () = memory.wait_for_contention() => {}
            }
        };
        let mut response = Wide::<FetchResponse>::default();
        response.body.error_code = code_of(&applied);
        match applied {
            Ok((session, unchecked, pending)) => {
                let mut results = confirm(pending).await;
                let poll = Poll {
                    session: &session,
                    access,
                    keys,
                    unchecked,
                    limits,
                    results: &mut results,
                };
                response.room = poll.run(deadline).await.map(Into::into).unwrap_or_default();
                response.acquisition_lock_timeout_ms = session.rules.lock_ms.cast_signed();
                fill!(response, broker, listener, results, |entry, result| {
                    *entry = result;
                });
            }
            // Clients retry this at once.
            Err(ResponseError::ShareSessionLimitReached) => deadline.await,
            Err(_) => {}
        }
        drop(permit);
        AnyResponse::ShareFetch(Box::new(response))
    }))
}

fn validate(request: &FetchRequest, common: &Common) -> Result<(), ResponseError> {
    let asked = [
        request.max_bytes,
        request.min_bytes,
        request.max_records,
        request.max_wait_ms,
    ];
    let is_valid = (!common.renews || asked == [0; 4])
        && (common.epoch != 0 || common.listed.values().all(Vec::is_empty));
    require(is_valid, InvalidRequest)
}

fn limits(broker: &Broker, request: &FetchRequest) -> Limits {
    let bytes = |n: i32| {
        usize::try_from(n)
            .unwrap_or(0)
            .min(broker.config().fetch_max_bytes)
    };
    Limits {
        max_wait: Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0)),
        min_bytes: bytes(request.min_bytes),
        max_bytes: bytes(request.max_bytes),
        max_records: request.max_records.into(),
        range_size: request.batch_size.into(),
        is_exact: request.added[0] == 1,
    }
}
