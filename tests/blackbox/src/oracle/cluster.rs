//! Clusters of any Apache Kafka release from 3.3 on, in JVMs that start quickly.

use std::fmt::Write as _;

use anyhow::Result;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};

use super::install::release_class_path;
use super::{FIXED_PROPERTIES, KafkaNode, LOG4J2, cluster_id, create, launch, tool};
use crate::process::{Port, free_port, output};
use crate::producer::block_on;
use crate::raw::RawClient;
use crate::wallclock::eventually;

const JVM: [&str; 3] = ["-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];

/// Starts a broker for each list of properties, with ids from 1. The first is also the only
/// controller. `{listeners}` in a value expands to the default listeners. Returns when each broker
/// knows all the others.
pub fn start_cluster(version: &str, brokers: &[Vec<(String, String)>]) -> Result<Vec<KafkaNode>> {
    let ports = brokers.iter().map(|_| Ok([free_port()?, free_port()?]));
    let ports = ports.collect::<Result<Vec<_>>>()?;
    let cluster = &Cluster {
        class_path: release_class_path(version)?,
        id: cluster_id(uuid::Uuid::new_v4().as_u128()),
        controller: format!("127.0.0.1:{}", ports[0][1].number()),
        size: brokers.len(),
    };
    let nodes: Vec<_> = std::thread::scope(|scope| {
        let nodes = (1..).zip(ports).zip(brokers);
        let starting: Vec<_> = nodes
            .map(|((id, ports), extra)| scope.spawn(move || cluster.start(id, ports, extra)))
            .collect();
        let started = starting.into_iter().map(|it| it.join().unwrap());
        started.collect::<Result<_>>()
    })?;
    // A broker can open its port before it has registered with the controller.
    eventually("all brokers have joined", || {
        (nodes.iter()).all(|it| it.metadata().brokers.len() == nodes.len())
    });
    Ok(nodes)
}

impl KafkaNode {
    /// Returns the brokers and topics that this broker knows.
    pub fn metadata(&self) -> MetadataResponse {
        let mut client = block_on(RawClient::connect(&self.address())).unwrap();
        block_on(client.call(&MetadataRequest::default().with_topics(None), 12)).unwrap()
    }
}

struct Cluster {
    class_path: String,
    id: String,
    controller: String,
    size: usize,
}

impl Cluster {
    fn start(&self, id: u8, ports: [Port; 2], extra: &[(String, String)]) -> Result<KafkaNode> {
        let dir = tempfile::TempDir::with_prefix("fencepost-kafka-")?;
        let (port, controller, size) = (ports[0].number(), &self.controller, self.size);
        // Kafka 3.3 rejects an advertised controller listener.
        let advertised = format!("PLAINTEXT://127.0.0.1:{port}");
        let (roles, listeners) = match id {
            1 => (
                "broker,controller",
                format!("{advertised},CONTROLLER://{controller}"),
            ),
            _ => ("broker", advertised.clone()),
        };
        let mut properties = format!(
            "{FIXED_PROPERTIES}
            node.id={id}
            process.roles={roles}
            listeners={listeners}
            advertised.listeners={advertised}
            controller.quorum.voters=1@{controller}
            default.replication.factor={size}
            offsets.topic.replication.factor={size}
            transaction.state.log.replication.factor={size}
            share.coordinator.state.topic.replication.factor={size}
            log.cleaner.dedupe.buffer.size=4194304
            log.dirs={}/data\n",
            dir.path().display()
        );
        for (key, value) in extra {
            let default = if key == "listeners" {
                &listeners
            } else {
                &advertised
            };
            writeln!(
                properties,
                "{key}={}",
                value.replace("{listeners}", default)
            )?;
        }
        let file = dir.path().join("server.properties");
        create(&file, &properties)?;
        create(&dir.path().join("log4j2.yaml"), LOG4J2)?;
        let mut storage = tool(&self.class_path, "kafka.tools.StorageTool");
        output(storage.args(["format", "-t", &self.id, "-c"]).arg(file))?;
        let jvm = JVM.map(str::to_owned);
        Ok(KafkaNode {
            process: launch(&self.class_path, dir.path(), &jvm, port)?,
            dir,
            class_path: self.class_path.clone(),
            jvm,
            ports,
        })
    }
}
