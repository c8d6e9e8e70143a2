//! OAUTHBEARER on a Fencepost listener, with signed tokens of a local issuer.

mod keys;

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use blackbox::flights::child::java_from;
use blackbox::gatewayproc::Gateway;
use blackbox::process::cache_dir;
use blackbox::raw::RawClient;
use blackbox::secured::Secured;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::{MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::kafka::{claims, create_key, jwt, sign};
use super::{BEARER, JAAS, Mock, URL, User, fails};
use crate::migration::run;
use crate::security::options;

const PREFIX: &str = "listener.name.sasl_plaintext.oauthbearer.";

struct Site {
    user: User,
    secured: Secured,
    /// The status and body of the JWKS endpoint.
    keys: Arc<Mutex<(u16, String)>>,
}

impl Site {
    /// `settings` are `KEY=VALUE`, separated by blanks, and get the listener's prefix.
    fn new(settings: &str) -> Self {
        let mut secured = Secured::new(&["SASL_PLAINTEXT"], &["unused"]);
        let user = User::new(&secured.address("SASL_PLAINTEXT"));
        let symmetric = r#"[{"kty": "oct", "kid": "k", "k": "c2VjcmV0"}, {"kty": "new"},"#;
        let keys = Arc::new(Mutex::new((200, create_key(&user).replace('[', symmetric))));
        let served = Arc::clone(&keys);
        let url = format!(
            "http://{}/",
            Mock::http(move |_| served.lock().clone()).address
        );
        for (key, value) in settings
            .split_whitespace()
            .filter_map(|it| it.split_once('='))
        {
            secured = secured.with(&format!("{PREFIX}{key}"), value);
        }
        let secured = secured
            .with("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER")
            .with("connection.failed.authentication.delay.ms", "0")
            .with("sasl.oauthbearer.jwks.endpoint.url", &url)
            .with("sasl.oauthbearer.expected.issuer", "i")
            .with("sasl.oauthbearer.expected.audience", "spare, kafka");
        Self {
            user,
            secured,
            keys,
        }
    }

    fn start(&self) -> anyhow::Result<Gateway> {
        Gateway::start(&self.user.home.path().join("data"), &options(&self.secured))
    }

    fn token(&self, claim: &str, value: Value) -> String {
        let mut claims = claims("kafka", 600);
        claims[claim] = value;
        claims
            .as_object_mut()
            .unwrap()
            .retain(|_, it| !it.is_null());
        sign(&self.user, [json!({"alg": "RS256"}), claims], "-sign key")
    }

    fn list_topics(&self, token: &str) -> Command {
        self.user.write("token", token);
        self.user
            .command("topic list", &format!("{BEARER}|{URL}=file:token"))
    }

    async fn connect(&self) -> RawClient {
        RawClient::connect(&self.user.broker).await.unwrap()
    }
}

/// The session's lifetime in ms, or the error code.
async fn log_in(client: &mut RawClient, authzid: &str, token: &str) -> Result<i64, i16> {
    let handshake = SaslHandshakeRequest::default().with_mechanism("OAUTHBEARER".into());
    assert_eq!(client.call(&handshake, 1).await.unwrap().error_code, 0);
    let message = |it: String| SaslAuthenticateRequest::default().with_auth_bytes(it.into());
    let first = message(format!(
        "n,{authzid},\x01auth=Bearer {token}\x01a=b\x01\x01"
    ));
    let mut response = client.call(&first, 2).await.unwrap();
    if !response.auth_bytes.is_empty() {
        assert_eq!(response.auth_bytes, r#"{"status":"invalid_token"}"#);
        response = client.call(&message("\x01".into()), 2).await.unwrap();
    }
    (response.error_code == 0)
        .then_some(response.session_lifetime_ms)
        .ok_or(response.error_code)
}

#[tokio::test]
#[ignore = "stage security: needs openssl"]
async fn only_a_valid_token_opens_a_session_which_ends_with_it() {
    let site = Site::new("sasl.oauthbearer.clock.skew.seconds=0");
    let (gateway, valid) = (site.start().unwrap(), jwt(&site.user, "kafka", 600));
    let signed = |alg, how| {
        sign(
            &site.user,
            [json!({"alg": alg, "kid": "k"}), claims("kafka", 600)],
            how,
        )
    };
    let mut invalid = vec![
        signed("none", "")
            .trim_end_matches(|it| it != '.')
            .to_owned(),
        signed("HS256", "-hmac secret"),
        signed("RS256", "-hmac secret"),
        signed("ES256", "-sign key"),
        site.token("exp", json!(1)),
        site.token("nbf", json!(u32::MAX)),
        site.token("iss", json!("other")),
        site.token("aud", json!(["other"])),
        site.token("sub", json!("")),
    ];
    invalid.extend(["exp", "iat", "iss", "aud", "sub"].map(|it| site.token(it, Value::Null)));
    for token in &invalid {
        assert_eq!(
            log_in(&mut site.connect().await, "", token).await,
            Err(58),
            "{token}"
        );
    }
    assert_eq!(
        log_in(&mut site.connect().await, "a=root", &valid).await,
        Err(58)
    );
    let log = gateway.log().unwrap();
    assert!(
        log.contains("unexpected issuer") && !log.contains("eyJ"),
        "{log}"
    );

    let mut clients = [
        site.connect().await,
        site.connect().await,
        site.connect().await,
    ];
    let short = jwt(&site.user, "kafka", 4);
    for client in &mut clients {
        assert!((1..=4_000).contains(&log_in(client, "a=app", &short).await.unwrap()));
    }
    let ([renewed, changed, expiring], metadata) = (&mut clients, MetadataRequest::default());
    assert!(log_in(renewed, "", &valid).await.unwrap() > 4_000);
    assert_eq!(
        log_in(changed, "", &site.token("sub", json!("root"))).await,
        Err(58)
    );
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let expiry = async {
        while expiring.call(&metadata, 12).await.is_ok() {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), expiry)
        .await
        .unwrap();
    assert_eq!(renewed.call(&metadata, 12).await.unwrap().brokers.len(), 1);
}

#[test]
#[ignore = "stage security: needs openssl"]
fn keys_survive_an_outage_and_follow_a_rotation() {
    let site = Site::new("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=100");
    let (gateway, old) = (site.start().unwrap(), jwt(&site.user, "kafka", 600));
    *site.keys.lock() = (503, create_key(&site.user).replace(r#""k""#, r#""new""#));
    let new = sign(
        &site.user,
        [json!({"alg": "RS256", "kid": "new"}), claims("kafka", 600)],
        "-sign key",
    );
    fails(&mut site.list_topics(&new), "invalid_token");
    let is_degraded = || {
        blackbox::http::get(&gateway.admin_address(), "/api/v1/health")
            .unwrap()
            .body
            .contains("HTTP status 503")
    };
    eventually("the outage is reported", is_degraded);
    run(site.list_topics(&old), "", "");
    site.keys.lock().0 = 200;
    eventually("the keys are loaded", || !is_degraded());
    run(site.list_topics(&new), "", "");
    fails(&mut site.list_topics(&old), "invalid_token");
    site.keys.lock().1 = json!({"keys": []}).to_string();
    fails(&mut site.list_topics(&old), "invalid_token");
    eventually("the key is withdrawn", || {
        !site.list_topics(&new).output().unwrap().status.success()
    });
}

#[test]
#[ignore = "stage security: needs openssl"]
fn settings_that_would_admit_strangers_stop_startup() {
    for (setting, reason) in [
        ("oauthbearer.jwks.endpoint.url=", "unsigned tokens"),
        (
            "oauthbearer.jwks.endpoint.url=file:/dev/null",
            "it is not JSON",
        ),
        ("oauthbearer.expected.issuer=", "allow.unverified.issuer"),
        (
            "oauthbearer.expected.audience=",
            "allow.unverified.audience",
        ),
        ("oauthbearer.expected.audiences=x", "set as"),
        ("oauthbearer.jwt.validator.class=X", "BrokerJwtValidator"),
        (
            "server.callback.handler.class=X",
            "OAuthBearerValidatorCallbackHandler",
        ),
    ] {
        let error = Site::new(&format!("sasl.{setting}")).start().unwrap_err();
        assert!(format!("{error:#}").contains(reason), "{error:#}");
    }
    let mut site = Site::new("");
    site.secured = site
        .secured
        .with("listener.name.typo.sasl.oauthbearer.expected.audience", "x");
    assert!(format!("{:#}", site.start().unwrap_err()).contains("for a listener"));
}

#[test]
#[ignore = "stage security: needs Java, librdkafka and openssl"]
fn java_and_librdkafka_commit_transactions() {
    const PYTHON: &str = "
import sys, time, confluent_kafka
p = confluent_kafka.Producer({'bootstrap.servers': sys.argv[1], 'transactional.id': 'x',
    'security.protocol': 'SASL_PLAINTEXT', 'sasl.mechanism': 'OAUTHBEARER',
    'oauth_cb': lambda _: (sys.argv[2], time.time() + 600)})
p.poll(0.1); p.init_transactions(60); p.begin_transaction(); p.produce('t', 'a')
p.commit_transaction(60)";
    let site = Site::new("connections.max.reauth.ms=1500");
    let (gateway, user) = (site.start().unwrap(), &site.user);
    let grant = "acl add --allow-principal User:app --producer --topic t --transactional-id x";
    for command in ["topic create t -p 1", grant] {
        gateway.command(command, "").unwrap();
    }
    let (token, url) = (
        jwt(user, "kafka", 600),
        format!("file:{}/token", user.home.path().display()),
    );
    user.write("token", &token);
    let handler = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";
    user.write(
        "java",
        &format!(
            "security.protocol=SASL_PLAINTEXT|{BEARER}|{URL}={url}|{JAAS};|\
             sasl.login.callback.handler.class={handler}"
        ),
    );
    let mut java = java_from(
        &cache_dir().join("clients/java"),
        "org.apache.kafka.tools.ProducerPerformance",
    )
    .unwrap();
    java.current_dir(&user.home)
        .args(["--bootstrap-server", &user.broker]);
    java.env(
        "JAVA_TOOL_OPTIONS",
        format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"),
    );
    let load = "--command-config java --topic t --num-records 200 --throughput 100 \
                --record-size 10 --transactional-id x --transaction-duration-ms 300";
    run(java, load, "");
    let python = Command::new(cache_dir().join("clients/venv/bin/python"));
    run(python, &format!("- {} {token}", user.broker), PYTHON);
    assert_eq!(
        gateway
            .command("consume t -e --isolation committed", "")
            .unwrap()
            .lines()
            .count(),
        201
    );
}
