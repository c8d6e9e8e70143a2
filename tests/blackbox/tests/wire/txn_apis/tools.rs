//! `fencepost txn`, compared with `kafka-transactions` on the same broker: both report the same
//! state, and each sees the other's changes.

use std::process::Output;

use blackbox::raw::{RawClient, ops};
use blackbox::txn_tools::{Line, TRANSACTIONS, parse_kafka_table, rows_of, run_fencepost_tool};
use bytes::BytesMut;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    ApiVersionsResponse, ListTransactionsRequest, ListTransactionsResponse, MetadataResponse,
    ProducerId, ResponseHeader, WriteTxnMarkersResponse,
};
use kafka_protocol::protocol::{Encodable, HeaderVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{
    Session, add, await_state, connect, describe, id_of, init_request, init_with, new_session,
};
use crate::kit::{P, Target, on_kafka, skipped_on_kafka, text};
use crate::tools::tool;
use crate::transactions::send;

/// The table that Kafka's tool prints.
async fn kafka_tool_rows(target: &Target, args: &str) -> Vec<Line> {
    parse_kafka_table(&tool(target, TRANSACTIONS, args).await)
}

async fn run(target: &Target, args: &str) -> Output {
    let (address, args) = (target.address().to_owned(), args.to_owned());
    let run = move || run_fencepost_tool(&address, &args).unwrap();
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// The rows that `fencepost txn` prints, with values formatted as in Kafka's tables.
async fn fencepost_rows(target: &Target, args: &str) -> Vec<Line> {
    let output = run(target, &format!("{args} --format json")).await;
    rows_of(args, &output).unwrap()
}

/// Runs a `fencepost txn` command that should fail, and returns its exit code and stderr.
async fn run_failing(target: &Target, args: &str) -> (i32, String) {
    let output = run(target, args).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().unwrap(), stderr)
}

/// Asserts that both tools agree on the columns `names`, and returns the rows. Only rows whose
/// first such column starts with the prefix count. Fencepost's headings are Kafka's in camel case.
fn assert_rows_agree(
    kafka_rows: &[Line],
    ours: &[Line],
    names: &[&str],
    prefix: &str,
) -> Vec<Vec<String>> {
    let camel = |name: &str| {
        let (first, rest) = name.split_at(1);
        format!("{}{rest}", first.to_lowercase())
    };
    let cells = |rows: &[Line], name: &dyn Fn(&str) -> String| {
        let mut rows: Vec<Vec<String>> = rows
            .iter()
            .map(|row| {
                let cell = |key: &&str| {
                    let found = row.get(&name(key)).cloned();
                    found.unwrap_or_else(|| panic!("{key} of {row:?}"))
                };
                names.iter().map(cell).collect::<Vec<_>>()
            })
            .filter(|row| row[0].starts_with(prefix))
            .collect();
        rows.sort();
        rows
    };
    let theirs = cells(kafka_rows, &str::to_owned);
    assert_eq!(theirs, cells(ours, &camel));
    theirs
}

/// Sends a transactional batch to partition 0 with Produce v9, and returns the error code.
async fn produce(client: &mut RawClient, id: &str, topic: &str, (pid, epoch): Session) -> i16 {
    send(client, id, topic, P(pid, epoch, 0, 3), 9).await.0
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn lists_and_descriptions_agree() {
    let target = Target::shared();
    target.with_topic("tools-t", 2).await;
    let mut client = connect(&target, "tools-open").await;
    new_session(&mut client, "tools-empty").await;
    let open = new_session(&mut client, "tools-open").await;
    let to_add = [("tools-t", &[1, 0][..])];
    assert_eq!(
        add(&mut client, "tools-open", open, &to_add, 3).await,
        [0, 0]
    );
    let columns = [
        "TransactionalId",
        "Coordinator",
        "ProducerId",
        "TransactionState",
    ];
    for (filter, count) in [
        ("", 2),
        ("--duration-filter 3600000", 1),
        ("--transactional-id-pattern tools-o.*", 1),
        ("--transactional-id-pattern tools", 0),
    ] {
        let args = format!("list {filter}");
        let (theirs, ours) = (
            kafka_tool_rows(&target, &args).await,
            fencepost_rows(&target, &args).await,
        );
        let rows = assert_rows_agree(&theirs, &ours, &columns, "tools-");
        assert_eq!(rows.len(), count, "{args}");
    }
    let columns = [
        "TransactionalId",
        "CoordinatorId",
        "ProducerId",
        "ProducerEpoch",
        "TransactionState",
        "CurrentTransactionStartTimeMs",
    ];
    for id in ["tools-empty", "tools-open"] {
        let args = format!("describe --transactional-id {id}");
        let (theirs, ours) = (
            kafka_tool_rows(&target, &args).await,
            fencepost_rows(&target, &args).await,
        );
        assert_eq!(assert_rows_agree(&theirs, &ours, &columns, "").len(), 1);
        assert_eq!(
            theirs[0]["TransactionTimeoutMs"],
            ours[0]["transactionTimeoutMs"]
        );
        let mut partitions: Vec<&str> = match theirs[0].get("TopicPartitions") {
            Some(partitions) => partitions.split(',').collect(),
            None => Vec::new(),
        };
        partitions.sort_unstable();
        assert_eq!(partitions.join(","), ours[0]["topicPartitions"]);
        let duration = &ours[0]["transactionDurationMs"];
        assert_eq!(
            duration == "None",
            theirs[0]["TransactionDurationMs"] == "None"
        );
    }
    let (code, stderr) = run_failing(&target, "describe --transactional-id tools-none").await;
    assert_eq!(code, 1, "{stderr}");
    assert!(
        stderr.contains("tools-none") && stderr.contains("(105)"),
        "{stderr}"
    );
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn both_tools_force_terminate_a_transaction() {
    let target = Target::shared();
    target.with_topic("t67", 1).await;
    let mut client = connect(&target, "t67").await;
    let session = new_session(&mut client, "t67").await;
    assert_eq!(session.1, 0);
    let to_add = [("t67", &[0][..])];
    assert_eq!(add(&mut client, "t67", session, &to_add, 3).await, [0]);
    let args = "forceTerminateTransaction --transactionalId t67";
    tool(&target, TRANSACTIONS, args).await;
    let terminated = await_state(&mut client, "t67", "Empty").await;
    assert_eq!(
        (terminated.producer_id.0, terminated.producer_epoch),
        (session.0, 2)
    );
    assert_eq!(add(&mut client, "t67", session, &to_add, 3).await, [90]);

    let session = (session.0, 2);
    assert_eq!(add(&mut client, "t67", session, &to_add, 3).await, [0]);
    let rows = fencepost_rows(&target, "force-terminate --transactional-id t67").await;
    assert_eq!(rows[0]["producerId"], session.0.to_string());
    assert_eq!(rows[0]["producerEpoch"], "4");
    let terminated = describe(&mut client, "t67").await;
    assert_eq!(terminated.transaction_state.as_str(), "Empty");
    assert_eq!(terminated.producer_epoch, 4);
    assert_eq!(add(&mut client, "t67", session, &to_add, 3).await, [90]);

    let (code, stderr) = run_failing(&target, "force-terminate --transactional-id t67-none").await;
    assert_eq!(code, 1, "{stderr}");
    assert_eq!(describe(&mut client, "t67-none").await.error_code, 105);
}

fn response_frame<R: Encodable + HeaderVersion>(
    correlation_id: i32,
    v: i16,
    response: &R,
) -> Vec<u8> {
    let mut body = BytesMut::new();
    let header = ResponseHeader::default().with_correlation_id(correlation_id);
    header.encode(&mut body, R::header_version(v)).unwrap();
    response.encode(&mut body, v).unwrap();
    let len = i32::try_from(body.len()).unwrap();
    [&len.to_be_bytes(), &body[..]].concat()
}

/// Topic `t` with a partition that this broker leads.
fn topic_metadata() -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_name(Some(ops::topic_name("t")))
        .with_partitions(vec![MetadataResponsePartition::default()])
}

/// A WriteTxnMarkers response for one partition.
fn markers_response(code: i16) -> WriteTxnMarkersResponse {
    let partition = WritableTxnMarkerPartitionResult::default().with_error_code(code);
    let topic = WritableTxnMarkerTopicResult::default().with_partitions(vec![partition]);
    let marker = WritableTxnMarkerResult::default().with_topics(vec![topic]);
    WriteTxnMarkersResponse::default().with_markers(vec![marker])
}

/// A mock broker with four APIs. The first ListTransactions gets `COORDINATOR_LOAD_IN_PROGRESS
/// (14)`. WriteTxnMarkers requests get each of `codes` in turn, and then 0.
async fn loading_broker(listener: TcpListener, codes: &'static [i16]) {
    let port = i32::from(listener.local_addr().unwrap().port());
    let mut request_count = 0;
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        while let Ok(len) = stream.read_i32().await {
            let mut frame = vec![0; usize::try_from(len).unwrap()];
            stream.read_exact(&mut frame).await.unwrap();
            let number = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
            let (api, v) = (number(0), number(2));
            let correlation = i32::from_be_bytes(frame[4..8].try_into().unwrap());
            let response = match api {
                18 => {
                    let known = [(3, 1), (18, 3), (27, 1), (66, 0)].map(|(key, max)| {
                        ApiVersion::default()
                            .with_api_key(key)
                            .with_max_version(max)
                    });
                    let response = ApiVersionsResponse::default().with_api_keys(known.into());
                    response_frame(correlation, v, &response)
                }
                3 => {
                    let own = MetadataResponseBroker::default()
                        .with_host(text("127.0.0.1"))
                        .with_port(port);
                    let response = MetadataResponse::default()
                        .with_brokers(vec![own])
                        .with_topics(vec![topic_metadata()]);
                    response_frame(correlation, v, &response)
                }
                27 => {
                    request_count += 1;
                    let code = codes.get(request_count - 1).copied().unwrap_or_default();
                    response_frame(correlation, v, &markers_response(code))
                }
                _ => {
                    request_count += 1;
                    let listed = TransactionState::default().with_transactional_id(id_of("tx"));
                    let response = match request_count {
                        1 => ListTransactionsResponse::default().with_error_code(14),
                        _ => ListTransactionsResponse::default()
                            .with_transaction_states(vec![listed]),
                    };
                    response_frame(correlation, v, &response)
                }
            };
            stream.write_all(&response).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_list_waits_for_a_coordinator_that_is_loading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let broker = tokio::spawn(loading_broker(listener, &[]));
    let args = "list --timeout 60000 --format json";
    let run = move || rows_of(args, &run_fencepost_tool(&address, args).unwrap()).unwrap();
    let rows = tokio::task::spawn_blocking(run).await.unwrap();
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0]["transactionalId"], "tx");
    broker.abort();
}

#[tokio::test]
async fn abort_is_retried_on_retriable_errors() {
    for (codes, rejection) in [(&[14, 15, 6, 15][..], None), (&[6, 51], Some("(51)"))] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let broker = tokio::spawn(loading_broker(listener, codes));
        let args = "abort --topic t --partition 0 --producer-id 7 --producer-epoch 3 \
                    --coordinator-epoch 0 --timeout 60000";
        let run = move || run_fencepost_tool(&address, args).unwrap();
        let output = tokio::task::spawn_blocking(run).await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.success(), rejection.is_none(), "{stderr}");
        assert!(stderr.contains(rejection.unwrap_or_default()), "{stderr}");
        broker.abort();
    }
}

#[tokio::test]
async fn force_terminate_works_after_the_max_timeout_is_lowered() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    target.with_topic("tools-long", 1).await;
    let mut client = connect(&target, "tools-long").await;
    let request = init_request("tools-long", (-1, -1)).with_transaction_timeout_ms(600_000);
    let (code, pid, epoch) = init_with(&mut client, &request, 4).await;
    assert_eq!((code, epoch), (0, 0));
    let to_add = [("tools-long", &[0][..])];
    let added = add(&mut client, "tools-long", (pid, epoch), &to_add, 3).await;
    assert_eq!(added, [0]);
    target.gateway(|gateway, _| {
        gateway.process().kill().unwrap();
        let lowered = "transaction.max.timeout.ms=60000".to_owned();
        gateway.options().overrides.push(lowered);
        gateway.restart().unwrap();
    });
    let rows = fencepost_rows(&target, "force-terminate --transactional-id tools-long").await;
    assert_eq!(rows[0]["producerId"], pid.to_string());
    let mut client = connect(&target, "tools-long").await;
    let terminated = describe(&mut client, "tools-long").await;
    assert_eq!(terminated.transaction_state.as_str(), "Empty");
    assert_eq!(terminated.topics, []);
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn hanging_transactions_are_found_and_aborted() {
    // Without verification, a batch can open a transaction that the coordinator does not know.
    let target = Target::start(&[("transaction.partition.verification.enable", "false")]);
    target.with_topic("t68", 1).await;
    let mut client = connect(&target, "t68").await;
    let session = new_session(&mut client, "t68").await;
    assert_eq!(produce(&mut client, "t68", "t68", session).await, 0);

    let columns = [
        "ProducerId",
        "ProducerEpoch",
        "LatestCoordinatorEpoch",
        "LastSequence",
        "LastTimestamp",
        "CurrentTransactionStartOffset",
    ];
    let args = "describe-producers --topic t68 --partition 0";
    let broker = ops::metadata(&mut client, "t68").await.unwrap().brokers[0]
        .node_id
        .0;
    for args in [args.to_owned(), format!("{args} --broker-id {broker}")] {
        let (theirs, ours) = (
            kafka_tool_rows(&target, &args).await,
            fencepost_rows(&target, &args).await,
        );
        let rows = assert_rows_agree(&theirs, &ours, &columns, "");
        assert_eq!(rows.len(), 1);
        assert_eq!((&*rows[0][0], &*rows[0][5]), (&*session.0.to_string(), "0"));
    }
    let columns = [
        "Topic",
        "Partition",
        "ProducerId",
        "ProducerEpoch",
        "CoordinatorEpoch",
        "StartOffset",
        "LastTimestamp",
    ];
    let find = "find-hanging --max-transaction-timeout 0";
    let of_broker = format!("{find} --broker-id {broker}");
    for args in [
        &format!("{find} --topic t68"),
        &format!("{find} --topic t68 --partition 0"),
        &of_broker,
    ] {
        let (theirs, ours) = (
            kafka_tool_rows(&target, args).await,
            fencepost_rows(&target, args).await,
        );
        assert_eq!(
            assert_rows_agree(&theirs, &ours, &columns, "t68").len(),
            1,
            "{args}"
        );
    }
    // A transaction that the coordinator knows is not hanging.
    let known = new_session(&mut client, "t68-known").await;
    let to_add = [("t68", &[0][..])];
    assert_eq!(add(&mut client, "t68-known", known, &to_add, 3).await, [0]);
    assert_eq!(produce(&mut client, "t68-known", "t68", known).await, 0);
    let (theirs, found) = (
        kafka_tool_rows(&target, &of_broker).await,
        fencepost_rows(&target, &of_broker).await,
    );
    assert_eq!(assert_rows_agree(&theirs, &found, &columns, "t68").len(), 1);
    // With the default timeout, a producer that wrote recently is not reported.
    let found = fencepost_rows(&target, "find-hanging --topic t68").await;
    assert!(found.is_empty(), "{found:?}");

    let (code, stderr) =
        run_failing(&target, "abort --topic t68 --partition 0 --start-offset 7").await;
    assert_eq!(code, 1, "{stderr}");
    let mut abort = "abort --topic t68 --partition 0 --start-offset 0".to_owned();
    if !on_kafka() {
        abort = format!(
            "{abort} --admin {}",
            target.gateway(|it, _| it.admin_address())
        );
    }
    let rows = fencepost_rows(&target, &abort).await;
    assert_eq!(rows[0]["producerId"], session.0.to_string());
    assert!(kafka_tool_rows(&target, &of_broker).await.is_empty());
    // Kafka's tool aborts the next one.
    let session = new_session(&mut client, "t68").await;
    assert_eq!(produce(&mut client, "t68", "t68", session).await, 0);
    assert_eq!(fencepost_rows(&target, &of_broker).await.len(), 1);
    let start = &fencepost_rows(&target, &of_broker).await[0]["startOffset"].clone();
    let args = format!("abort --topic t68 --partition 0 --start-offset {start}");
    tool(&target, TRANSACTIONS, &args).await;
    assert!(fencepost_rows(&target, &of_broker).await.is_empty());
}

#[tokio::test]
async fn find_hanging_fails_while_a_slot_is_corrupt() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    target.with_topic("damaged-slot", 1).await;
    let mut client = connect(&target, "damaged-slot").await;
    let session = new_session(&mut client, "damaged-slot").await;
    let to_add = [("damaged-slot", &[0][..])];
    assert_eq!(
        add(&mut client, "damaged-slot", session, &to_add, 3).await,
        [0]
    );
    let code = produce(&mut client, "damaged-slot", "damaged-slot", session).await;
    assert_eq!(code, 0);
    let find = "find-hanging --max-transaction-timeout 0 --topic damaged-slot";
    assert!(fencepost_rows(&target, find).await.is_empty());
    drop(client);
    target.gateway(|gateway, data| {
        gateway.process().kill().unwrap();
        let mut corrupted = 0;
        for entry in std::fs::read_dir(data.join("__cluster/txn_state")).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            if text.contains("damaged-slot") && !path.to_string_lossy().contains(".prev.") {
                std::fs::write(&path, &text[..text.len() / 2]).unwrap();
                corrupted += 1;
            }
        }
        assert_eq!(corrupted, 1);
        gateway.restart().unwrap();
    });
    let mut client = target.connect().await;
    // Retry on `COORDINATOR_LOAD_IN_PROGRESS (14)` while the other slots load.
    let mut list = async |producers: Vec<ProducerId>| {
        let request = ListTransactionsRequest::default().with_producer_id_filters(producers);
        let response = client
            .call_until(&request, 0, |it| it.error_code != 14)
            .await;
        (response.error_code, response.transaction_states.len())
    };
    assert_eq!(list(vec![ProducerId(session.0)]).await, (15, 0));
    assert_eq!(list(Vec::new()).await, (0, 0));
    let (code, stderr) = run_failing(&target, &format!("{find} --timeout 3000")).await;
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("(15)"), "{stderr}");
}
