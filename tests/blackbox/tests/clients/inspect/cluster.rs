//! Three Apache Kafka brokers with SASL_SSL and ACLs. The applications use the plaintext listener,
//! as super users.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use blackbox::console::Console;
use blackbox::migration::{command, expect};
use blackbox::oracle::{KafkaNode, start_cluster};
use blackbox::process::{Port, Process, free_port, output};
use blackbox::producer::VERIFICATION;
use blackbox::raw::txn::Dialect;
use blackbox::secured::{PASSWORD, Secured, certificates};
use blackbox::wallclock::eventually;
use tempfile::TempDir;

use super::start_console;

const USERS: [&str; 4] = ["console", "no-ids", "denied", "no-read"];
const TOPICS: &str = "orders payments refunds events busy";
/// The brokers' default: a century, so that records with old timestamps stay.
pub(super) const RETENTION_MS: &str = "3153600000000";

pub(super) struct Cluster {
    pub(super) brokers: Vec<KafkaNode>,
    /// A plaintext listener.
    pub(super) address: String,
    pub(super) version: &'static str,
    listeners: [Secured; 3],
    /// Nothing listens here, so the `txn` commands read the cluster.
    admin_port: Port,
    dir: TempDir,
}

impl Cluster {
    pub(super) fn start(version: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        certificates(dir.path());
        let listeners = [(); 3].map(|()| {
            let secured = Secured::new(&["SASL_SSL"], &USERS).with_keys(dir.path());
            secured
                .with(VERIFICATION, "false")
                .with("log.retention.ms", RETENTION_MS)
        });
        let settings = listeners.each_ref().map(|it| it.settings.clone());
        let brokers = start_cluster(version, &settings).unwrap();
        let cluster = Self {
            address: brokers[0].address(),
            brokers,
            version,
            listeners,
            admin_port: free_port().unwrap(),
            dir,
        };
        cluster.add_acls();
        cluster.run(&format!(
            "topic create {TOPICS} -p 3 -c retention.bytes=1000000000"
        ));
        cluster.run("topic create unreplicated -p 3 -r 1");
        // A broker that has the topics also has the ACLs, which precede them in the metadata log.
        eventually("all brokers have the topics", || {
            (cluster.brokers.iter()).all(|it| it.metadata().topics.len() == 6)
        });
        cluster
    }

    /// `console` has exactly the rights that `docs/inspect.md` lists.
    fn add_acls(&self) {
        let topics = format!("--topic {}", TOPICS.replace(' ', " --topic "));
        let internal = "--topic __consumer_offsets --topic __transaction_state";
        let markers = if self.is_kafka_4() {
            "Alter"
        } else {
            "ClusterAction"
        };
        for (users, operation, resources) in [
            (&USERS[..], "Describe", "--cluster --topic * --group *"),
            (
                &["console", "denied", "no-read"],
                "Describe",
                "--transactional-id *",
            ),
            (&["console", "no-ids", "denied"], "Read", &topics),
            (&["console", "no-ids", "denied"], markers, "--cluster"),
            (&["console"], "Read", internal),
            (&["console"], "DescribeConfigs", "--cluster --topic *"),
            (&["console"], "Write", "--transactional-id checkout-1"),
            (&["console"], "Read", "--group archive"),
        ] {
            let users = users.join(" --allow-principal User:");
            self.run(&format!(
                "acl add --allow-principal User:{users} --operation {operation} {resources}"
            ));
        }
        self.run("acl add --deny-principal User:denied --transactional-id checkout-1");
    }

    pub(super) fn is_kafka_4(&self) -> bool {
        self.version.starts_with("4.")
    }

    /// The newest transaction protocol that it supports.
    pub(super) fn dialect(&self) -> Dialect {
        if self.is_kafka_4() {
            Dialect::V2
        } else {
            Dialect::V1
        }
    }

    fn run(&self, arguments: &str) {
        expect(
            0,
            &format!("{arguments} -b {} --timeout 60000", self.address),
        );
    }

    /// The arguments with which a command connects as `user`.
    fn connection(&self, user: &str) -> String {
        let (dir, address) = (
            self.dir.path().display(),
            self.listeners[0].address("SASL_SSL"),
        );
        let properties = format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
             ssl.truststore.location={dir}/trust.JKS\n\
             sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
             username=\"{user}\" password=\"{PASSWORD}\";\n"
        );
        fs::write(self.dir.path().join(user), properties).unwrap();
        format!("--bootstrap-server {address} --command-config {dir}/{user}")
    }

    pub(super) fn console(&self, user: &str, interval_ms: u32) -> Console {
        let connection = self.connection(user);
        start_console(&format!(
            "{connection} --allow-actions --poll-interval-ms {interval_ms}"
        ))
    }

    /// `fencepost txn`, as `user`.
    pub(super) fn txn(&self, user: &str, arguments: &str) -> Command {
        let mut txn = command(&format!("txn {} {arguments}", self.connection(user)));
        let admin = format!("127.0.0.1:{}", self.admin_port.number());
        txn.env("FENCEPOST_ADMIN_LISTEN", admin);
        txn
    }

    fn kcat(&self, arguments: &str) -> Command {
        let mut kcat = Command::new("kcat");
        kcat.args(["-q", "-b", &self.address])
            .args(arguments.split(' '));
        kcat
    }

    /// Writes lines such as `key=value`, outside any transaction.
    pub(super) fn produce(&self, arguments: &str, lines: &str) {
        let file = self.dir.path().join("input");
        fs::write(&file, lines).unwrap();
        output(self.kcat(&format!("-P -K= {arguments} -l")).arg(file)).unwrap();
    }

    /// A `read_committed` consumer: librdkafka, or Java for the group protocol of KIP-848.
    pub(super) fn consumer(&self, group: &str, topic: &str, kip_848: bool) -> Process {
        let settings = "-X isolation.level=read_committed -X auto.offset.reset=earliest \
                        -X auto.commit.interval.ms=1000";
        let mut consumer = self.kcat(&format!("-u {settings} -G {group} {topic}"));
        if kip_848 {
            let arguments = format!(
                "--bootstrap-server {} --group {group} --topic {topic} {settings} \
                 -X group.protocol=consumer",
                self.address
            );
            consumer = self.brokers[0].tool("org.apache.kafka.tools.consumer.ConsoleConsumer");
            consumer.args(arguments.replace("-X", "--command-property").split(' '));
        }
        self.spawn(group, consumer.stderr(Stdio::null()))
    }

    pub(super) fn spawn(&self, name: &str, command: &mut Command) -> Process {
        let file = File::create(self.dir.path().join(name)).unwrap();
        Process::new(command.stdout(file).spawn().unwrap())
    }

    /// The output so far of a consumer or another spawned command.
    pub(super) fn printed(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }
}
