//! OAUTHBEARER against Apache Kafka, which validates signed tokens of a local issuer.

use std::net::TcpStream;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use blackbox::oracle::{class_path, tool};
use blackbox::process::{Process, free_ports, output};
use blackbox::wallclock::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{BEARER, JAAS, Mock, OIDC, URL, User, fails};
use crate::migration::run;

/// Creates the issuer's key, and returns its JWKS.
pub(super) fn create_key(user: &User) -> String {
    output(&mut user.openssl("genrsa -out key 2048")).unwrap();
    let public = user
        .openssl("rsa -in key -RSAPublicKey_out -outform DER")
        .output();
    let modulus = URL_SAFE_NO_PAD.encode(&public.unwrap().stdout[9..][..256]);
    json!({"keys": [{"kty": "RSA", "kid": "k", "n": modulus, "e": "AQAB"}]}).to_string()
}

pub(super) fn claims(audience: &str, seconds: u64) -> Value {
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    json!({"sub": "app", "iss": "i", "aud": audience, "iat": now, "exp": now + seconds})
}

pub(super) fn jwt(user: &User, audience: &str, seconds: u64) -> String {
    sign(
        user,
        [
            json!({"alg": "RS256", "kid": "k"}),
            claims(audience, seconds),
        ],
        "-sign key",
    )
}

/// `how` has the key's flags for `openssl dgst`.
pub(super) fn sign(user: &User, parts: [Value; 2], how: &str) -> String {
    static SIGNING: Mutex<()> = Mutex::new(());
    let _guard = SIGNING.lock();
    let text = parts
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    user.write("unsigned", &text);
    let signed = user
        .openssl(&format!("dgst -sha256 -binary {how} unsigned"))
        .output();
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(signed.unwrap().stdout))
}

/// Not a `KafkaNode`, because Kafka reads a JWKS only if a system property lists its URL.
pub(super) fn start_kafka(user: &User, [internal, controller]: [&str; 2], jwks: &str) -> Process {
    let (address, prefix) = (&user.broker, "listener.name.o.oauthbearer");
    let properties = format!(
        "process.roles=broker,controller|node.id=1|log.dirs=data|log.cleaner.enable=false|\
         listeners=O://{address},I://{internal},C://{controller}|\
         listener.security.protocol.map=O:SASL_PLAINTEXT,I:PLAINTEXT,C:PLAINTEXT|\
         controller.listener.names=C|inter.broker.listener.name=I|\
         controller.quorum.voters=1@{controller}|connections.max.reauth.ms=3000|\
         sasl.enabled.mechanisms=OAUTHBEARER|sasl.oauthbearer.jwks.endpoint.url={jwks}|\
         sasl.oauthbearer.expected.audience=kafka|sasl.oauthbearer.expected.issuer=i|\
         {prefix}.{JAAS};|{prefix}.sasl.server.callback.handler.class=\
         org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
    );
    user.write("server", &properties);
    let java = |class| {
        let mut java = tool(&class_path().unwrap(), class);
        let option = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={jwks}");
        java.current_dir(&user.home)
            .env("JAVA_TOOL_OPTIONS", option);
        java
    };
    run(
        java("kafka.tools.StorageTool"),
        "format -t MkU3OEVBNTcwNTJENDM2Qg -c server",
        "",
    );
    let mut kafka = Process::new(java("kafka.Kafka").arg("server").spawn().unwrap());
    eventually("Kafka listens", || {
        assert!(kafka.is_running().unwrap());
        TcpStream::connect(address).is_ok()
    });
    kafka
}

#[test]
#[ignore = "stage kafka: needs Apache Kafka and openssl"]
fn commands_authenticate_and_outlive_their_tokens() {
    let ports = free_ports(3).unwrap();
    let [address, internal, controller] =
        [0, 1, 2].map(|n| format!("127.0.0.1:{}", ports[n].number()));
    let user = Arc::new(User::new(&address));
    let keys = create_key(&user);
    let jwks = format!(
        "http://{}/",
        Mock::http(move |_| (200, keys.clone())).address
    );
    let _kafka = start_kafka(&user, [&internal, &controller], &jwks);
    let lifetime = Arc::new(AtomicU64::new(600));
    let (signer, seconds) = (Arc::clone(&user), Arc::clone(&lifetime));
    let issuer = Mock::http(move |_| {
        let token = jwt(&signer, "kafka", seconds.load(Ordering::Relaxed));
        (200, json!({"access_token": token}).to_string())
    });
    let endpoint = format!("{BEARER}|{URL}=http://{}/token", issuer.address);
    let java = format!("{endpoint}|{JAAS} clientId=app clientSecret=s3cret extension_a=b;");
    let file = format!("{BEARER}|{URL}=file:token");
    let command = format!("{BEARER}|sasl.oauthbearer.token.command=cat token");

    user.write("token", &jwt(&user, "other", 600));
    fails(&mut user.command("topic list", &file), "invalid_token");
    user.write("token", &jwt(&user, "kafka", 600));
    run(user.command("topic create t", &java), "", "");
    run(user.command("produce t", &command), "", "first\n");
    assert_eq!(run(user.command("consume t -e", &file), "", ""), "first\n");
    assert_eq!(issuer.take().len(), 1);

    lifetime.store(6, Ordering::Relaxed);
    let mut consumer = user.command("consume t -c 2", &format!("{endpoint}|{OIDC}"));
    consumer.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut consumer = Process::new(consumer.spawn().unwrap());
    eventually("two refreshes", || issuer.log.lock().len() >= 3);
    run(user.command("produce t", &file), "", "second\n");
    eventually("the consumer ends", || !consumer.is_running().unwrap());
    let records = std::io::read_to_string(consumer.child().stdout.take().unwrap()).unwrap();
    let errors = std::io::read_to_string(consumer.child().stderr.take().unwrap()).unwrap();
    assert_eq!((&*records, &*errors), ("first\nsecond\n", ""));
}
