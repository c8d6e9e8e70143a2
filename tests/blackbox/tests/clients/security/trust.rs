//! Which certificates of clients, brokers and PostgreSQL are trusted.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{expect, expect_text};
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::{Process, repository};
use blackbox::secured::Secured;
use blackbox::servers::{self, Product, Server};
use blackbox::wallclock::eventually;

use super::certificates::Certificates;
use super::options;

const ADMITTED: [&str; 16] = [
    "client",
    "own-ca",
    "own-leaf",
    "own-keytool",
    "own-no-signing",
    "own-issued",
    "own-v1",
    "v1",
    "by-v1-root",
    "v1-by-intermediate",
    "p521",
    "p256-sha512",
    "p384-sha512",
    "p521-sha256",
    "p521-sha384",
    "p521-sha512",
];
const REJECTED: [&str; 14] = [
    "by-own-leaf",
    "by-own-keytool",
    "by-own-no-signing",
    "by-own-issued",
    "by-no-signing",
    "by-client",
    "by-v1",
    "v1-by-client",
    "v1-by-impostor",
    "sha512-by-impostor",
    "sibling",
    "stolen",
    "absent-ca",
    "for-servers",
];

pub(super) fn secured(files: &Certificates) -> Secured {
    Secured::new(&["SSL"], &["unused"])
        .with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &files.path("broker.pem"))
        .with("ssl.truststore.type", "PEM")
        .with("ssl.truststore.location", &files.path("trust.pem"))
        .with("ssl.client.auth", "required")
}

/// `name` must be new among the brokers of `files`.
pub(super) fn start(files: &Certificates, name: &str, secured: &Secured) -> Gateway {
    Gateway::start(Path::new(&files.path(name)), &options(secured)).unwrap()
}

fn kafka(secured: &Secured) -> KafkaNode {
    let options = OracleOptions {
        properties: secured.settings.clone(),
        heap_mib: 512,
        ..OracleOptions::default()
    };
    KafkaNode::start(&options).unwrap()
}

/// Whether a client with the key and the certificates of a PEM file gets a response to ApiVersions.
fn is_admitted(secured: &Secured, pem: &str, version: &str) -> bool {
    let mut client = Command::new("openssl");
    client.args(["s_client", "-quiet", version, "-connect"]);
    client.args([&secured.address("SSL"), "-cert", pem, "-cert_chain", pem]);
    client.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = Process::new(client.stderr(Stdio::null()).spawn().unwrap());
    let request = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x07\xff\xff";
    let sent = client.child().stdin.as_mut().unwrap().write_all(request);
    let (output, mut head) = (client.child().stdout.as_mut().unwrap(), [0; 8]);
    sent.is_ok() && output.read_exact(&mut head).is_ok() && head[4..] == [0, 0, 0, 7]
}

fn check_clients(files: &Certificates, secured: &Secured) {
    let mut wrong = Vec::new();
    for version in ["-tls1_2", "-tls1_3"] {
        for name in ADMITTED.into_iter().chain(REJECTED) {
            let pem = files.path(&format!("{name}.pem"));
            if is_admitted(secured, &pem, version) != ADMITTED.contains(&name) {
                wrong.push((name, version));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
#[ignore = "stage security: needs openssl"]
fn non_ca_trust_store_entries_match_only_themselves() {
    let files = Certificates::new();
    let expired = repository().join("tests/fixtures/expired.pem");
    let expired = expired.to_str().unwrap();
    files.shell(&format!("openssl x509 -in '{expired}' >> trust.pem"));
    let secured = secured(&files);
    let gateway = start(&files, "data", &secured);
    check_clients(&files, &secured);
    // Java is more lenient with these three.
    for pem in [
        expired,
        &files.path("by-own-v1.pem"),
        &files.path("sha224.pem"),
    ] {
        assert!(!is_admitted(&secured, pem, "-tls1_3"), "{pem}");
    }
    for cause in [
        "its issuer is not a CA",
        "is marked as a CA",
        "extendedKeyUsage",
        "certificate expired",
        "SHA-256 or stronger",
        "can issue a certificate for any user",
    ] {
        eventually(cause, || gateway.log().unwrap().contains(cause));
    }
    // A Java client sends `own-issued` only if the broker lists its issuer.
    let address = secured.address("SSL");
    let shown = files.shell(&format!(
        "openssl s_client -tls1_2 -cert client.pem -connect {address}"
    ));
    assert!(shown.contains("absent-ca"), "{shown}");
}

fn with_named_group(secured: Secured) -> Secured {
    let rules = "RULE:^CN=(?<cn>[^,]*)$/${cn}/";
    (secured.with("ssl.principal.mapping.rules", rules))
        .with("super.users", "User:ANONYMOUS;User:own-leaf;User:localhost")
}

fn check_named_group(files: &Certificates, secured: &Secured) {
    let list = |name: &str| {
        let lines = format!("ssl.ca.location=@ca.crt|ssl.keystore.location=@{name}.pem");
        files.command("acl list", &secured.address("SSL"), &lines)
    };
    expect(0, &list("own-leaf"));
    expect(0, &list("v1"));
    expect_text(1, &list("client"), &["CLUSTER_AUTHORIZATION_FAILED"]);
}

#[test]
#[ignore = "stage security: needs openssl"]
fn a_mapping_rule_substitutes_a_named_group() {
    let files = Certificates::new();
    let secured = with_named_group(secured(&files));
    let gateway = start(&files, "data", &secured);
    check_named_group(&files, &secured);
    eventually("the denial is logged", || {
        gateway.log().unwrap().contains("User:client")
    });
}

/// Writes `broker.PKCS12` and `broker.JKS`, whose key has the chain of `broker` and `ca`.
const KEY_STORES: &str = "openssl pkcs12 -export -in broker.pem -out broker.PKCS12 \
    -passout pass:secret && keytool -importkeystore -srckeystore broker.PKCS12 \
    -srcstorepass secret -destkeystore broker.JKS -deststoretype JKS -deststorepass secret";

fn trusting_its_key_store(files: &Certificates, kind: &str) -> Secured {
    let store = files.path(&format!("broker.{kind}"));
    (secured(files).with("ssl.truststore.location", &store))
        .with("ssl.truststore.type", kind)
        .with("ssl.truststore.password", "secret")
}

fn check_key_store(files: &Certificates, secured: &Secured) {
    let is_admitted = |name| is_admitted(secured, &files.path(name), "-tls1_3");
    assert!(!is_admitted("client.pem") && is_admitted("broker.pem"));
}

#[test]
#[ignore = "stage security: needs Java and openssl"]
fn the_issuer_of_a_key_in_a_trust_store_is_not_trusted() {
    let files = Certificates::new();
    files.shell(KEY_STORES);
    for kind in ["PKCS12", "JKS"] {
        let secured = trusting_its_key_store(&files, kind);
        let _gateway = start(&files, kind, &secured);
        check_key_store(&files, &secured);
    }
}

#[test]
#[ignore = "stage kafka: needs Apache Kafka and openssl"]
fn apache_kafka_trusts_and_names_the_same_clients() {
    let files = Certificates::new();
    let secured = with_named_group(secured(&files));
    let node = kafka(&secured);
    check_clients(&files, &secured);
    check_named_group(&files, &secured);
    drop(node);
    files.shell(KEY_STORES);
    let secured = trusting_its_key_store(&files, "PKCS12");
    let _node = kafka(&secured);
    check_key_store(&files, &secured);
}

/// A server's certificate, and why a client that connects to `localhost` rejects it.
const SERVERS: [(&str, Option<&str>); 7] = [
    ("by-own-leaf", Some("its issuer is not a CA")),
    ("v1", None),
    ("named", None),
    ("own-v1", Some("not valid for name")),
    ("other-host", Some("not valid for name")),
    ("v1-by-impostor", Some("a signature does not match")),
    ("v1-by-constrained", Some("NameConstraintViolation")),
];

#[test]
#[ignore = "stage security: needs openssl"]
fn commands_check_the_issuer_and_the_name_of_a_broker() {
    let files = Certificates::new();
    for (name, error) in SERVERS {
        let secured = secured(&files)
            .with("ssl.client.auth", "none")
            .with("ssl.keystore.location", &files.path(&format!("{name}.pem")));
        let _gateway = start(&files, name, &secured);
        let list = |lines| files.command("topic list", &secured.address("SSL"), lines);
        let checked = list("ssl.ca.location=@trust.pem");
        expect_text(error.map_or(0, |_| 3), &checked, error.as_slice());
        expect(0, &list("enable.ssl.certificate.verification=false"));
    }
}

struct Postgres {
    server: std::sync::Arc<Server>,
    files: Certificates,
}

impl Postgres {
    fn new() -> Self {
        Self {
            server: Server::start(Product::Postgres).unwrap(),
            files: Certificates::new(),
        }
    }

    /// Gives the server this certificate and its key.
    fn present(&self, name: &str) {
        for kind in ["crt", "key"] {
            let own = fs::read(self.files.path(&format!("{name}.{kind}"))).unwrap();
            fs::write(self.server.path(&format!("data/server.{kind}")), own).unwrap();
        }
        self.server.sql("SELECT pg_reload_conf()").unwrap();
    }

    /// Checks that a broker with these URL parameters starts, or fails with `error`.
    #[track_caller]
    fn check(&self, parameters: &str, error: Option<&str>) {
        let url = self.server.url("s").replace("127.0.0.1", "localhost");
        let options = GatewayOptions {
            args: vec!["--store".to_owned(), format!("{url}&{parameters}")],
            env: servers::credentials(),
            ..GatewayOptions::default()
        };
        fs::write(self.files.path("data.log"), "").unwrap();
        let started = Gateway::start(Path::new(&self.files.path("data")), &options);
        let failure = started.err().map(|it| format!("{it:#}"));
        let is_expected = match (&failure, error) {
            (Some(failure), Some(error)) => failure.contains(error),
            (failure, error) => failure.is_none() && error.is_none(),
        };
        assert!(is_expected, "{parameters}: {failure:?}, not {error:?}");
    }
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and openssl"]
fn the_broker_checks_the_issuer_and_the_name_of_postgresql() {
    let postgres = Postgres::new();
    let roots = postgres.files.path("trust.pem");
    for (name, error) in SERVERS {
        postgres.present(name);
        postgres.check(&format!("sslmode=verify-full&sslrootcert={roots}"), error);
    }
    postgres.present("own-v1");
    postgres.check(&format!("sslmode=verify-ca&sslrootcert={roots}"), None);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and openssl"]
fn postgresql_must_have_the_key_of_an_unchecked_certificate() {
    let postgres = Postgres::new();
    for version in ["TLSv1.3", "TLSv1.2"] {
        let limit = format!("ALTER SYSTEM SET ssl_max_protocol_version = '{version}'");
        postgres.server.sql(&limit).unwrap();
        postgres.present("v1");
        postgres.check("sslmode=require", None);
        postgres.present("stolen");
        postgres.check("sslmode=require", Some("a signature does not match"));
    }
}
