//! FindCoordinator, ListGroups, DescribeGroups and OffsetFetch. Every group is classic and empty.

use std::collections::BTreeSet;

use admin_api::views::OFFSETS_TOPIC;
use gateway_client::topics::{PartitionId, str_bytes};
use gateway_formats::import::Outcome;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    DescribeGroupsRequest, DescribeGroupsResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    ListGroupsRequest, ListGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::{BROKER, code};
use crate::broker::AdvertisedAddress;
use crate::opened::Opened;
use crate::opened::slots::{Commit, Commits, SHARE, merge};

const EMPTY: &str = "Empty";
const CLASSIC: &str = "classic";
const BATCHED_FIND_FROM: i16 = 4;
const BATCHED_FETCH_FROM: i16 = 8;
const NOT_FOUND_FROM: i16 = 6;

pub(super) fn find(
    request: &FindCoordinatorRequest,
    version: i16,
    address: &AdvertisedAddress,
) -> FindCoordinatorResponse {
    let mut response = FindCoordinatorResponse::default().with_error_message(None);
    macro_rules! point_here {
        ($result:ident) => {
            $result.node_id = BROKER;
            $result.host = str_bytes(&address.host);
            $result.port = address.port.into();
        };
    }
    if version < BATCHED_FIND_FROM {
        point_here!(response);
    }
    for key in &request.coordinator_keys {
        let result = response.coordinators.push_mut(Default::default());
        result.key = key.clone();
        point_here!(result);
    }
    response
}

/// Adds the offsets of `$wanted`, or all, to `$topics`. Both forms of the API have these fields.
macro_rules! fill_offsets {
    ($topics:expr, $wanted:expr, $commits:expr) => {{
        let wanted = $wanted.iter().flatten().flat_map(|topic| {
            (topic.partition_indexes.iter()).map(|it| PartitionId::new(&topic.name, *it))
        });
        let all = $commits.keys().filter(|_| $wanted.is_none()).cloned();
        let wanted: Vec<_> = wanted
            .chain(all)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        for ids in wanted.chunk_by(|a, b| a.topic == b.topic) {
            let topic = $topics.push_mut(Default::default());
            topic.name = str_bytes(&ids[0].topic).into();
            for id in ids {
                let commit: Option<&Commit> = $commits.get(id);
                let it = topic.partitions.push_mut(Default::default());
                it.partition_index = id.partition;
                it.committed_offset = commit.map_or(-1, |it| it.offset);
                it.committed_leader_epoch = commit.map_or(-1, |it| it.leader_epoch);
                it.metadata = Some(str_bytes(commit.map_or("", |it| &it.metadata)));
            }
        }
    }};
}

impl Opened {
    /// If a slot is unavailable, the list comes with an error.
    pub(super) fn list_groups(&self, request: &ListGroupsRequest) -> ListGroupsResponse {
        let passes = |filter: &[StrBytes], own| {
            filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(own))
        };
        let mut response = ListGroupsResponse::default();
        if !passes(&request.states_filter, EMPTY) || !passes(&request.types_filter, CLASSIC) {
            return response;
        }
        for slot in self.group_slots() {
            let Some(slot) = slot else {
                response.error_code = ResponseError::CoordinatorNotAvailable.code();
                continue;
            };
            for (id, protocol) in slot.groups().into_iter().filter(|it| it.1 != SHARE) {
                let group = response.groups.push_mut(Default::default());
                group.group_id = str_bytes(id).into();
                group.protocol_type = str_bytes(protocol);
                group.group_state = EMPTY.into();
                group.group_type = CLASSIC.into();
            }
        }
        response
    }

    pub(super) fn describe_groups(
        &self,
        request: &DescribeGroupsRequest,
        version: i16,
    ) -> DescribeGroupsResponse {
        let mut response = DescribeGroupsResponse::default();
        for id in request.groups.iter().collect::<BTreeSet<_>>() {
            let slot = self.slot_of(&self.groups, OFFSETS_TOPIC, id);
            let group = response.groups.push_mut(Default::default());
            group.group_id = id.clone();
            group.error_code = code(&slot);
            let Ok(slot) = slot else { continue };
            let protocol = slot.and_then(|it| it.0.protocol(id));
            if let Some(protocol) = protocol.filter(|it| *it != SHARE) {
                group.group_state = EMPTY.into();
                group.protocol_type = str_bytes(protocol);
            } else {
                group.group_state = "Dead".into();
                if version >= NOT_FOUND_FROM {
                    group.error_code = ResponseError::GroupIdNotFound.code();
                }
            }
        }
        response
    }

    /// No transaction will ever end, so `is_stable` adds the offsets of decided commits instead of
    /// waiting for them.
    fn commits(&self, group: &str, is_stable: bool) -> Result<Commits, ResponseError> {
        let Some((slot, partition)) = self.slot_of(&self.groups, OFFSETS_TOPIC, group)? else {
            return Ok(Commits::new());
        };
        let mut commits = slot.committed.get(group).cloned().unwrap_or_default();
        for (producer, groups) in slot.staged.iter().filter(|_| is_stable) {
            if let Some(staged) = groups.get(group)
                && self.outcome(&partition, *producer) == Outcome::Commit
            {
                merge(&mut commits, staged.clone());
            }
        }
        Ok(commits)
    }

    pub(super) fn offsets(
        &self,
        mut request: OffsetFetchRequest,
        version: i16,
    ) -> OffsetFetchResponse {
        let mut response = OffsetFetchResponse::default();
        if version < BATCHED_FETCH_FROM {
            let commits = self.commits(&request.group_id, request.require_stable);
            response.error_code = code(&commits);
            let commits = commits.unwrap_or_default();
            fill_offsets!(response.topics, request.topics, commits);
            // Version 1 has no other place for it.
            let partitions = response.topics.iter_mut().flat_map(|it| &mut it.partitions);
            partitions.for_each(|it| it.error_code = response.error_code);
        }
        let mut seen = BTreeSet::new();
        request.groups.retain(|it| seen.insert(it.group_id.clone()));
        for group in request.groups {
            let commits = self.commits(&group.group_id, request.require_stable);
            let result = response.groups.push_mut(Default::default());
            result.group_id = group.group_id;
            result.error_code = code(&commits);
            if let Ok(commits) = commits {
                fill_offsets!(result.topics, group.topics, commits);
            }
        }
        response
    }
}
