//! TLS, and real clients and Kafka's tools over each mechanism.

mod certificates;
mod managed;
mod rolling;
mod rotation;
mod settings;
mod trust;

use std::fs;
use std::path::Path;
use std::process::Command;

use blackbox::cluster::Cluster;
use blackbox::flights::child::java_from;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{command, expect, expect_text};
use blackbox::process::{cache_dir, repository};
use blackbox::secured::{PASSWORD, Secured, certificates};
use blackbox::wallclock::eventually;
use tempfile::TempDir;

use crate::migration::{kcat, run};

/// `SSL` stands for a client certificate.
const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "SSL"];

struct Broker {
    gateway: Gateway,
    secured: Secured,
    dir: TempDir,
}

fn secured(dir: &Path) -> Secured {
    Secured::new(&["SASL_SSL", "SSL"], &["client"])
        .with_keys(dir)
        .with("sasl.enabled.mechanisms", &MECHANISMS[..3].join(","))
        .with(
            "ssl.truststore.location",
            &dir.join("trust.JKS").to_string_lossy(),
        )
        .with("ssl.client.auth", "required")
        .with("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/,DEFAULT")
}

fn options(secured: &Secured) -> GatewayOptions {
    GatewayOptions {
        overrides: secured.overrides(),
        ..GatewayOptions::default()
    }
}

fn java(class: &str, arguments: &str) -> String {
    let command = java_from(&cache_dir().join("clients/java"), class).unwrap();
    run(command, arguments, "")
}

impl Broker {
    /// On it, `client` may write the topic `t` in transactions of the id `x`.
    fn start(settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        certificates(dir.path());
        let secured = settings
            .iter()
            .fold(secured(dir.path()), |all, it| all.with(it.0, it.1));
        let gateway = Gateway::start(&dir.path().join("data"), &options(&secured)).unwrap();
        for (arguments, input) in [
            ("topic create t -p 1", ""),
            ("user set client --password-file /dev/stdin", PASSWORD),
            (
                "acl add --allow-principal User:client --producer --topic t --transactional-id x",
                "",
            ),
        ] {
            gateway.command(arguments, input).unwrap();
        }
        Self {
            gateway,
            secured,
            dir,
        }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn address(&self, mechanism: &str) -> String {
        self.secured.address(if mechanism == "SSL" {
            "SSL"
        } else {
            "SASL_SSL"
        })
    }

    /// Writes a file from lines that are separated by `|`. `@` stands for the directory.
    fn file(&self, lines: &str) -> String {
        let text = lines.replace('|', "\n").replace('@', &self.path(""));
        fs::write(self.path("client.properties"), text + "\n").unwrap();
        self.path("client.properties")
    }

    fn java_config(&self, mechanism: &str) -> String {
        let module = if mechanism == "PLAIN" {
            "plain.PlainLoginModule"
        } else {
            "scram.ScramLoginModule"
        };
        let own = match mechanism {
            "SSL" => "security.protocol=SSL|ssl.keystore.location=@client.jks|\
                      ssl.keystore.password=secret|ssl.key.password=keypass"
                .to_owned(),
            _ => format!(
                "security.protocol=SASL_SSL|sasl.mechanism={mechanism}|sasl.jaas.config=\
                 org.apache.kafka.common.security.{module} required username=\"client\" \
                 password=\"{PASSWORD}\";"
            ),
        };
        self.file(&format!("{own}|ssl.truststore.location=@trust.JKS"))
    }

    fn rdkafka_config(&self, mechanism: &str) -> String {
        let own = match mechanism {
            "SSL" => "security.protocol=SSL|ssl.certificate.location=@client.pem|\
                      ssl.key.location=@client.key"
                .to_owned(),
            _ => format!(
                "security.protocol=SASL_SSL|sasl.mechanisms={mechanism}|sasl.username=client|\
                 sasl.password={PASSWORD}"
            ),
        };
        self.file(&format!("{own}|ssl.ca.location=@ca.pem"))
    }

    fn committed(&self) -> String {
        kcat(
            &self.gateway.address(),
            "-C -t t -e -q -X isolation.level=read_committed",
            "",
        )
    }
}

#[test]
#[ignore = "stage security: needs Java and openssl"]
fn java_commits_over_each_mechanism_and_reauthenticates() {
    let broker = Broker::start(&[("connections.max.reauth.ms", "1500")]);
    for mechanism in MECHANISMS {
        let arguments = format!(
            "--bootstrap-server {} --command-config {} --topic t --num-records 200 \
             --throughput 100 --record-size 10 --transactional-id x --transaction-duration-ms 300",
            broker.address(mechanism),
            broker.java_config(mechanism)
        );
        java("org.apache.kafka.tools.ProducerPerformance", &arguments);
    }
    assert_eq!(broker.committed().lines().count(), 800);
    let count = |name| broker.gateway.counter(name).unwrap();
    assert_eq!(count("fencepost_authorization_denials_total"), 0);
    let metrics = blackbox::http::get(&broker.gateway.admin_address(), "/metrics")
        .unwrap()
        .body;
    let successes = |mechanism: &&str| {
        let series = format!("successes_total{{mechanism=\"{mechanism}\"}} ");
        let value = metrics.split_once(&series).unwrap().1.lines().next();
        value.unwrap().parse::<u64>().unwrap()
    };
    let sign_ins: u64 = MECHANISMS[..3].iter().map(successes).sum();
    assert!(
        sign_ins * 4 > successes(&"SSL") * 3,
        "no client re-authenticated: {metrics}"
    );
}

#[test]
#[ignore = "stage security: needs kcat and openssl"]
fn librdkafka_commits_over_each_mechanism_and_reads_large_records() {
    let broker = Broker::start(&[]);
    let grant = "acl add --allow-principal User:client --topic t --operation read";
    broker.gateway.command(grant, "").unwrap();
    let lines = (0..8).map(|digit| digit.to_string().repeat(300_000) + "\n");
    let (lines, mut all) = (lines.collect::<Vec<_>>().concat(), String::new());
    for mechanism in MECHANISMS {
        let (address, config) = (broker.address(mechanism), broker.rdkafka_config(mechanism));
        kcat(
            &address,
            &format!("-F {config} -P -t t -X transactional.id=x"),
            &lines,
        );
        all += &lines;
        assert!(kcat(&address, &format!("-F {config} -C -t t -e -q"), "") == all);
    }
}

#[test]
#[ignore = "stage clients: needs franz-go, kafkajs and openssl"]
fn franz_go_and_kafkajs_commit_over_each_mechanism() {
    let (broker, clients) = (Broker::start(&[]), cache_dir().join("clients"));
    for mechanism in MECHANISMS {
        let arguments = format!(
            "{} {mechanism} {} {PASSWORD}",
            broker.address(mechanism),
            broker.path("")
        );
        run(
            Command::new(clients.join("bin/flights-franz-go")),
            &format!("secured {arguments}"),
            "",
        );
        let mut node = Command::new("node");
        node.env("NODE_PATH", clients.join("node/node_modules"));
        node.arg(repository().join("tests/clients/node/secured.js"));
        run(node, &arguments, "");
    }
    assert_eq!(broker.committed(), "franz-go\nkafkajs\n".repeat(4));
}

#[test]
#[ignore = "stage security: needs Java and openssl"]
fn kafka_acls_and_kafka_configs_work() {
    let broker = Broker::start(&[("super.users", "User:ANONYMOUS;User:client")]);
    let to = format!(
        "--bootstrap-server {} --command-config {}",
        broker.address("SSL"),
        broker.java_config("SSL")
    );
    let acls = |arguments| {
        java(
            "org.apache.kafka.tools.AclCommand",
            &format!("{to} {arguments}"),
        )
    };
    acls("--add --allow-principal User:bob --consumer --topic t --group g");
    assert!(acls("--list --group g").contains("principal=User:bob, host=*, operation=READ"));
    acls("--remove --force --topic t");
    assert_eq!(
        broker
            .gateway
            .command("acl list", "")
            .unwrap()
            .lines()
            .count(),
        4
    );
    let user = |arguments| {
        java(
            "org.apache.kafka.tools.ConfigCommand",
            &format!("{to} --entity-type users --entity-name bob {arguments}"),
        )
    };
    user("--alter --add-config SCRAM-SHA-256=[iterations=8192,password=pw]");
    assert!(user("--describe").contains("SCRAM-SHA-256=iterations=8192"));
    let config = broker.rdkafka_config("PLAIN");
    let listed = format!(
        "{}bootstrap.servers={}",
        fs::read_to_string(&config).unwrap(),
        broker.address("PLAIN")
    );
    expect(
        0,
        &format!("doctor --command-config {}", broker.file(&listed)),
    );
    let bob = broker.file(
        "security.protocol=SASL_SSL|sasl.mechanisms=SCRAM-SHA-256|sasl.username=bob|\
         sasl.password=pw|ssl.ca.location=@ca.pem",
    );
    expect(
        0,
        &format!(
            "topic list -b {} --command-config {bob}",
            broker.address("PLAIN")
        ),
    );
}

#[test]
#[ignore = "stage security: needs openssl"]
fn certificates_are_checked_and_reloaded() {
    let broker = Broker::start(&[]);
    let list = |lines: &str| {
        let config = broker.file(&format!("security.protocol=SSL|{lines}"));
        format!(
            "topic list -b {} --command-config {config}",
            broker.address("SSL")
        )
    };
    let own = "ssl.certificate.location=@client.pem|ssl.key.location=@client.key";
    expect(3, &list("ssl.ca.location=@ca.pem"));
    expect(
        3,
        &list(&format!(
            "ssl.ca.location=@ca.pem|{}",
            own.replace("client", "other")
        )),
    );
    expect_text(0, &list(&format!("ssl.ca.location=@ca.pem|{own}")), &["t"]);

    fs::write(broker.path("broker.p12"), "half written").unwrap();
    let health =
        || blackbox::http::get(&broker.gateway.admin_address(), "/readyz?verbose").unwrap();
    eventually("degraded", || health().body.contains("[~]security"));
    expect(0, &list(&format!("ssl.ca.location=@ca.pem|{own}")));
    let renewed = tempfile::tempdir().unwrap();
    certificates(renewed.path());
    fs::copy(renewed.path().join("broker.p12"), broker.path("broker.p12")).unwrap();
    let renewed = list(&format!(
        "ssl.ca.location={}/ca.pem|{own}",
        renewed.path().display()
    ));
    eventually("reloaded", || {
        command(&renewed).output().unwrap().status.success()
    });
    // Each listener reloads on its own.
    eventually("healthy", || !health().body.contains("security"));

    let keys = "listeners=SSL://localhost:0|ssl.keystore.location=@client.jks|\
                ssl.keystore.password=secret";
    let check = |lines: &str| format!("check-config {}", broker.file(&format!("{keys}|{lines}")));
    assert!(!expect(0, &check("ssl.key.password=keypass")).contains("keypass"));
    expect_text(
        0,
        &check("ssl.key.password=keypass|super.users=User:a"),
        &["is ignored"],
    );
    let sasl = "ssl.key.password=keypass|listeners=SASL_SSL://localhost:0";
    for (lines, named) in [
        ("ssl.key.password=n0pe".to_owned(), "password is wrong"),
        (
            format!(
                "ssl.keystore.location={}",
                repository().join("tests/fixtures/expired.pem").display()
            ),
            "expired at",
        ),
        (
            "ssl.key.password=keypass|ssl.engine.factory.class=X".to_owned(),
            "ssl.engine.factory.class",
        ),
        (
            "ssl.key.password=keypass|authorizer.class.name=com.Other".to_owned(),
            "authorizer.class.name",
        ),
        (format!("{sasl}|sasl.enabled.mechanisms=GSSAPI"), "GSSAPI"),
        (
            "ssl.key.password=keypass|listener.name.tls.ssl.client.auth=required".to_owned(),
            "for a listener",
        ),
        (
            "ssl.key.password=keypass|tls.client.auth=required".to_owned(),
            "set as ssl.client.auth",
        ),
        (
            "ssl.key.password=keypass|ssl.keystore.key=-----BEGIN KEY-----|n0pe|-----END KEY-----"
                .to_owned(),
            "has no end",
        ),
        (
            format!("{sasl}|sasl.enabled.mechanisms=PLAIN"),
            "plain.sasl.jaas.config",
        ),
    ] {
        let output = expect(2, &check(&lines));
        assert!(
            output.contains(named) && !output.contains("n0pe"),
            "{output}"
        );
    }
}

#[test]
#[ignore = "stage security: needs openssl"]
fn the_admin_port_and_the_peers_use_tls() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let all = [0; 3].map(|_| secured(dir.path()).with("inter.broker.listener.name", "SSL"));
    let cluster = Cluster::start(&dir.path().join("data"), |id| options(&all[id])).unwrap();
    for (id, broker) in cluster.running().enumerate() {
        broker.command(&format!("topic create t{id}"), "").unwrap();
    }
    drop(cluster);

    let https = all[0]
        .overrides()
        .into_iter()
        .chain(["admin.tls.enable=true".to_owned()]);
    let options = GatewayOptions {
        overrides: https.collect(),
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&dir.path().join("alone"), &options).unwrap();
    expect(
        0,
        &format!("health --admin https://{}", gateway.admin_address()),
    );
    expect_text(
        3,
        &format!("health --admin {}", gateway.admin_address()),
        &["not an HTTP response"],
    );
}
