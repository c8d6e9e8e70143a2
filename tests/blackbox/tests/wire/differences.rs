//! How Fencepost's behavior differs from Apache Kafka 4.4.0. A test refers to a difference by its
//! name; a name that no test uses fails [`every_difference_is_tested`].

/// Name and description, in the order of `docs/differences.md`. The headings of that page are in
/// `tests/tests/whitebox/docs.rs`, each with the name of its first difference.
pub(crate) const KNOWN_DIFFERENCES: &[(&str, &str)] = &[
    // Transactions
    (
        "end-waits",
        "EndTxn responds only after the markers are written, and so does a retry of it. Kafka \
         responds before writing them, and returns CONCURRENT_TRANSACTIONS (51) to a retry until \
         they are written.",
    ),
    (
        "rejoin-waits",
        "InitProducerId waits up to 100 ms for the previous producer's open transaction to abort. \
         Kafka returns CONCURRENT_TRANSACTIONS (51) immediately.",
    ),
    (
        "commit-after-timeout",
        "An EndTxn v5 commit that arrives after the broker aborted the transaction gets \
         PRODUCER_FENCED (90), as in v2 to v4. Kafka returns INVALID_TXN_STATE (48).",
    ),
    (
        "commit-of-nothing",
        "An EndTxn v5 commit with no open transaction gets CONCURRENT_TRANSACTIONS (51) once per \
         epoch, because the Java client's commit can overtake its first batch. Kafka returns \
         INVALID_TXN_STATE (48) immediately.",
    ),
    (
        "epochs-of-others",
        "EndTxn v5 with the previous epoch counts as a retry only if both epochs belong to the \
         same producer instance. Otherwise it gets PRODUCER_FENCED (90). Kafka returns the outcome \
         and the new epoch even to a replaced instance.",
    ),
    (
        "fence-without-a-transaction",
        "Once a new producer initializes a transactional id, every partition rejects batches with \
         an older epoch. Kafka rejects only transactional batches, and batches for partitions that \
         received a marker.",
    ),
    (
        "refused-first-batch",
        "If a transaction's first batch on a partition is rejected, it leaves no state, so the \
         correct batch is accepted. Kafka remembers the rejected sequence number as the \
         transaction's lowest and rejects the correct batch too.",
    ),
    (
        "sequence-reused-after-abort",
        "If a batch reuses a sequence number of an aborted batch in a later transaction of the \
         same epoch, it gets UNKNOWN_PRODUCER_ID (59), and the client aborts and raises its \
         epoch. Kafka acknowledges it as a duplicate, which loses its records, or returns \
         OUT_OF_ORDER_SEQUENCE_NUMBER (45) if the record count differs. If no transaction \
         includes the partition, the batch is a duplicate; Kafka returns INVALID_TXN_STATE (48).",
    ),
    (
        "recreated-in-a-transaction",
        "A topic that is deleted and recreated during a transaction is a different topic and must \
         be added again. Until then, Produce gets INVALID_TXN_STATE (48), or TRANSACTION_ABORTABLE \
         (120) in v11. From v12, Produce adds the partition itself. Kafka appends the batch.",
    ),
    (
        "limits-of-transactions",
        "A transaction can include at most 10,000 partitions and 1,000 groups. Adding more gets \
         INVALID_REQUEST (42), or TRANSACTION_ABORTABLE (120) from Produce v12, TxnOffsetCommit v5 \
         and AddOffsetsToTxn v4. Transactional ids are hashed into slots, each limited to 65,536 \
         ids and 32 MiB; a full slot returns COORDINATOR_NOT_AVAILABLE (15). Kafka has no such \
         limits.",
    ),
    (
        "markers-without-a-leader",
        "A transaction completes only when all of its markers are written. If a partition has no \
         leader yet when the coordinator starts, Kafka 4.4.0 treats it as deleted and skips its \
         marker, so the transaction hangs there (KAFKA-20734).",
    ),
    (
        "markers-from-own-host",
        "WriteTxnMarkers and AddPartitionsToTxn v4 and later are accepted only from the broker's \
         host, unless an authorizer protects other clients' transactions. Other hosts get \
         CLUSTER_AUTHORIZATION_FAILED (31). Kafka without an authorizer accepts them from any \
         host.",
    ),
    (
        "prepared-shows-all",
        "DescribeTransactions lists every partition of a committing or aborting transaction until \
         the last marker is written; the admin API shows which are still open. Kafka omits \
         partitions that already have their marker.",
    ),
    // Produce
    (
        "compressed-records-corrupt",
        "Compressed records that fail to decode, or that exceed 64 MiB after decompression, get \
         INVALID_RECORD (87). Kafka returns UNKNOWN_SERVER_ERROR (-1) for the former, and limits \
         only single records, with `max.decompressed.message.bytes`. Fencepost ignores that key.",
    ),
    (
        "unknown-codec",
        "A batch with an unknown compression codec gets INVALID_RECORD (87). Kafka returns \
         UNKNOWN_SERVER_ERROR (-1).",
    ),
    (
        "impossible-batch-length",
        "A batch with an impossible length gets INVALID_RECORD (87) for its own partition only. \
         Kafka fails every partition in the request with UNKNOWN_SERVER_ERROR (-1).",
    ),
    (
        "null-records",
        "A null records field gets INVALID_RECORD (87). Kafka throws an exception while logging \
         the request and never responds.",
    ),
    (
        "offset-deltas",
        "A batch whose offset deltas are not consecutive from 0 gets INVALID_RECORD (87). Kafka \
         stores offsets that fall outside the batch, or renumbers the records if they are \
         compressed.",
    ),
    (
        "partition-twice",
        "A partition that appears twice in a request gets INVALID_RECORD (87), and neither batch \
         is appended. Kafka appends the last batch and silently drops the first.",
    ),
    (
        "producer-fields",
        "A batch whose producer id, epoch and transactional flag are inconsistent gets \
         INVALID_RECORD (87). Kafka appends it without checking.",
    ),
    // Fetch and consumer offsets
    (
        "negative-byte-limits",
        "Fetch treats a negative byte limit as 0 and returns the first batch. Kafka returns \
         UNKNOWN_SERVER_ERROR (-1).",
    ),
    (
        "offset-fetch-group-error",
        "OffsetFetch repeats a group-level error on every partition, because aiokafka checks only \
         there and would otherwise consume everything again. From v2, Kafka returns no partitions \
         with such an error.",
    ),
    (
        "offset-fetch-group-twice",
        "If OffsetFetch names a group more than once, the duplicates get INVALID_REQUEST (42), \
         which bounds the response size. Kafka returns offsets for each occurrence.",
    ),
    (
        "offset-fetch-partition-twice",
        "If OffsetFetch names a partition more than once, the response lists it once, which bounds \
         the response size. Kafka lists each occurrence.",
    ),
    (
        "unstable-offset",
        "From OffsetFetch v8 on, UNSTABLE_OFFSET_COMMIT (88) comes with the offset -1000, which \
         makes librdkafka ask again. With Kafka's -1, it applies `auto.offset.reset` if its \
         assignment changes meanwhile.",
    ),
    (
        "throttled-fetch",
        "A Fetch that exceeds its [quota](quotas.md) returns its records along with the delay, and \
         is limited to one second of the quota. Kafka returns no records, and allows ten seconds.",
    ),
    // Consumer groups
    (
        "repeated-static-join",
        "A static member that repeats its join with the same member id, after a lost response, is \
         accepted. Kafka returns the fatal UNRELEASED_INSTANCE_ID (111).",
    ),
    (
        "interval-while-waiting",
        "A member that waits for its assignment gets a heartbeat interval of at most 500 ms. \
         Kafka always returns the configured interval.",
    ),
    (
        "sticky-user-data",
        "A running group of librdkafka's `cooperative-sticky` consumers can be upgraded. Kafka \
         returns GROUP_ID_NOT_FOUND (69), because their assignments have user data.",
    ),
    (
        "share-markers",
        "ShareFetch never acquires the offset of a transaction marker. Kafka acquires it, and the \
         client acknowledges it as a gap.",
    ),
    (
        "streams-commit-needs-task",
        "A member of a streams group can commit offsets only for the tasks that it has. Kafka \
         accepts any partition with the member's current epoch.",
    ),
    (
        "streams-topology-checked",
        "A topology with duplicate ids or topics, or with a copartition index out of range, gets \
         STREAMS_INVALID_TOPOLOGY (130). Kafka accepts it or fails with UNKNOWN_SERVER_ERROR (-1).",
    ),
    (
        "dead-letters-confirmed",
        "With a dead-letter topic, a held record can be rejected even after its deletion, and an \
         acknowledgement of a finished record gets INVALID_RECORD_STATE (121). Below the start \
         offset, Kafka confirms a rejection but writes no dead letter.",
    ),
    (
        "dead-letters-wait",
        "If a dead letter cannot be written, the share group keeps it and tries again, and pauses \
         once too many are pending. Kafka drops it after five attempts.",
    ),
    (
        "share-start-offset",
        "DescribeShareGroupOffsets returns the start offset after the last acknowledgement. Kafka \
         returns the one before it.",
    ),
    (
        "share-deleted-records",
        "ShareFetch acquires no offset below the log start offset. After DeleteRecords, Kafka can \
         deliver the deleted part of a batch.",
    ),
    (
        "share-release-wakes",
        "A released record completes a waiting ShareFetch. On Kafka, the fetch keeps waiting.",
    ),
    (
        "share-reset",
        "A reset or deletion of a share group applies to every new share session. Kafka can \
         deliver from the old state while a former member's connection is open.",
    ),
    // Topics and configs
    (
        "auto-creation-at-once",
        "Metadata waits until an auto-created topic exists. Kafka first returns \
         UNKNOWN_TOPIC_OR_PARTITION (3), and the client retries.",
    ),
    (
        "replication-factor",
        "CreateTopics accepts any replication factor, because replication is left to the store. \
         The topic reports up to three live brokers, or `virtual.replicas`. Kafka returns \
         INVALID_REPLICATION_FACTOR (38) if the factor is 0 or exceeds the number of brokers.",
    ),
    (
        "configs-of-many-topics",
        "CreateTopics returns topic configs only if the request has at most 64 topics, because the \
         configs make the response about 100 times larger than the request. Kafka always returns \
         them.",
    ),
    (
        "finest-key-is-shown",
        "Where several broker configs supply a topic default, such as `log.roll.ms` and \
         `log.roll.hours`, DescribeConfigs names the one with the finest unit, even if none is \
         set. Kafka names the one that was set.",
    ),
    (
        "unknown-config-operation",
        "IncrementalAlterConfigs with an unknown operation gets INVALID_REQUEST (42). Kafka \
         returns UNKNOWN_SERVER_ERROR (-1).",
    ),
    (
        "log-dir-sizes",
        "DescribeLogDirs reports the space that batches occupy in the journal (the files shared by \
         all partitions), including a 64-byte header per batch. Kafka reports the size of its \
         segment files.",
    ),
    // Crash recovery
    (
        "window-after-a-crash",
        "Each producer's last five batches are still recognized as duplicates after a restart. \
         Kafka recognizes only the most recent one.",
    ),
    (
        "log-start-after-a-crash",
        "Records removed by DeleteRecords stay deleted after a crash. Kafka checkpoints the log \
         start offset once a minute, so they can reappear.",
    ),
    // Connections and request parsing
    (
        "newer-schemas",
        "The newest versions of [some APIs](compatibility.md#unsupported-apis-and-versions), such \
         as TxnOffsetCommit v6, are neither advertised nor accepted, because the protocol library \
         has no schemas for them. Clients use the previous version.",
    ),
    (
        "frame-limit-by-api",
        "Only Produce requests may exceed 8 MiB. Any other request that declares a larger size \
         closes the connection before memory is allocated for it. Kafka waits for the rest of the \
         request.",
    ),
    (
        "elements-of-a-frame",
        "A request with a very large number of empty array elements closes the connection before \
         it is decoded, because each element takes far more memory than wire bytes. Kafka \
         processes the request.",
    ),
    (
        "length-beyond-31-bits",
        "A compact length of 2^32-1 closes the connection. Kafka reads it as null where null is \
         allowed.",
    ),
    (
        "text-not-utf8",
        "A string that is not valid UTF-8 closes the connection. Kafka replaces the invalid bytes, \
         which can make different names equal.",
    ),
    (
        "half-closed",
        "A client that shuts down its sending side of the connection still receives the responses \
         to the requests it has sent.",
    ),
];

#[test]
fn every_difference_is_tested() {
    let sources = [
        include_str!("apis.rs"),
        include_str!("bodies.rs"),
        include_str!("broker_configs.rs"),
        include_str!("compression.rs"),
        include_str!("configs.rs"),
        include_str!("consumer_groups/members.rs"),
        include_str!("consumer_groups/migration.rs"),
        include_str!("consumer_groups/offsets.rs"),
        include_str!("corruption.rs"),
        include_str!("describe.rs"),
        include_str!("errors.rs"),
        include_str!("frames.rs"),
        include_str!("idempotence.rs"),
        include_str!("kill.rs"),
        include_str!("log_dirs.rs"),
        include_str!("offsets.rs"),
        include_str!("pipeline.rs"),
        include_str!("quotas/throttling.rs"),
        include_str!("reading.rs"),
        include_str!("records.rs"),
        include_str!("sessions.rs"),
        include_str!("share/admin.rs"),
        include_str!("share/dead_letters.rs"),
        include_str!("share/log.rs"),
        include_str!("share/sessions.rs"),
        include_str!("streams/members.rs"),
        include_str!("topics.rs"),
        include_str!("transactions/crashes.rs"),
        include_str!("transactions/held_markers.rs"),
        include_str!("transactions/sequence_reuse.rs"),
        include_str!("transactions/verification.rs"),
        include_str!("trimming.rs"),
        include_str!("txn_apis/add_to_txn.rs"),
        include_str!("txn_apis/markers.rs"),
        include_str!("txn_apis/end_txn.rs"),
        include_str!("txn_apis/init_producer_id.rs"),
        include_str!("txn_apis/timeouts.rs"),
    ];
    for (name, reason) in KNOWN_DIFFERENCES {
        let quoted = format!("\"{name}\"");
        assert!(
            sources.iter().any(|source| source.contains(&quoted)),
            "no test has the difference {name}"
        );
        assert!(!reason.is_empty());
    }
}
