//! Settings and certificates for a secured broker, the same for Fencepost and Apache Kafka.

use std::path::Path;
use std::process::Command;

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::process::{Port, free_port};
use crate::raw::RawClient;

/// The password of every PLAIN user.
pub const PASSWORD: &str = "plain-s3cret";

/// A CA, a broker for `localhost` and a client, in every format. Passwords are `secret` and
/// `keypass`.
pub const CERTIFICATES: &str = r#"
    set -e
    new="openssl req -x509 -newkey rsa:2048 -nodes -days 2"
    leaf="-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false"
    $new -subj /CN=ca -keyout ca.key -out ca.pem
    $new -subj /CN=other -keyout other.key -out other.pem
    $new $leaf -subj /CN=broker -keyout broker.key -out broker.pem \
        -addext subjectAltName=DNS:localhost
    $new $leaf -subj /CN=client -keyout client.key -out client.pem
    for who in broker client; do
        openssl pkcs12 -export -in $who.pem -inkey $who.key -certfile ca.pem -name $who \
            -out $who.p12 -passout pass:secret
    done
    openssl pkcs8 -topk8 -v2 aes256 -in client.key -out encrypted.key -passout pass:keypass
    keytool -importkeystore -srckeystore client.p12 -srcstorepass secret -srcalias client \
        -destkeystore client.jks -deststoretype JKS -deststorepass secret -destkeypass keypass
    for type in JKS PKCS12; do
        keytool -importcert -noprompt -file ca.pem -keystore trust.$type \
            -storetype $type -storepass secret
    done
"#;

/// Writes the files of [`CERTIFICATES`], with `openssl` and `keytool`.
pub fn certificates(dir: &Path) {
    let mut shell = Command::new("sh");
    let made = shell
        .args(["-c", CERTIFICATES])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
}

/// A broker with an authorizer. Every client of its plaintext listener is a super user.
#[derive(Debug)]
pub struct Secured {
    /// Keys and values for the broker.
    pub settings: Vec<(String, String)>,
    ports: Vec<(&'static str, Port)>,
}

impl Secured {
    /// With a listener for each of `protocols`, and these PLAIN users.
    pub fn new(protocols: &[&'static str], users: &[impl AsRef<str>]) -> Self {
        let ports = protocols.iter().map(|it| (*it, free_port().unwrap()));
        let mut secured = Self {
            settings: Vec::new(),
            ports: ports.collect(),
        };
        let users = users
            .iter()
            .map(|it| format!("user_{}=\"{PASSWORD}\"", it.as_ref()));
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
        let jaas = format!("{module} required {};", users.collect::<Vec<_>>().join(" "));
        let (mut listeners, mut map) = (
            vec!["{listeners}".to_owned()],
            vec!["PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned()],
        );
        for protocol in protocols {
            listeners.push(format!("{protocol}://{}", secured.address(protocol)));
            map.push(format!("{protocol}:{protocol}"));
            if protocol.starts_with("SASL") {
                let key = format!(
                    "listener.name.{}.plain.sasl.jaas.config",
                    protocol.to_lowercase()
                );
                secured = secured.with(&key, &jaas);
            }
        }
        secured
            .with("listeners", &listeners.join(","))
            .with("advertised.listeners", &listeners.join(","))
            .with("listener.security.protocol.map", &map.join(","))
            .with("sasl.enabled.mechanisms", "PLAIN")
            .with(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            )
            .with("super.users", "User:ANONYMOUS")
    }

    /// Sets a key.
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.settings.retain(|it| it.0 != key);
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Uses the broker's key store of [`certificates`].
    pub fn with_keys(self, dir: &Path) -> Self {
        self.with(
            "ssl.keystore.location",
            &dir.join("broker.p12").to_string_lossy(),
        )
        .with("ssl.keystore.password", "secret")
    }

    /// The settings as `key=value`.
    pub fn overrides(&self) -> Vec<String> {
        self.settings
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    /// The settings, borrowed.
    pub fn pairs(&self) -> Vec<(&str, &str)> {
        self.settings
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .collect()
    }

    /// The address of a listener.
    pub fn address(&self, protocol: &str) -> String {
        let (_, port) = self.ports.iter().find(|it| it.0 == protocol).unwrap();
        format!("localhost:{}", port.number())
    }

    /// A connection to `SASL_PLAINTEXT` on which `user` has signed in.
    pub async fn connect(&self, user: &str) -> RawClient {
        let mut client = RawClient::connect(self.address("SASL_PLAINTEXT"))
            .await
            .unwrap();
        let (handshake, token) = plain(user, PASSWORD);
        assert_eq!(client.call(&handshake, 1).await.unwrap().error_code, 0);
        assert_eq!(client.call(&token, 2).await.unwrap().error_code, 0);
        client
    }
}

/// The two requests of a sign-in with PLAIN.
pub fn plain(user: &str, password: &str) -> (SaslHandshakeRequest, SaslAuthenticateRequest) {
    let token = format!("\0{user}\0{password}");
    (
        SaslHandshakeRequest::default().with_mechanism("PLAIN".into()),
        SaslAuthenticateRequest::default().with_auth_bytes(token.into()),
    )
}
