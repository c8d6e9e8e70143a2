//! Certificates and passwords that change under running processes.

use std::fs;

use blackbox::migration::command;
use blackbox::process::output;
use blackbox::proxy::Proxy;
use blackbox::secured::{PASSWORD, certificates};
use blackbox::wallclock::eventually;

use super::Broker;

#[test]
#[ignore = "stage security: needs Java and openssl"]
fn running_command_follows_its_rotated_config_and_stores() {
    for mechanism in ["SCRAM-SHA-512", "SSL"] {
        let broker = Broker::start(&[]);
        let (address, config) = (broker.address(mechanism), broker.java_config(mechanism));
        let proxy = Proxy::start(
            &address,
            &format!("--share-credentials --command-config {config}"),
        );
        let lists = |flags: &str| output(&mut command(&format!("topic list -b {flags}"))).is_ok();
        let text = fs::read_to_string(&config).unwrap();
        fs::remove_file(&config).unwrap();
        assert!(lists(&proxy.address));
        // An empty config would mean plaintext.
        fs::write(&config, "").unwrap();
        assert!(lists(&proxy.address));

        let set = "user set client --password-file /dev/stdin";
        broker.gateway.command(set, "rotated").unwrap();
        fs::write(&config, text.replace(PASSWORD, "rotated")).unwrap();
        eventually("the new password is used", || lists(&proxy.address));

        for store in ["client.jks", "trust.JKS", "trust.PKCS12"] {
            fs::remove_file(broker.path(store)).unwrap();
        }
        assert!(lists(&proxy.address));
        certificates(broker.dir.path());
        let direct = format!("{address} --command-config {config}");
        eventually("the broker has the new CA", || lists(&direct));
        assert!(lists(&proxy.address));
    }
}

#[test]
#[ignore = "stage security: needs Java and openssl"]
fn listener_follows_the_files_of_config_providers() {
    let secrets = tempfile::tempdir().unwrap();
    certificates(secrets.path());
    fs::write(secrets.path().join("password"), "old").unwrap();
    let file = |name: &str| format!("${{dir:{}:{name}}}", secrets.path().display());
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let jaas = format!("{module} required user_client=\"{}\";", file("password"));
    let broker = Broker::start(&[
        ("config.providers", "dir"),
        (
            "config.providers.dir.class",
            "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
        ),
        ("ssl.keystore.location", ""),
        ("ssl.keystore.key", &file("broker.key")),
        ("ssl.keystore.certificate.chain", &file("broker.pem")),
        ("listener.name.sasl_ssl.plain.sasl.jaas.config", &jaas),
    ]);
    let (address, config) = (broker.address("PLAIN"), broker.java_config("PLAIN"));
    let mut list = command(&format!(
        "topic list -b {address} --command-config {config}"
    ));
    assert!(output(&mut list).is_err());
    for name in ["broker.key", "broker.pem"] {
        fs::copy(broker.path(name), secrets.path().join(name)).unwrap();
    }
    fs::write(secrets.path().join("password"), PASSWORD).unwrap();
    eventually("the new files are used", || output(&mut list).is_ok());
}
