//! Two brokers with an archive, transactions that interleave, and a model of what they wrote.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::migration::command;
use blackbox::process::{Port, free_port, output};
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops, txn};
use blackbox::servers::credentials;
use blackbox::servers::relay::Relay;
use blackbox::wallclock::{eventually, now_ms, retry};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use serde_json::Value;

use super::Archived;

pub(super) const PARTITIONS: [i32; 2] = [0, 1];
/// A partition and an offset.
pub(super) type Place = (i32, i64);
pub(super) type Records = BTreeMap<Place, String>;

#[derive(Default)]
struct Producer {
    session: Option<(i64, i16)>,
    sequences: [i32; 2],
    open: Records,
}

pub(super) struct World<'a> {
    pub(super) it: &'a Archived,
    pub(super) cluster: Cluster,
    /// The links of broker 1 to the database and the bucket, and the one to broker 0.
    pub(super) links: [Relay; 3],
    pub(super) committed: Records,
    pub(super) aborted: Records,
    producers: [Producer; 2],
    written: usize,
    _peer: Port,
}

/// Repeats a request while a move or a restart makes it fail.
async fn call<T: Debug>(
    bootstrap: &str,
    role: Role<'_>,
    send: impl AsyncFn(&mut RawClient) -> anyhow::Result<(i16, T)>,
) -> T {
    let attempt = async || send(&mut route::connect(bootstrap, role).await?).await;
    let is_final = |it: &anyhow::Result<(i16, T)>| {
        it.as_ref()
            .is_ok_and(|it| ![3, 6, 7, 14, 15, 16, 19, 51, 56].contains(&it.0))
    };
    let (code, value) = retry(attempt, is_final).await.unwrap();
    assert_eq!(code, 0, "{role:?}");
    value
}

impl<'a> World<'a> {
    pub(super) fn new(it: &'a Archived) -> Self {
        let peer = free_port().unwrap();
        let links = [it.setup.server.port(), it.bucket.port(), peer.number()].map(|port| {
            Relay::start(([127, 0, 0, 1], port).into(), std::time::Duration::ZERO).unwrap()
        });
        let options = |id| {
            let mut options: GatewayOptions = it.options(Some(&it.setup.name));
            let name = &it.setup.name;
            options.overrides.extend(match id {
                0 => [
                    format!("peer.listen=127.0.0.1:{}", peer.number()),
                    format!("peer.advertised=127.0.0.1:{}", links[2].port()),
                ],
                _ => [
                    format!("store={}", it.setup.server.url_at(links[0].port(), name)),
                    format!("archive={}", it.bucket.url_at(links[1].port(), name)),
                ],
            });
            options
                .overrides
                .push("archive.delete.delay.ms=0".to_owned());
            options
        };
        let mut cluster = Cluster::default();
        let data = it.setup.dir.path().join("data");
        // All three partitions are in one shard, so a move of one must copy.
        cluster.resize(1, &data, options).unwrap();
        for topic in ["t -p 2", "other -p 1"] {
            let create = format!("topic create {topic}");
            cluster.brokers[0].command(&create, "").unwrap();
        }
        cluster.resize(2, &data, options).unwrap();
        Self {
            it,
            cluster,
            links,
            committed: Records::new(),
            aborted: Records::new(),
            producers: Default::default(),
            written: 0,
            _peer: peer,
        }
    }

    pub(super) fn data(&self) -> PathBuf {
        self.it.setup.dir.path().join("data")
    }

    pub(super) fn broker(&self) -> &Gateway {
        self.cluster.running().next().unwrap()
    }

    /// Writes a batch of two records, in the transaction of a producer if there is one.
    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn write(&mut self, partition: i32, producer: Option<usize>, bytes: usize) {
        let bootstrap = &self.broker().address();
        self.written += 1;
        let values = ["a", "b"].map(|it| format!("{}{it}{}", self.written, "-".repeat(bytes / 2)));
        let mut batch = BatchSpec {
            records: values.clone().map(Record::value).into(),
            timestamp_ms: now_ms(),
            // A producer of its own makes the retries harmless.
            producer_id: 1_000_000 * i64::try_from(self.written).unwrap(),
            producer_epoch: 0,
            base_sequence: 0,
            ..BatchSpec::default()
        };
        let id = &format!("x{}", producer.unwrap_or(0));
        let mut records = &mut self.committed;
        if let Some(it) = producer.map(|it| &mut self.producers[it]) {
            if it.session.is_none() {
                let init = async |client: &mut RawClient| {
                    let request = txn::init_request(id, 600_000);
                    let it = client.call(&request, txn::INIT_VERSION).await?;
                    Ok((it.error_code, (it.producer_id.0, it.producer_epoch)))
                };
                it.session = Some(call(bootstrap, Role::Txn(id), init).await);
            }
            let session = it.session.unwrap();
            let add = async |client: &mut RawClient| {
                let request = txn::add_request(id, session, "t", partition);
                let response = client.call(&request, txn::ADD_VERSION).await?;
                let topic = &response.results_by_topic_v3_and_below[0];
                Ok((topic.results_by_partition[0].partition_error_code, ()))
            };
            call(bootstrap, Role::Txn(id), add).await;
            let sequence = &mut it.sequences[usize::from(partition == 1)];
            (batch.producer_id, batch.producer_epoch) = session;
            batch.attributes = txn::TRANSACTIONAL;
            batch.base_sequence = *sequence;
            *sequence += 2;
            records = &mut it.open;
        }
        let request = match producer {
            Some(_) => txn::produce_request(id, "t", partition, batch.build()),
            None => ops::produce_request("t", partition, batch.build()),
        };
        let produce = async |client: &mut RawClient| {
            let response = client.call(&request, 11).await?;
            let it = &response.responses[0].partition_responses[0];
            Ok((it.error_code, it.base_offset))
        };
        let base = call(bootstrap, Role::Partition("t", partition), produce).await;
        records.extend((base..).map(|it| (partition, it)).zip(values));
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn end(&mut self, producer: usize, commit: bool) {
        let bootstrap = &self.broker().address();
        let id = &format!("x{producer}");
        let it = &mut self.producers[producer];
        let Some(session) = it.session.filter(|_| !it.open.is_empty()) else {
            return;
        };
        let end = async |client: &mut RawClient| {
            let response = client
                .call(&txn::end_request(id, session, commit), 3)
                .await?;
            Ok((response.error_code, ()))
        };
        call(bootstrap, Role::Txn(id), end).await;
        let records = if commit {
            &mut self.committed
        } else {
            &mut self.aborted
        };
        records.append(&mut it.open);
    }

    pub(super) fn trim(&mut self, (partition, offset): Place) {
        let trim = format!("topic delete-records t --partition {partition} --before {offset}");
        self.broker().command(&trim, "").unwrap();
        self.committed
            .retain(|it, _| it.0 != partition || it.1 >= offset);
    }

    /// Starts to move a partition to the other broker.
    pub(super) fn reassign(&self, partition: i32) {
        let mut leader = None;
        eventually("it has a leader", || {
            leader = self.leader(partition);
            leader.is_some()
        });
        self.pin(&[("t", &[partition])], i32::from(leader == Some(0)));
    }

    /// Moves all partitions to a broker, without a copy if they share a shard.
    pub(super) fn gather(&self, broker: u8) {
        self.pin(&[("t", &PARTITIONS), ("other", &[0])], broker.into());
        eventually("one broker leads", || {
            (PARTITIONS.iter()).all(|it| self.leader(*it) == Some(broker.into()))
        });
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn pin(&self, topics: &[(&str, &[i32])], broker: i32) {
        let partition = |index: &i32| {
            let it = ReassignablePartition::default().with_partition_index(*index);
            it.with_replicas(Some(vec![broker.into()]))
        };
        let topics = topics.iter().map(|(name, partitions)| {
            let it = ReassignableTopic::default().with_name(ops::topic_name(name));
            it.with_partitions(partitions.iter().map(partition).collect())
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());
        let mut client = RawClient::connect(&self.broker().address()).await.unwrap();
        let attempt = async || client.call(&request, 0).await.unwrap();
        retry(attempt, |it| {
            let mut all = it.responses.iter().flat_map(|it| &it.partitions);
            it.error_code == 0 && all.all(|it| it.error_code == 0)
        })
        .await;
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn leader(&self, partition: i32) -> Option<usize> {
        let bootstrap = self.broker().address();
        let found = route::find(&bootstrap, Role::Partition("t", partition)).await;
        found.ok().map(|it| it.0)
    }

    pub(super) fn await_moves(&self) {
        eventually("the moves end", || {
            let moves = http::get(&self.broker().admin_address(), "/api/v1/cluster/moves");
            moves.unwrap().json()["moves"]
                .as_array()
                .is_some_and(Vec::is_empty)
        });
        self.it.await_rows("logs WHERE topic = 't'", 2);
    }

    /// What a `read_committed` consumer gets.
    pub(super) fn read(&self) -> Records {
        let text = self
            .broker()
            .command(r"consume t -e -f %p,%o,%s\n", "")
            .unwrap();
        let records = text.lines().map(|line| {
            let fields: Vec<_> = line.split(',').collect();
            let place = (fields[0].parse().unwrap(), fields[1].parse().unwrap());
            (place, fields[2].to_owned())
        });
        records.collect()
    }

    /// Runs `fencepost store` with more arguments.
    pub(super) fn store(&self, arguments: &str) -> anyhow::Result<String> {
        let mut command = command(&format!("store {arguments}"));
        output(command.current_dir(&self.it.setup.dir).envs(credentials()))
    }

    /// The committed records, according to the bucket alone.
    pub(super) fn export(&self, prefix: &str) -> anyhow::Result<Records> {
        let url = self.it.bucket.url(prefix);
        let text = self.store(&format!("export t --committed --archive {url}"))?;
        let records = text.lines().filter(|it| it.starts_with('{')).map(|line| {
            let it: Value = serde_json::from_str(line).unwrap();
            let number = |name: &str| it[name].as_i64().unwrap();
            let place = (number("partition").try_into().unwrap(), number("offset"));
            (place, it["value"].as_str().unwrap().to_owned())
        });
        Ok(records.collect())
    }

    pub(super) fn await_export(&self, expected: &Records) {
        eventually("the bucket has the same records", || {
            self.export(&self.it.setup.name)
                .is_ok_and(|it| it == *expected)
        });
    }

    pub(super) fn stop(&mut self) {
        for id in [1, 0] {
            self.cluster.stop(id).unwrap();
        }
    }
}
