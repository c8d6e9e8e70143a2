//! Accessors ([`Facts`]) for the APIs that group members send: the error codes that metrics count,
//! the fields that fault injection matches, and how to build a response that rejects the request.

use super::{Facts, Table};

impl Table {
    pub(super) const FindCoordinator: super::FindCoordinator = Facts {
        errors: codes!(error_code, coordinators.error_code),
        transactional_id: |_| None,
        group: |_| None,
        any_topic: |_, _| false,
        reject: Some(|request, body, version, error| {
            if version < 4 {
                (body.error_code, body.node_id, body.port) = (error.code(), (-1).into(), -1);
                return;
            }
            for key in &request.coordinator_keys {
                let result = body.coordinators.push_mut(Default::default());
                (result.key, result.error_code) = (key.clone(), error.code());
                (result.node_id, result.port) = ((-1).into(), -1);
            }
        }),
    };

    pub(super) const JoinGroup: super::JoinGroup = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const SyncGroup: super::SyncGroup = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const Heartbeat: super::Heartbeat = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const LeaveGroup: super::LeaveGroup = Facts {
        errors: codes!(error_code, members.error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const ConsumerGroupHeartbeat: super::ConsumerGroupHeartbeat = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const ShareGroupHeartbeat: super::ShareGroupHeartbeat = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const StreamsGroupHeartbeat: super::StreamsGroupHeartbeat = Facts {
        errors: codes!(error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |it, filter| it.topics().any(|it| filter(it, None)),
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const ShareFetch: super::ShareFetch = Facts {
        errors: codes!(
            error_code,
            responses.partitions.error_code,
            responses.partitions.acknowledge_error_code
        ),
        transactional_id: |_| None,
        group: |it| it.group_id.as_ref(),
        any_topic: |it, filter| {
            it.topics
                .iter()
                .any(|it| filter(&Default::default(), Some(it.topic_id)))
        },
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const ShareAcknowledge: super::ShareAcknowledge = Facts {
        errors: codes!(error_code, responses.partitions.error_code),
        transactional_id: |_| None,
        group: |it| it.group_id.as_ref(),
        any_topic: |it, filter| {
            it.topics
                .iter()
                .any(|it| filter(&Default::default(), Some(it.topic_id)))
        },
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const AlterShareGroupOffsets: super::AlterShareGroupOffsets = Facts {
        errors: codes!(error_code, responses.partitions.error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const DeleteShareGroupOffsets: super::DeleteShareGroupOffsets = Facts {
        errors: codes!(error_code, responses.error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |_, _| false,
        reject: Some(|_, body, _, error| body.error_code = error.code()),
    };

    pub(super) const OffsetCommit: super::OffsetCommit = Facts {
        errors: codes!(topics.partitions.error_code),
        transactional_id: |_| None,
        group: |it| Some(&it.group_id),
        any_topic: |it, filter| it.topics.iter().any(|it| filter(&it.name, None)),
        reject: reject_commit!(),
    };

    pub(super) const OffsetFetch: super::OffsetFetch = Facts {
        errors: codes!(
            error_code,
            topics.partitions.error_code,
            groups.error_code,
            groups.topics.partitions.error_code
        ),
        transactional_id: |_| None,
        group: |it| Some(it.groups.first().map_or(&it.group_id, |it| &it.group_id)),
        any_topic: |_, _| false,
        reject: Some(|request, body, version, error| {
            // The error is per partition in v1, top-level in v2-7, and per group from v8.
            if (2..8).contains(&version) {
                body.error_code = error.code();
            }
            for requested in &request.groups {
                let group = body.groups.push_mut(Default::default());
                (group.group_id, group.error_code) = (requested.group_id.clone(), error.code());
            }
            for requested in request.topics.iter().flatten().filter(|_| version < 2) {
                let topic = body.topics.push_mut(Default::default());
                topic.name = requested.name.clone();
                for index in &requested.partition_indexes {
                    let result = topic.partitions.push_mut(Default::default());
                    (result.partition_index, result.error_code) = (*index, error.code());
                    result.committed_offset = -1;
                }
            }
        }),
    };
}
