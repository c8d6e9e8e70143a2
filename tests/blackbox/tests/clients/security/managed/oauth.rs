//! The sources of OAUTHBEARER tokens, against mocks.

use std::net::TcpStream;
use std::process::Stdio;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use blackbox::process::{Process, free_port, output};
use blackbox::wallclock::eventually;

use super::{BEARER, JAAS, Mock, OIDC, URL, User, fails, read_http, write_http};

const COMMAND: &str = "sasl.oauthbearer.token.command";
const RESPONSE: &str = r#"{"access_token":"s3cret.t","expires_in":"3600"}"#;

#[test]
fn client_credentials_are_sent_once_with_scope_and_extensions() {
    let (broker, issuer) = (Mock::broker(), Mock::http(|_| (200, RESPONSE.into())));
    let user = User::new(&[&*broker.address; 3].join(","));
    let java = format!(
        "{JAAS} clientId='app' clientSecret='s3cret+' scope='kafka' \
         extension_identityPoolId='pool-1' extension_logicalCluster='lkc-1';|\
         sasl.login.callback.handler.class=\
         org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler"
    );
    let librdkafka = format!(
        "{OIDC}\\n|sasl.oauthbearer.scope=kafka|\
         sasl.oauthbearer.extensions=identityPoolId=pool-1,logicalCluster=lkc-1"
    );
    let encoded = format!("{java}|sasl.oauthbearer.header.urlencode=true");
    let newer = format!("{java}|sasl.oauthbearer.client.credentials.client.id=new");
    for (config, basic) in [
        (java, "app:s3cret+"),
        (encoded, "app:s3cret%2B"),
        (newer, "new:s3cret+"),
        (librdkafka, "app:s3cret\\n"),
    ] {
        let config = format!("{BEARER}|{config}|{URL}=http://{}/t?a=b", issuer.address);
        output(&mut user.command("topic list", &config)).unwrap();
        let [request] = issuer.take().try_into().unwrap();
        assert!(request.starts_with("POST /t?a=b HTTP/1.1\r\n"));
        assert!(request.contains(&format!("Basic {}\r\n", STANDARD.encode(basic))));
        assert!(request.ends_with("\ngrant_type=client_credentials&scope=kafka"));
        assert_eq!(
            broker.take()[0],
            "n,,\x01auth=Bearer s3cret.t\x01identityPoolId=pool-1\x01logicalCluster=lkc-1\x01\x01"
        );
    }
}

#[test]
fn token_comes_from_a_file_or_a_command() {
    let broker = Mock::broker();
    let user = User::new(&broker.address);
    let file = format!("{URL}=file://{}/a%20b", user.home.path().display());
    for text in ["s3cret.t\r\n", "Bearer s3cret.t", "\"s3cret.t\"", RESPONSE] {
        user.write("a b", text);
        for source in [&file, &format!("{COMMAND}=cat 'a b'")] {
            output(&mut user.command("topic list", &format!("{BEARER}|{source}"))).unwrap();
            assert_eq!(broker.take(), ["n,,\x01auth=Bearer s3cret.t\x01\x01"]);
        }
    }
}

#[test]
fn expired_session_is_replaced_with_the_cached_token() {
    let broker = Mock::broker_with_session(1);
    let user = User::new(&broker.address);
    let config = format!("{BEARER}|{COMMAND}=echo pid$$");
    output(&mut user.command("topic list", &config)).unwrap();
    let [first, second] = broker.take().try_into().unwrap();
    assert_eq!(first, second);
}

#[test]
fn errors_name_the_cause_but_no_secret() {
    let broker = Mock::broker();
    let user = User::new(&broker.address);
    let denial = r#"{"error":"invalid_client","error_description":"s3cret is wrong"}"#;
    let issuer = Mock::http(|_| (401, denial.into())).address;
    for (config, expected) in [
        ("", "set sasl.oauthbearer.token.endpoint.url"),
        ("sasl.login.callback.handler.class=X", "must be a handler"),
        ("sasl.oauthbearer.grant.type=x", "client_credentials"),
        ("sasl.oauthbearer.assertion.file=x", "is not supported"),
        (&format!("{URL}=http://{issuer}"), "or clientId"),
        (&format!("{URL}=http://a:s3cret@{issuer}"), "or a user"),
        (
            &format!("{URL}=http://{issuer}|{OIDC}"),
            "HTTP 401 invalid_client [hidden] is wrong",
        ),
        (&format!("{URL}=file:none"), "token file: none"),
        (&format!("{URL}=file:a|{COMMAND}=true"), "both set"),
        (
            &format!("{URL}=file:a|{JAAS} extension_auth=b;"),
            "SASL extension",
        ),
        (&format!("{COMMAND}=echo s3cret; exit 7"), "exit status: 7"),
        (&format!("{COMMAND}=echo my s3cret"), "expected one token"),
        (&format!("{COMMAND}=yes s3cret"), "exceeds 1 MiB"),
        // The claims are {"exp":1}.
        (&format!("{COMMAND}=echo s3cret.eyJleHAiOjF9.x"), "expired"),
    ] {
        fails(
            &mut user.command("topic list", &format!("{BEARER}|{config}")),
            expected,
        );
    }
    assert_eq!(broker.take(), [""; 0]);
}

#[test]
#[ignore = "stage kafka: waits for a timeout"]
fn hanging_command_is_killed_with_its_children() {
    let user = User::new(&Mock::broker().address);
    let config = format!("{BEARER}|{COMMAND}=(sleep 30; echo s3cret >&2) & wait");
    fails(
        &mut user.command("topic list", &config),
        "command: timed out",
    );
}

#[test]
#[ignore = "stage security: needs openssl"]
fn token_endpoint_needs_a_trusted_certificate() {
    let user = User::new(&Mock::broker().address);
    let create = "req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout key -out crt";
    output(&mut user.openssl(create)).unwrap();
    let reserved = free_port().unwrap();
    let port = reserved.number();
    let mut server = user.openssl(&format!(
        "s_server -quiet -key key -cert crt -accept 127.0.0.1:{port}"
    ));
    server.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = Process::new(server.stderr(Stdio::null()).spawn().unwrap());
    let mut requests = server.child().stdout.take().unwrap();
    let responses = server.child().stdin.take().unwrap();
    std::thread::spawn(move || {
        while !read_http(&mut requests).unwrap().is_empty() {
            write_http(&responses, (200, RESPONSE.into())).unwrap();
        }
    });
    eventually("openssl listens", || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    let list = |trust: &str| {
        user.command(
            "topic list",
            &format!("{BEARER}|{OIDC}|{URL}=https://localhost:{port}|{trust}"),
        )
    };
    fails(&mut list(""), "TLS handshake");
    output(&mut list("https.ca.location=crt")).unwrap();
    output(&mut list(&format!("{JAAS} ssl.truststore.location=crt;"))).unwrap();
    output(list("").env("SSL_CERT_FILE", "crt")).unwrap();
}
