//! Real clients keep their traffic in their rack. Six brokers are in three racks.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{ChildStdin, Command};
use std::time::Duration;

use anyhow::{Result, ensure};
use blackbox::cluster::{Cluster, RACKS, place_in_rack};
use blackbox::flights::child::{ChildProcess, Streams, java};
use blackbox::gatewayproc::GatewayOptions;
use blackbox::groups::member::CONSUMER_TIMING;
use blackbox::pipes::Client;
use blackbox::process::output;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{pause, poll_until};
use kafka_protocol::messages::{DescribeGroupsRequest, GroupId};

const PARTITIONS: i32 = 12;

async fn start(dir: &Path) -> Result<Cluster> {
    let overrides = CONSUMER_TIMING
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let options = GatewayOptions {
        overrides: overrides.collect(),
        ..GatewayOptions::default()
    };
    let mut cluster = Cluster::default();
    cluster.resize(6, &dir.join("data"), |id| {
        place_in_rack(id, options.clone())
    })?;
    create(&cluster, "out").await?;
    Ok(cluster)
}

async fn create(cluster: &Cluster, topic: &str) -> Result<()> {
    let mut client = RawClient::connect(cluster.bootstrap()).await?;
    ops::create_topic(&mut client, topic, PARTITIONS, &[])
        .await
        .map(drop)
}

/// The bytes that have been fetched within racks, and all others.
fn fetched(cluster: &Cluster) -> Result<[u64; 2]> {
    let mut bytes = [0, 0];
    for broker in cluster.running() {
        let health = blackbox::http::get(&broker.admin_address(), "/metrics")?.body;
        for line in health
            .lines()
            .filter(|it| it.starts_with("fencepost_fetched_bytes_total"))
        {
            let value: u64 = line.rsplit(' ').next().unwrap_or_default().parse()?;
            bytes[usize::from(!line.contains("same"))] += value;
        }
    }
    Ok(bytes)
}

/// A member in each rack, of a group that reads the topic of its name.
struct Group {
    name: String,
    _members: Vec<(ChildProcess, ChildStdin)>,
}

impl Group {
    async fn start(cluster: &Cluster, client: Client, protocol: &str, dir: &Path) -> Result<Self> {
        let name = format!("{}-{protocol}", client.name());
        create(cluster, &name).await?;
        let members = RACKS.iter().map(|rack| {
            let id = format!("{name}-{rack}");
            let mut command = client.program()?;
            command.args([&cluster.bootstrap(), &name, &name, "out", &id]);
            command
                .env("FENCEPOST_PIPES_PROTOCOL", protocol)
                .env("FENCEPOST_PIPES_RACK", rack);
            let streams = Streams::StdinPipedStdoutToFile(dir.join(format!("{id}.out")));
            let mut child = ChildProcess::start(&id, command, streams, dir)?;
            let stdin = child.take_stdin()?;
            Ok((child, stdin))
        });
        let group = Self {
            _members: members.collect::<Result<_>>()?,
            name,
        };
        group.await_members(cluster).await?;
        Ok(group)
    }

    async fn await_members(&self, cluster: &Cluster) -> Result<()> {
        let mut stable = 0;
        for _ in 0..600 {
            let mut coordinator =
                route::connect(&cluster.bootstrap(), Role::Group(&self.name)).await?;
            let id = GroupId(self.name.clone().into());
            let classic = coordinator
                .call(
                    &DescribeGroupsRequest::default().with_groups(vec![id.clone()]),
                    5,
                )
                .await?
                .groups
                .remove(0);
            let request = kafka_protocol::messages::ConsumerGroupDescribeRequest::default()
                .with_group_ids(vec![id]);
            let new = coordinator.call(&request, 1).await?.groups.remove(0);
            let (state, members) = if self.name.ends_with("classic") {
                (classic.group_state, classic.members.len())
            } else {
                (new.group_state, new.members.len())
            };
            // A cooperative group is stable for a moment between its two rebalances.
            stable = if &*state == "Stable" && members == 3 {
                stable + 1
            } else {
                0
            };
            // A fetch that franz-go sent before the rebalance waits for up to five seconds.
            if stable == 30 {
                return Ok(());
            }
            pause(Duration::from_millis(200));
        }
        anyhow::bail!("{} is not stable", self.name)
    }

    /// Produces to every partition, and requires that the members fetch it within their racks.
    fn ensure_local(&self, cluster: &Cluster) -> Result<()> {
        let before = fetched(cluster)?;
        let lines = format!("{}\n", "x".repeat(999)).repeat(100);
        for partition in 0..PARTITIONS {
            let broker = cluster.running().next().expect("a broker runs");
            broker.command(&format!("produce {} -p {partition}", self.name), &lines)?;
        }
        let mut bytes = [0, 0];
        let has_read = poll_until(Duration::from_mins(1), Duration::from_millis(200), || {
            bytes = fetched(cluster).map_or(bytes, |now| [now[0] - before[0], now[1] - before[1]]);
            bytes[0] + bytes[1] >= 12 * lines.len() as u64
        });
        println!(
            "{}: {} bytes within racks, {} across",
            self.name, bytes[0], bytes[1]
        );
        ensure!(
            has_read && bytes[1] * 20 < bytes[0],
            "{}: {bytes:?}",
            self.name
        );
        Ok(())
    }
}

#[tokio::test]
#[ignore = "stage cluster: needs real clients"]
async fn groups_of_both_protocols_fetch_within_their_racks() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = start(dir.path()).await?;
    for client in [Client::Java, Client::Librdkafka, Client::FranzGo] {
        for protocol in ["classic", "consumer"] {
            Group::start(&cluster, client, protocol, dir.path())
                .await?
                .ensure_local(&cluster)?;
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "stage cluster: needs real clients"]
async fn java_clients_stay_in_their_rack_when_one_of_its_brokers_dies() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = start(dir.path()).await?;
    let group = Group::start(&cluster, Client::Java, "classic", dir.path()).await?;
    let generations = |cluster: &Cluster| {
        let log = cluster.brokers[0].log()?;
        let is_generation = |it: &&str| it.contains(&group.name) && it.contains("generation");
        anyhow::Ok(log.lines().filter(is_generation).count())
    };
    let before = generations(&cluster)?;
    cluster.kill(4)?;
    cluster.await_takeover()?;
    group.await_members(&cluster).await?;
    group.ensure_local(&cluster)?;
    ensure!(
        before > 0 && generations(&cluster)? == before,
        "the group has rebalanced"
    );

    create(&cluster, "keyless").await?;
    let mut producer: Command = java("org.apache.kafka.tools.ProducerPerformance")?;
    producer.args(["--bootstrap-server", &cluster.bootstrap()]);
    producer
        .args("--topic keyless --num-records 20000 --record-size 500 --throughput -1".split(' '));
    output(producer.args([
        "--command-property",
        "client.rack=b",
        "partitioner.rack.aware=true",
    ]))?;
    let mut racks = BTreeSet::new();
    for partition in 0..PARTITIONS {
        let (leader, address) =
            route::find(&cluster.bootstrap(), Role::Partition("keyless", partition)).await?;
        let request = ops::list_request("keyless", &[(partition, ops::LATEST)]);
        let ends = RawClient::connect(address).await?.call(&request, 7).await?;
        racks.extend((ends.topics[0].partitions[0].offset > 0).then_some(RACKS[leader % 3]));
    }
    ensure!(
        racks == BTreeSet::from(["b"]),
        "the producer wrote to {racks:?}"
    );
    Ok(())
}
