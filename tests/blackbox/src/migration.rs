//! Runs the migration commands, and writes logs of any shape through the import request.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, ProduceRequest};

use crate::gatewayproc::binary;
use crate::process::Process;
use crate::raw::batch::{BatchSpec, Record, seal};
use crate::raw::route::{self, Role};
use crate::raw::{RawClient, ops};
use crate::secured::{PASSWORD, Secured};
use crate::wallclock::eventually;

/// The topic config that makes a topic take imports.
pub const MIRROR: &str = "fencepost.mirror.source=test/test";

/// `fencepost` with these arguments, which are split at blanks.
pub fn command(arguments: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(arguments.split_whitespace())
        .stdin(Stdio::null());
    command
}

/// Starts a command in the background.
pub fn spawn(arguments: &str) -> Process {
    Process::new(command(arguments).stdout(Stdio::null()).spawn().unwrap())
}

/// Runs a command, checks its exit code, and returns its output followed by its errors.
#[track_caller]
pub fn expect(code: i32, arguments: &str) -> String {
    let output = command(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments}:\n{text}");
    text
}

/// The same, and checks that it prints each of `parts`.
#[track_caller]
pub fn expect_text(code: i32, arguments: &str, parts: &[&str]) {
    let text = expect(code, arguments);
    for part in parts {
        assert!(text.contains(part), "{arguments}: no {part:?} in:\n{text}");
    }
}

/// Hides a topic from the user `ann` of a source that allows everything without ACLs, and checks
/// that no command reports success for it. `admin` is the source's plaintext address.
pub fn check_hidden_topic(admin: &str, source: &Secured, target: &str) {
    expect(
        0,
        &format!("topic create orders payroll -p 1 --timeout 60000 -b {admin}"),
    );
    let allow = |resource| {
        expect(
            0,
            &format!("acl add -b {admin} --allow-principal User:bob --operation Read {resource}"),
        )
    };
    allow("--topic deleted");
    allow("--topic payroll");
    let file = tempfile::NamedTempFile::new().unwrap();
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=ann";
    std::fs::write(&file, format!("{login}\nsasl.password={PASSWORD}")).unwrap();
    let (from, login) = (source.address("SASL_PLAINTEXT"), file.path().display());
    eventually("the ACL is in effect", || {
        !expect(0, &format!("topic list -b {from} --command-config {login}")).contains("payroll")
    });
    let mirror = format!("mirror --from {from} --to {target} --from-config {login}");
    expect_text(
        1,
        &format!("{mirror} --promote"),
        &["payroll", "nothing was changed"],
    );
    let verify = format!("verify {from} {target} --left-config {login}");
    for (code, command) in [
        (4, &format!("assess {from} --command-config {login}")),
        (1, &mirror),
        (4, &verify),
    ] {
        expect_text(code, command, &["hidden by ACLs: topics payroll ("]);
        expect_text(
            0,
            &format!("{command} --exclude-topics payroll"),
            &["by a filter: topics payroll"],
        );
    }
    expect(
        0,
        &format!("acl add -b {admin} --allow-principal User:bob --operation Describe --cluster"),
    );
    // No topic is then known to be hidden.
    eventually("the cluster is hidden too", || {
        expect(0, &format!("{verify} --topics ord.*")).contains("hidden by ACLs: any topics")
    });
}

/// Sets a group config, given as `KEY=VALUE`.
pub async fn set_group_config(broker: &str, group: &'static str, config: &'static str) {
    let (key, value) = config.split_once('=').unwrap();
    let config = AlterableConfig::default()
        .with_name(key.into())
        .with_value(Some(value.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(group.into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let mut client = RawClient::connect(broker).await.unwrap();
    let response = client.call(&request, 1).await.unwrap();
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

/// Batches with offsets and with leader epoch 50, one after the other.
#[derive(Debug, Clone, Default)]
pub struct Log {
    bytes: Vec<u8>,
    /// The offset of the next batch.
    pub end: i64,
}

impl Log {
    /// The batches, as in a segment of Apache Kafka.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Adds a batch as it is.
    pub fn batch(mut self, batch: &[u8]) -> Self {
        let delta = i32::from_be_bytes(batch[23..27].try_into().unwrap());
        self.bytes.extend(self.end.to_be_bytes());
        self.bytes
            .extend([&batch[8..12], &50_i32.to_be_bytes(), &batch[16..]].concat());
        self.end += i64::from(delta) + 1;
        self
    }

    /// Adds records such as `key=value`; one without `=` is a tombstone.
    pub fn records(self, records: &str) -> Self {
        self.batch(&spec(records).build())
    }

    /// Adds records in a transaction of `producer`.
    pub fn txn(self, producer: i64, records: &str) -> Self {
        let spec = BatchSpec {
            producer_id: producer,
            producer_epoch: 0,
            base_sequence: 0,
            attributes: 0x10,
            ..spec(records)
        };
        self.batch(&spec.build())
    }

    /// Ends the transaction of `producer`.
    pub fn marker(self, producer: i64, commit: bool) -> Self {
        let spec = BatchSpec {
            producer_id: producer,
            producer_epoch: 0,
            attributes: 0x30,
            records: vec![Record {
                key: Some(vec![0, 0, 0, u8::from(commit)].into()),
                value: Some(vec![0; 6].into()),
            }],
            ..BatchSpec::default()
        };
        self.batch(&spec.build())
    }

    /// Adds offsets without records.
    pub fn gap(self, offsets: i32) -> Self {
        let mut filler = BatchSpec::default().build().to_vec();
        filler[23..27].copy_from_slice(&(offsets - 1).to_be_bytes());
        seal(&mut filler);
        self.batch(&filler)
    }

    /// An empty log that continues this one.
    pub fn rest(&self) -> Self {
        Self {
            bytes: Vec::new(),
            end: self.end,
        }
    }

    /// Imports the batches into partition 0 of a mirror topic, and moves its start to `start`.
    pub async fn import(
        &self,
        bootstrap: &str,
        topic: &str,
        start: i64,
    ) -> Result<PartitionProduceResponse> {
        let mut leader = route::connect(bootstrap, Role::Partition(topic, 0)).await?;
        let id = ops::metadata(&mut leader, topic).await?.topics[0].topic_id;
        let mut data =
            PartitionProduceData::default().with_records(Some(self.bytes.clone().into()));
        data.unknown_tagged_fields
            .insert(32_000, Bytes::from(start.to_be_bytes().to_vec()));
        let topic = TopicProduceData::default()
            .with_topic_id(id)
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(-32_000)
            .with_topic_data(vec![topic]);
        let topic = leader.call(&request, 13).await?.responses.pop();
        topic
            .and_then(|mut it| it.partition_responses.pop())
            .context("an empty response")
    }

    /// Creates a mirror topic that holds this log. `configs` are further arguments.
    pub async fn create(&self, bootstrap: &str, topic: &str, configs: &str) {
        expect(
            0,
            &format!("topic create {topic} -b {bootstrap} -p 1 -c {MIRROR} {configs}"),
        );
        assert_eq!(
            self.import(bootstrap, topic, 0).await.unwrap().error_code,
            0
        );
    }
}

/// A batch of records such as `key=value`.
pub fn spec(records: &str) -> BatchSpec {
    let record = |text: &str| {
        let (key, value) = text
            .split_once('=')
            .map_or((text, None), |it| (it.0, Some(it.1)));
        Record {
            key: Some(key.to_owned().into()),
            value: value.map(|value| value.to_owned().into()),
        }
    };
    BatchSpec {
        records: records.split_whitespace().map(record).collect(),
        ..BatchSpec::default()
    }
}
