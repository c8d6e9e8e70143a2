//! TLS and SASL settings take effect, or are reported.

use blackbox::migration::{expect, expect_text};

use super::certificates::Certificates;
use super::trust::{secured, start};

#[test]
#[ignore = "stage security: needs openssl"]
fn the_broker_reports_settings_that_it_would_merge_or_ignore() {
    let files = Certificates::new();
    let text = |name: &str| files.shell(&format!("tr -d '\\n' < {name}"));
    let check = |lines: &str| {
        let base = "listeners=SSL://localhost:0,PLAINTEXT://localhost:0|\
                    ssl.keystore.location=@broker.pem|ssl.truststore.location=@ca.crt|\
                    ssl.client.auth=required";
        let file = files.properties(&format!("{base}|{lines}"));
        format!("check-config {file}")
    };
    let own = "listener.name.ssl.ssl";
    let trusted = format!("{own}.truststore.certificates={}", text("absent-ca.crt"));
    let key = format!("{own}.keystore.key={}", text("v1.key"));
    for (lines, code, message) in [
        (&*trusted, 2, "because ssl.truststore.certificates is set"),
        (&format!("{trusted}|{own}.truststore.location="), 0, ""),
        (&key, 2, "because ssl.keystore.key is set"),
        (
            "listener.name.admin_port.ssl.client.auth=required",
            2,
            "checks no client certificates",
        ),
        (
            "listener.name.ssl_internal.ssl.client.auth=required",
            2,
            "for a listener",
        ),
        (
            "listener.name.plaintext.ssl.client.auth=required",
            0,
            "does not use TLS",
        ),
        (
            "listener.name.admin_port.ssl.keystore.location=@broker.pem",
            0,
            "does not use TLS",
        ),
        (
            "listener.name.ssl.plain.sasl.jaas.config=m required;",
            0,
            "does not use SASL",
        ),
        (
            "ssl.principal.mapping.rules=RULE:CN=(?<cn>.*)/$cn/",
            2,
            "refers to a group",
        ),
    ] {
        expect_text(code, &check(lines), &[message]);
    }
}

#[test]
#[ignore = "stage security: needs openssl"]
fn commands_apply_or_reject_each_tls_and_sasl_setting() {
    let files = Certificates::new();
    let suite = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let secured = secured(&files)
        .with("ssl.client.auth", "none")
        .with("ssl.enabled.protocols", "TLSv1.2")
        .with("ssl.cipher.suites", suite);
    let _gateway = start(&files, "data", &secured);
    let list = |lines: &str| {
        let lines = format!("ssl.truststore.location=@ca.crt|{lines}");
        files.command("topic list", &secured.address("SSL"), &lines)
    };
    let harmless = "ssl.protocol=TLSv1.3|ssl.truststore.type=pem|ssl.crl.location=";
    expect(
        0,
        &list(&format!(
            "{harmless}|ssl.enabled.protocols=TLSv1.1, TLSv1.2|ssl.cipher.suites={suite}"
        )),
    );
    expect(3, &list("ssl.enabled.protocols=TLSv1.3"));
    expect(3, &list("ssl.cipher.suites=TLS_AES_256_GCM_SHA384"));
    let sasl = "security.protocol=SASL_SSL|sasl.mechanism=SCRAM-SHA-256|\
                sasl.jaas.config=m required username=a password=b";
    for (lines, message) in [
        ("ssl.enabled.protocols=TLSv1.1", "TLSv1.2 or TLSv1.3"),
        ("ssl.cipher.suites=HIGH:!aNULL", "TLS_AES_256_GCM_SHA384"),
        ("ssl.crl.location=@ca.crt", "ssl.crl.location is not"),
        ("ssl.keystore.path=@client.pem", "ssl.keystore.path is not"),
        ("ssl.keystore.type=PKCS11", "JKS, PKCS12 or PEM"),
        ("ssl.keystore.location=@p521.pem", "P-384 or Ed25519"),
        ("ssl.truststore.certificates=x", "are both set"),
        (&format!("{sasl} tokenauth=true;"), "delegation tokens"),
        (
            &format!("{sasl};|sasl.client.callback.handler.class=X"),
            "handler.class is not",
        ),
    ] {
        expect_text(2, &list(lines), &[message]);
    }
}
