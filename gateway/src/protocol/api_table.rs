//! The table of supported APIs. The macros that it is given to resolve its types.

/// The API table: the single source of supported keys and versions. It generates `AnyRequest`,
/// `AnyResponse`, decoding, encoding, dispatch, the ApiVersions response and the docs table.
///
/// Row: variant, key, supported versions, advertised minimum, request type, response type, notes.
/// `Wide` wraps a response that can be large, and so counts against the response memory budget.
macro_rules! all_apis {
    ($apply:ident) => {
#[rustfmt::skip]
        $crate::api_list! { $apply;
            ApiVersions, 18, 0..=5, 0, gateway_formats::messages::ApiVersionsRequest,
                gateway_formats::messages::ApiVersionsResponse,
                "An unknown version gets UNSUPPORTED_VERSION (35) in a v0 response (KIP-511). In \
                 v5, a client that expects another broker or cluster gets REBOOTSTRAP_REQUIRED \
                 (129) (KIP-1242).";
            AlterReplicaLogDirs, 34, 1..=2, 1,
                kp::AlterReplicaLogDirsRequest, kp::AlterReplicaLogDirsResponse,
                "Accepts the broker's one directory, so nothing moves. Any other gets \
                 LOG_DIR_NOT_FOUND (57).";
            StreamsGroupHeartbeat, 88, 0..=1, 0,
                gateway_formats::messages::StreamsGroupHeartbeatRequest,
                gateway_formats::messages::StreamsGroupHeartbeatResponse,
                "[Streams groups](streams-groups.md) (KIP-1071). Changes are durable before the \
                 response.";
            StreamsGroupDescribe, 89, 0..=1, 0,
                gateway_formats::messages::StreamsGroupDescribeRequest,
                Wide<gateway_formats::messages::StreamsGroupDescribeResponse>,
                "No topology descriptions (KIP-1331) are stored.";
        }
    };
}
pub(crate) use all_apis;

/// The rows of release 0.3.0, which generate `ApiRequest` and `ApiResponse`. Those are
/// exhaustive, so later APIs are in `all_apis!`. A row whose types have changed since is in the
/// first rule, and again in `all_apis!`.
#[macro_export]
macro_rules! api_list {
    ($apply:ident) => {
        #[rustfmt::skip]
        $crate::api_list! { $apply;
            ApiVersions, 18, 0..=4, 0, kp::ApiVersionsRequest, kp::ApiVersionsResponse,
                "An unknown version gets UNSUPPORTED_VERSION (35) in a v0 response (KIP-511).";
        }
    };
    ($apply:ident; $($later:tt)*) => {
        #[rustfmt::skip]
        $apply! {
            Produce, 0, 3..=13, 0, kp::ProduceRequest, kp::ProduceResponse,
                "Supports acks=0, 1 and all; acks=1 behaves like acks=all. v0-2 are advertised but \
                 rejected, as in Kafka. A transaction's first batch on a partition waits up to 100 \
                 ms for the coordinator.";
            Fetch, 1, 4..=18, 4, kp::FetchRequest, FetchReply,
                "Supports fetch sessions (KIP-227) and long polling. Returns only whole batches, \
                 exactly as stored.";
            ListOffsets, 2, 1..=10, 1, kp::ListOffsetsRequest, kp::ListOffsetsResponse,
                "v11 is not supported; it only adds tiered storage.";
            Metadata, 3, 0..=13, 0, kp::MetadataRequest, Wide<kp::MetadataResponse>,
                "Supports topic ids and automatic topic creation.";
            OffsetCommit, 8, 2..=9, 2, kp::OffsetCommitRequest, kp::OffsetCommitResponse,
                "Responds after the offsets are fsynced. Concurrent commits to one group share a \
                 write. v10 is not supported.";
            OffsetFetch, 9, 1..=9, 1, kp::OffsetFetchRequest, Wide<kp::OffsetFetchResponse>,
                "Accepts several groups from v8. v10 is not supported.";
            FindCoordinator, 10, 0..=6, 0,
                kp::FindCoordinatorRequest, kp::FindCoordinatorResponse,
                "Finds group and transaction coordinators. Kafka's internal key type SHARE gets \
                 COORDINATOR_NOT_AVAILABLE (15).";
            JoinGroup, 11, 0..=9, 0, kp::JoinGroupRequest, kp::JoinGroupResponse,
                "Classic protocol, including required member ids (KIP-394), static membership \
                 (KIP-345) and `skip_assignment` (KIP-814).";
            Heartbeat, 12, 0..=4, 0, kp::HeartbeatRequest, kp::HeartbeatResponse,
                "Members keep their generation and assignment across a broker restart.";
            LeaveGroup, 13, 0..=5, 0, kp::LeaveGroupRequest, kp::LeaveGroupResponse,
                "From v3, accepts several members, which may be identified by group instance id \
                 alone.";
            SyncGroup, 14, 0..=5, 0, kp::SyncGroupRequest, kp::SyncGroupResponse,
                "Responds once all earlier changes to the group are durable, or with \
                 COORDINATOR_NOT_AVAILABLE (15) if the write fails, as in Kafka. A request \
                 superseded by a later one from the same member gets REBALANCE_IN_PROGRESS (27); \
                 Kafka never responds to it.";
            DescribeGroups, 15, 0..=6, 0, kp::DescribeGroupsRequest,
                Wide<kp::DescribeGroupsResponse>,
                "An unknown group is reported as `Dead` up to v5 and gets GROUP_ID_NOT_FOUND (69) \
                 from v6.";
            ListGroups, 16, 0..=5, 0, kp::ListGroupsRequest, Wide<kp::ListGroupsResponse>,
                "Filters by state from v4 and by type from v5.";
            SaslHandshake, 17, 0..=1, 0, kp::SaslHandshakeRequest, kp::SaslHandshakeResponse,
                "Offers PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER. After v0, tokens are \
                 sent without a request header.";
            CreateTopics, 19, 2..=7, 2, kp::CreateTopicsRequest, kp::CreateTopicsResponse,
                "Accepts any replication factor. The topic reports one replica per live broker, up \
                 to three, or `virtual.replicas` if that is more.";
            DeleteTopics, 20, 1..=6, 1, kp::DeleteTopicsRequest, kp::DeleteTopicsResponse,
                "Deletes by name, or by topic id from v6.";
            DeleteRecords, 21, 0..=2, 0, kp::DeleteRecordsRequest, kp::DeleteRecordsResponse,
                "Advances the log start offset durably; disk space is reclaimed later. A topic \
                 with `cleanup.policy=compact` gets POLICY_VIOLATION (44).";
            InitProducerId, 22, 0..=5, 0,
                kp::InitProducerIdRequest, kp::InitProducerIdResponse,
                "Aborts an open transaction first, and returns CONCURRENT_TRANSACTIONS (51) if \
                 that takes more than 100 ms. Without a transactional id, returns a new producer \
                 id with epoch 0.";
            OffsetForLeaderEpoch, 23, 2..=4, 2,
                kp::OffsetForLeaderEpochRequest, kp::OffsetForLeaderEpochResponse,
                "Epoch boundaries are read from the batches in the log.";
            AddPartitionsToTxn, 24, 0..=5, 0,
                kp::AddPartitionsToTxnRequest, kp::AddPartitionsToTxnResponse,
                "v4 and v5 are broker-to-broker versions. Without an authorizer, requests in these \
                 versions from another host get CLUSTER_AUTHORIZATION_FAILED (31).";
            AddOffsetsToTxn, 25, 0..=4, 0,
                kp::AddOffsetsToTxnRequest, kp::AddOffsetsToTxnResponse,
                "Durably adds the group to the transaction.";
            EndTxn, 26, 0..=5, 0, kp::EndTxnRequest, kp::EndTxnResponse,
                "Responds once all markers and offset decisions are durable, either written or \
                 queued for another broker. After 2 s it returns COORDINATOR_NOT_AVAILABLE (15), \
                 but the commit or abort still takes effect.";
            WriteTxnMarkers, 27, 1..=1, 1,
                kp::WriteTxnMarkersRequest, kp::WriteTxnMarkersResponse,
                "Without an authorizer, requests from another host get \
                 CLUSTER_AUTHORIZATION_FAILED (31). Returns \
                 CONCURRENT_TRANSACTIONS (51) while a coordinator is still completing the \
                 transaction, NOT_LEADER_OR_FOLLOWER (6) while a coordinator is loading, and \
                 COORDINATOR_NOT_AVAILABLE (15) while one is unreachable. v2 is not supported.";
            TxnOffsetCommit, 28, 0..=5, 0,
                kp::TxnOffsetCommitRequest, kp::TxnOffsetCommitResponse,
                "Responds after the offsets are fsynced. They become visible when the transaction \
                 commits.";
            DescribeAcls, 29, 1..=3, 1, kp::DescribeAclsRequest, kp::DescribeAclsResponse,
                "Without an authorizer, the ACL APIs return SECURITY_DISABLED (54).";
            CreateAcls, 30, 1..=3, 1, kp::CreateAclsRequest, kp::CreateAclsResponse,
                "Responds once the ACLs are durable and in effect on every reachable broker.";
            DeleteAcls, 31, 1..=3, 1, kp::DeleteAclsRequest, kp::DeleteAclsResponse,
                "An ACL that several filters match is reported under the first.";
            DescribeConfigs, 32, 1..=4, 1,
                kp::DescribeConfigsRequest, Wide<kp::DescribeConfigsResponse>,
                "Describes topics and this broker, with every config that Kafka lists, and the \
                 configs of groups. A config's documentation field says if it has no effect. \
                 Loggers and client metrics have no configs.";
            AlterConfigs, 33, 0..=2, 0, kp::AlterConfigsRequest, kp::AlterConfigsResponse,
                "Alters topics, groups and brokers. Overrides omitted from the request are \
                 removed.";
            DescribeLogDirs, 35, 1..=4, 1,
                kp::DescribeLogDirsRequest, Wide<kp::DescribeLogDirsResponse>,
                "Reports one directory and the size of each partition. v5 is not supported; it \
                 only adds cordoning.";
            SaslAuthenticate, 36, 0..=2, 0,
                kp::SaslAuthenticateRequest, kp::SaslAuthenticateResponse,
                "Supports re-authentication (KIP-368).";
            CreatePartitions, 37, 0..=3, 0,
                kp::CreatePartitionsRequest, kp::CreatePartitionsResponse,
                "Responds once the new partitions are available.";
            DeleteGroups, 42, 0..=2, 0, kp::DeleteGroupsRequest, kp::DeleteGroupsResponse,
                "A group with members gets NON_EMPTY_GROUP (68).";
            ElectLeaders, 43, 0..=2, 0, kp::ElectLeadersRequest, kp::ElectLeadersResponse,
                "Returns ELECTION_NOT_NEEDED (84): leadership moves only with a partition's shard.";
            IncrementalAlterConfigs, 44, 0..=1, 0,
                kp::IncrementalAlterConfigsRequest, kp::IncrementalAlterConfigsResponse,
                "Alters topic configs, group configs and the broker's topic defaults. Changes take \
                 effect before the response.";
            AlterPartitionReassignments, 45, 0..=1, 0,
                kp::AlterPartitionReassignmentsRequest, kp::AlterPartitionReassignmentsResponse,
                "Moves a partition to the broker of its first replica, and pins it there.";
            ListPartitionReassignments, 46, 0..=0, 0,
                kp::ListPartitionReassignmentsRequest, kp::ListPartitionReassignmentsResponse,
                "Also lists the moves of a rebalance. The new leader is always an adding replica.";
            OffsetDelete, 47, 0..=0, 0, kp::OffsetDeleteRequest, kp::OffsetDeleteResponse,
                "A topic that a member subscribes to gets GROUP_SUBSCRIBED_TO_TOPIC (86).";
            DescribeClientQuotas, 48, 0..=1, 0,
                kp::DescribeClientQuotasRequest, kp::DescribeClientQuotasResponse,
                "Filters by user, client id or address.";
            AlterClientQuotas, 49, 0..=1, 0,
                kp::AlterClientQuotasRequest, kp::AlterClientQuotasResponse,
                "Responds once the [quotas](quotas.md) are durable and in effect on every \
                 reachable broker. Only byte rates are enforced.";
            DescribeUserScramCredentials, 50, 0..=0, 0,
                kp::DescribeUserScramCredentialsRequest, kp::DescribeUserScramCredentialsResponse,
                "An unknown user gets RESOURCE_NOT_FOUND (91).";
            AlterUserScramCredentials, 51, 0..=0, 0,
                kp::AlterUserScramCredentialsRequest, kp::AlterUserScramCredentialsResponse,
                "One request may set both mechanisms of a user.";
            DescribeQuorum, 55, 0..=2, 0, kp::DescribeQuorumRequest, kp::DescribeQuorumResponse,
                "Reports the controller as the only voter.";
            UpdateFeatures, 57, 0..=2, 0,
                kp::UpdateFeaturesRequest, kp::UpdateFeaturesResponse,
                "Supports `transaction.version` and `share.version` 0 to 2, and `group.version` \
                 and `streams.version` 0 to 1. Changes are durable and in effect before the \
                 response.";
            DescribeCluster, 60, 0..=2, 0,
                kp::DescribeClusterRequest, kp::DescribeClusterResponse,
                "Lists the live brokers and the controller, and on request dead brokers as fenced.";
            DescribeProducers, 61, 0..=0, 0,
                kp::DescribeProducersRequest, Wide<kp::DescribeProducersResponse>,
                "Returns the producer state of each partition.";
            DescribeTransactions, 65, 0..=0, 0,
                kp::DescribeTransactionsRequest, kp::DescribeTransactionsResponse,
                "Groups appear as partitions of `__consumer_offsets`. A transaction with pending \
                 markers is reported as `PrepareCommit` or `PrepareAbort`.";
            ListTransactions, 66, 0..=2, 0,
                kp::ListTransactionsRequest, kp::ListTransactionsResponse,
                "Filters by state and producer id, by duration from v1, and by pattern from v2 \
                 (KIP-1152).";
            ConsumerGroupHeartbeat, 68, 0..=1, 0,
                kp::ConsumerGroupHeartbeatRequest, kp::ConsumerGroupHeartbeatResponse,
                "The consumer group protocol (KIP-848), with the `uniform` and `range` assignors. \
                 Changes are durable before the response.";
            ConsumerGroupDescribe, 69, 0..=1, 0,
                kp::ConsumerGroupDescribeRequest, kp::ConsumerGroupDescribeResponse,
                "Returns GROUP_ID_NOT_FOUND (69) for a classic group; clients then send \
                 DescribeGroups.";
            ListConfigResources, 74, 0..=1, 0,
                kp::ListConfigResourcesRequest, Wide<kp::ListConfigResourcesResponse>,
                "Lists topics, groups that have configs, this broker and its loggers.";
            DescribeTopicPartitions, 75, 0..=0, 0,
                kp::DescribeTopicPartitionsRequest, Wide<kp::DescribeTopicPartitionsResponse>,
                "Returns at most 2,000 partitions per page.";
            ShareGroupHeartbeat, 76, 1..=1, 1,
                kp::ShareGroupHeartbeatRequest, kp::ShareGroupHeartbeatResponse,
                "Share groups (KIP-932). Changes are durable before the response.";
            ShareGroupDescribe, 77, 1..=1, 1,
                kp::ShareGroupDescribeRequest, Wide<kp::ShareGroupDescribeResponse>,
                "Reports the assignment that each member gets with its next heartbeat.";
            ShareFetch, 78, 1..=2, 1, $crate::protocol::wire::share::FetchRequest,
                Wide<$crate::protocol::wire::share::FetchResponse>,
                "Returns whole batches, and never a transaction marker.";
            ShareAcknowledge, 79, 1..=2, 1, $crate::protocol::wire::share::AckRequest,
                $crate::protocol::wire::share::AckResponse,
                "Responds once the acknowledgements are durable.";
            DescribeShareGroupOffsets, 90, 0..=1, 0, $crate::protocol::wire::share::OffsetsRequest,
                Wide<$crate::protocol::wire::share::OffsetsResponse>,
                "v1 adds the lag, which excludes deleted records.";
            AlterShareGroupOffsets, 91, 0..=0, 0,
                kp::AlterShareGroupOffsetsRequest, kp::AlterShareGroupOffsetsResponse,
                "Creates a missing group. A group with members gets NON_EMPTY_GROUP (68).";
            DeleteShareGroupOffsets, 92, 0..=0, 0,
                kp::DeleteShareGroupOffsetsRequest, kp::DeleteShareGroupOffsetsResponse,
                "A group with members gets NON_EMPTY_GROUP (68).";
            $($later)*
        }
    };
}
