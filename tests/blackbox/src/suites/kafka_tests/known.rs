//! The tests that do not pass, by cause.

use super::Cause;

/// As in `tests/clients/kafka-tests/pom.xml`.
pub(super) const VERSION: &str = "4.4.0";
/// The cluster tests of that version.
pub(super) const TOTAL: usize = 314;

/// These never run.
pub(super) const LEFT_OUT: &[Cause] = &[
    Cause {
        reason: "They use a fixed address, where another program could listen.",
        tests: &[
            ("BrokerApiVersionsCommandTest", "testAdminSendNoBlock"),
            (
                "LeaderElectionCommandTest",
                "testCommandConfigAndDeprecatedConfigPresent",
            ),
        ],
    },
    Cause {
        reason: "It waits for a topology description (KIP-1331), which needs a Java plugin in the \
                 broker.",
        tests: &[("DescribeStreamsGroupTest", "testDescribeStreamsGroups")],
    },
    Cause {
        reason: "Their result depends on which broker happens to lead a new partition.",
        tests: &[(
            "ReassignPartitionsCommandTest",
            "testExecuteAssignmentWithOneBootstrapServerShutdownWontTimeout \
             testGenerateAssignmentWithBootstrapServer",
        )],
    },
    Cause {
        reason: "It expects any exception, so the missing controller listener would make it \
                 pass.",
        tests: &[(
            "AclCommandTest",
            "testAclCliWithMisusingBootstrapControllerToServer",
        )],
    },
    Cause {
        reason: "It allows one second to authenticate and join, so it fails on a busy machine.",
        tests: &[(
            "ConsumerGroupCommandSaslAuthenticationTest",
            "testConsumerGroupServiceWithAuthenticationSuccessWithClassicGroupProtocol",
        )],
    },
];

/// These run, and must fail.
pub(super) const FAILING: &[Cause] = &[
    Cause {
        reason: "**Replicas.** Every topic reports its leader and up to two other live brokers, \
                 whatever replication factor, assignment or racks were requested.",
        tests: &[
            ("ConnectInternalTopicsTest", "testCreateMissingTopics"),
            (
                "ReassignPartitionsCommandTest",
                "testReassignment testThrottledReassignment",
            ),
            (
                "TopicCommandTest",
                "testAlterAssignment testCreateAlterTopicWithRackAware \
                 testCreateWithDefaultPartitions testCreateWithDefaultReplication \
                 testCreateWithDefaults testCreateWithReplicaAssignment \
                 testDescribeAtMinIsrPartitions testDescribeUnderMinIsrPartitionsMixed \
                 testDescribeUnderReplicatedPartitions",
            ),
        ],
    },
    Cause {
        reason: "**Placement.** A reassignment has no followers that must catch up, and no \
                 request elects a leader. There is one log directory.",
        tests: &[
            (
                "LeaderElectionCommandTest",
                "testAllTopicPartition testElectionResultOutput testPathToJsonFile \
                 testPreferredReplicaElection testTopicPartition",
            ),
            (
                "ReassignPartitionsCommandTest",
                "testAlterLogDirReassignmentThrottle \
                 testCancellationWithAddingAndRemovingReplicaInIsr \
                 testCancellationWithAddingReplicaInIsr testCancellationWithBootstrapController \
                 testCancellationWithBootstrapServer testLogDirReassignment",
            ),
            (
                "TopicCommandTest",
                "testDescribeUnderReplicatedPartitionsWhenReassignmentIsInProgress",
            ),
        ],
    },
    Cause {
        reason: "**No offline partitions.** The tests stop a partition's only replica and expect \
                 it to have no leader. Another broker takes it over.",
        tests: &[
            (
                "DescribeConsumerGroupTest",
                "testDescribeConsumerGroupWithoutLeaders",
            ),
            (
                "ResetConsumerGroupOffsetTest",
                "testResetOffsetsWithPartitionNoneLeader",
            ),
            ("TopicCommandTest", "testDescribeUnavailablePartitions"),
        ],
    },
    Cause {
        reason: "**Internal topics.** `__transaction_state` does not exist. `__consumer_offsets` \
                 [has no members](consumer-groups.md#the-offsets-topic), and cannot be deleted.",
        tests: &[
            (
                "ConsoleConsumerTest",
                "testGroupMetadataMessageFormatter testTransactionLogMessageFormatter",
            ),
            ("TopicCommandTest", "testDeleteInternalTopic"),
        ],
    },
    Cause {
        reason: "**KRaft.** There is no controller listener, Raft quorum or `metadata.version`.",
        tests: &[
            (
                "AclCommandTest",
                "testAclCliWithAdminAPIAndBootstrapController \
                 testAclCliWithClientIdAndBootstrapController \
                 testAclsOnPrefixedResourcesWithAdminAPIAndBootstrapController \
                 testPatternTypesWithAdminAPIAndBootstrapController \
                 testProducerConsumerCliWithAdminAPIAndBootstrapController",
            ),
            (
                "ClusterToolTest",
                "testApiVersionsCommandOutputUsingController \
                 testClusterIdWithBootstrapController \
                 testListEndpointsArgumentWithBootstrapController \
                 testListEndpointsWithBootstrapController testUnregister \
                 testUnregisterWithBootstrapController",
            ),
            (
                "ConfigCommandIntegrationTest",
                "testAlterBrokerConfigWithOfflineBroker \
                 testDeleteNonExistentConfigIsIdempotentWithBootstrapController",
            ),
            (
                "FeatureCommandTest",
                "testDescribeWithKRaft testDescribeWithKRaftAndBootstrapControllers \
                 testDescribeWithUnstableApiVersions testDescribeWithUnstableFeatureVersions \
                 testDowngradeMetadataVersionWithKRaft testDowngradeWithReleaseVersion \
                 testUpgradeMetadataVersionWithKraft testUpgradeWithReleaseVersion",
            ),
            (
                "MetadataQuorumCommandTest",
                "testDescribeQuorumReplicationSuccessful testDescribeQuorumStatusSuccessful \
                 testOnlyOneBrokerAndOneController",
            ),
        ],
    },
    Cause {
        reason: "**Client metrics.** The telemetry APIs are not supported, so there are no \
                 subscriptions.",
        tests: &[(
            "ConfigCommandIntegrationTest",
            "testClientMetricsConfigUpdate testIntervalMsParser \
             testNullStatusOnKraftCommandAlterClientMetrics",
        )],
    },
    Cause {
        reason: "**API versions.** The tests expect [every API of \
                 Kafka](#unsupported-apis-and-versions).",
        tests: &[
            (
                "BrokerApiVersionsCommandTest",
                "testBrokerApiVersionsCommandOutput",
            ),
            (
                "ClusterToolTest",
                "testApiVersionsCommandOutputUsingBrokerServer",
            ),
        ],
    },
    Cause {
        reason: "**Listener configs** cannot be changed by a request. Key stores are reloaded \
                 when their files change.",
        tests: &[(
            "ConfigCommandIntegrationTest",
            "testDynamicBrokerConfigUpdateUsingKraft \
             testUpdatePerBrokerConfigWithListenerNameInKRaftThenShouldSuccessful",
        )],
    },
    Cause {
        reason: "**Java in the broker.** The tests need a Log4j logger, a plugin for principals \
                 or tiered storage, or the broker's own objects.",
        tests: &[
            (
                "ConfigCommandIntegrationTest",
                "testBrokerLoggerConfigUpdate testUpdateBrokerConfigNotAffectedByInvalidConfig",
            ),
            (
                "ConsumerGroupCommandAuthorizationTest",
                "testDescribeGroupCliWithGroupDescribe",
            ),
            (
                "GetOffsetShellTest",
                "testGetOffsetsByEarliestLocalSpec testGetOffsetsByEarliestTieredSpec \
                 testGetOffsetsByLatestTieredSpec",
            ),
        ],
    },
];
