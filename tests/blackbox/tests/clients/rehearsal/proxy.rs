//! Real clients through `fencepost proxy` to Apache Kafka.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use blackbox::flights::child::{ChildProcess, Streams, java, with_args};
use blackbox::migration::{command, expect};
use blackbox::oracle::{KAFKA_VERSION, KafkaNode, start_cluster};
use blackbox::pipes::Client;
use blackbox::proxy::{Proxy, assert_verdict, assess, client_with};
use blackbox::secured::{Secured, certificates};
use blackbox::wallclock::eventually;

use crate::migration::{kcat, run};

/// Each client, with the software name that it reports.
const CLIENTS: [(Client, &str); 3] = [
    (Client::Java, "apache-kafka-java"),
    (Client::Librdkafka, "confluent-kafka-python"),
    (Client::FranzGo, "kgo"),
];

/// Each client copies the topic `in` to a topic of its own name.
struct Pipelines<'a> {
    /// The test itself bypasses the proxy, on a plaintext listener that the proxy never sees.
    direct: String,
    proxy: &'a str,
    dir: &'a Path,
    running: [Option<ChildProcess>; 3],
    records: usize,
}

impl Pipelines<'_> {
    /// Starts each client that is not running. They exit when their producer session ends.
    fn supervise(&mut self) {
        for ((client, _), slot) in CLIENTS.iter().zip(&mut self.running) {
            if slot
                .as_mut()
                .is_none_or(|it| it.try_wait().unwrap().is_some())
            {
                let name = client.name();
                println!(
                    "starting {name}: {:?}",
                    slot.as_ref().map(ChildProcess::tail)
                );
                let program = with_args(
                    client.program().unwrap(),
                    [self.proxy, "in", name, name, name],
                );
                *slot = Some(
                    ChildProcess::start(name, program, Streams::StdinPiped, self.dir).unwrap(),
                );
            }
        }
    }

    fn feed(&mut self) {
        self.supervise();
        let lines: Vec<_> = (self.records..self.records + 60)
            .map(|n| format!("{n}:{n}\n"))
            .collect();
        let produce = format!("in -K : --timeout 120000 -b {}", self.direct);
        run(command("produce"), &produce, &lines.concat());
        self.records += lines.len();
    }

    fn feed_during(&mut self, action: impl FnOnce() + Send) {
        std::thread::scope(|scope| {
            let action = scope.spawn(action);
            while !action.is_finished() {
                self.feed();
                blackbox::wallclock::pause(Duration::from_millis(200));
            }
        });
    }

    fn assert_exactly_once(&mut self) {
        self.feed();
        for (client, _) in CLIENTS {
            let read = format!(
                "-C -e -q -X isolation.level=read_committed -t {}",
                client.name()
            );
            let mut found: Vec<usize> = Vec::new();
            eventually(client.name(), || {
                self.supervise();
                found = kcat(&self.direct, &read, "")
                    .lines()
                    .map(|it| it.parse().unwrap())
                    .collect();
                found.len() >= self.records
            });
            found.sort_unstable();
            assert!(found.into_iter().eq(0..self.records), "{client:?}");
        }
    }
}

/// The proxy uses TLS listeners and its clients use plaintext. A client that learned a broker's
/// address would therefore fail a handshake, which the broker logs.
#[test]
#[ignore = "stage rehearsal: needs Apache Kafka and real clients"]
fn pipelines_stay_exactly_once_and_on_the_proxy_while_a_broker_restarts() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let listeners = [(); 3].map(|()| {
        Secured::new(&["SSL"], &[""; 0])
            .with_keys(dir.path())
            .with("authorizer.class.name", "")
            .with("leader.imbalance.check.interval.seconds", "2")
    });
    let settings = listeners.each_ref().map(|it| it.settings.clone());
    let mut brokers = start_cluster(KAFKA_VERSION, &settings).unwrap();
    let direct = brokers[0].address();
    expect(
        0,
        &format!("topic create in java librdkafka franz-go --timeout 60000 -b {direct}"),
    );
    let path = dir.path().display();
    let properties = format!("security.protocol=SSL\nssl.ca.location={path}/ca.pem");
    std::fs::write(dir.path().join("tls"), properties).unwrap();
    let proxy = Proxy::start(
        &listeners[1].address("SSL"),
        &format!("--command-config {path}/tls"),
    );
    let mut pipelines = Pipelines {
        direct: direct.clone(),
        proxy: &proxy.address,
        dir: dir.path(),
        running: [None, None, None],
        records: 0,
    };
    let leads = || kcat(&direct, "-L -m 60 -t in", "").contains("leader 2,");
    pipelines.assert_exactly_once();
    eventually("broker 2 leads", leads);
    pipelines.feed_during(|| {
        brokers[1].stop().unwrap();
    });
    pipelines.assert_exactly_once();
    assert!(!leads());
    pipelines.feed_during(|| {
        brokers[1].restart().unwrap();
        eventually("broker 2 leads again", leads);
    });
    pipelines.assert_exactly_once();
    drop(pipelines);

    let was_bypassed = |broker: &KafkaNode| broker.log().unwrap().contains("SSL handshake failed");
    for (broker, listener) in brokers.iter().zip(&listeners) {
        assert!(!was_bypassed(broker), "{}", broker.log().unwrap());
        Command::new("kcat")
            .args(["-L", "-m", "2", "-b", &listener.address("SSL")])
            .output()
            .unwrap();
        eventually("a direct connection is detected", || was_bypassed(broker));
    }
    for (client, software) in CLIENTS {
        for field in ["transactionalIds", "producedTopics", "groups"] {
            assert_eq!(
                client_with(&proxy.admin, field, client.name())["software"],
                software
            );
        }
    }
    assess(0, &format!("http://{}", proxy.admin));
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka"]
fn a_share_consumer_and_oauthbearer_work_through_the_proxy() {
    let jaas = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
                unsecuredLoginStringClaim_sub=\"app\";";
    let secured = Secured::new(&["SASL_PLAINTEXT"], &[""; 0])
        .with("authorizer.class.name", "")
        .with("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with(
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config",
            jaas,
        )
        .with("connections.max.reauth.ms", "3000")
        .with("share.coordinator.state.topic.num.partitions", "1");
    let kafka = super::drill::start_kafka(&secured.settings);
    kcat(&kafka.address(), "-P -t t -p 0", "a\nb\n");
    let alter = format!(
        "--bootstrap-server {} --alter --group g --add-config share.auto.offset.reset=earliest",
        kafka.address()
    );
    run(
        kafka.tool("org.apache.kafka.tools.ConfigCommand"),
        &alter,
        "",
    );
    let proxy = Proxy::start(&secured.address("SASL_PLAINTEXT"), "");
    let file = tempfile::NamedTempFile::new().unwrap();
    let properties = format!(
        "client.id=sharer\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.jaas.config={jaas}"
    );
    std::fs::write(&file, properties).unwrap();
    let consume = format!(
        "--bootstrap-server {} --command-config {} --topic t --group g --max-messages 2 \
         --timeout-ms 120000",
        proxy.address,
        file.path().display()
    );
    let consumer = java("org.apache.kafka.tools.consumer.ConsoleShareConsumer").unwrap();
    assert_eq!(run(consumer, &consume, ""), "a\nb\n");
    assert_eq!(
        client_with(&proxy.admin, "clientId", "sharer")["principal"],
        "User:app"
    );
    let report = assess(0, &format!("http://{}", proxy.admin));
    assert_verdict(&report, "sharer", "changes", "OAUTHBEARER");
}
