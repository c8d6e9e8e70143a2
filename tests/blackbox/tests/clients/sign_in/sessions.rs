//! Credentials that must be refused, roles that are withdrawn, and outages of the provider.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use blackbox::cluster::TOKEN;
use blackbox::migration::expect_text;
use blackbox::wallclock::eventually;
use serde_json::json;

use super::{Browser, CLIENT_SECRET, Provider, call};

const RECORDS: &str = "/api/v1/topics/t/records";

#[test]
#[ignore = "stage console: needs Node"]
fn wrong_credentials_are_refused_and_logged_without_their_secrets() {
    let mut provider = Provider::new();
    let broker = provider.broker(&[]);
    let admin = &broker.admin_address();
    provider.start(&[admin]);
    let mut secrets = vec![CLIENT_SECRET.to_owned()];
    let mut reasons = Vec::new();
    for (name, value, reason) in [
        ("aud", json!("kafka"), "unexpected audience"),
        ("aud", json!(null), "unexpected audience"),
        ("iss", json!("https://other"), "unexpected issuer"),
        ("exp", json!(1_000), "before its iat"),
        ("iat", json!(1_000), "older than admin.oidc.max.age.ms"),
        ("sub", json!(null), "no sub claim"),
    ] {
        let mut claims = json!({"aud": "fencepost", "sub": "ann", "groups": "operators"});
        claims[name] = value;
        secrets.push(provider.sign(&claims));
        reasons.push(reason);
    }
    let expired = json!({"aud": "fencepost", "sub": "a", "groups": "root", "iat": 1, "exp": 2});
    secrets.push(provider.sign(&expired));
    reasons.push("has expired");
    let early = json!({"aud": "fencepost", "sub": "a", "groups": "root", "iat": 8e9, "exp": 9e9});
    secrets.push(provider.sign(&early));
    reasons.push("in the future");
    for (token, reason) in secrets[1..].iter().zip(&reasons) {
        let response = call(admin, "GET", "/api/v1/audit", &format!("Bearer {token}"));
        assert!(
            response.status == 401 && response.body.contains(reason),
            "{response:?}"
        );
    }

    let mut browser = Browser::default();
    for next in [
        "https://other.example/",
        "//other.example",
        "/\\other.example",
    ] {
        assert_eq!(browser.begin(admin, next).status, 401);
    }
    let callback = browser.authorize(&provider, admin, "otto");
    secrets.push(callback.split(['=', '&']).nth(1).unwrap().to_owned());
    let mut victim = Browser::default();
    victim.begin(admin, "/");
    assert_eq!(victim.get(admin, &callback).status, 401);
    assert_eq!(
        browser
            .get(admin, &callback.replace("state=", "state=x"))
            .status,
        401
    );
    // Another tab.
    browser.begin(admin, "/");
    let mut copy = browser.clone();
    assert_eq!(browser.get(admin, &callback).status, 303);
    assert_eq!(copy.get(admin, &callback).status, 401);

    // A stolen code, in a browser that has begun its own sign-in.
    let stolen = Browser::default().authorize(&provider, admin, "otto");
    let mut thief = Browser::default();
    let own = thief.authorize(&provider, admin, "vera");
    let mixed = [
        stolen.split('&').next().unwrap(),
        own.split_once('&').unwrap().1,
    ]
    .join("&");
    assert_eq!(thief.get(admin, &mixed).status, 401);

    let mut nobody = Browser::default();
    let callback = nobody.authorize(&provider, admin, "nora");
    assert!(
        nobody
            .get(admin, &callback)
            .body
            .contains("&lt;b&gt;nora&lt;/b&gt; (nora) has no role")
    );
    for mut refused in [victim, copy, thief, nobody] {
        assert_eq!(refused.get(admin, "/api/v1/audit").status, 401);
    }
    let log = broker.log().unwrap();
    reasons.extend([
        "another site",
        "the state is not",
        "invalid_grant",
        "has no role",
    ]);
    assert!(reasons.iter().all(|it| log.contains(it)), "{log}");
    assert!(secrets.iter().all(|it| !log.contains(it)), "{log}");
}

#[test]
#[ignore = "stage console: needs Node"]
fn a_session_follows_its_role_and_tokens_outlast_the_provider() {
    let mut provider = Provider::new();
    let broker = provider.broker(&["admin.oidc.max.age.ms=2000"]);
    let admin = &broker.admin_address();
    let token = &format!("Bearer {TOKEN}");
    let health = || call(admin, "GET", "/readyz", token).body;
    assert!(
        health().starts_with("ok, degraded\nsign-in: "),
        "{}",
        health()
    );
    assert!(
        Browser::default()
            .begin(admin, "/")
            .body
            .contains("unavailable")
    );
    broker.command("produce t", "confidential").unwrap();
    assert_eq!(call(admin, "GET", RECORDS, token).status, 200);

    provider.start(&[admin]);
    let [mut rita, mut otto] = ["rita", "otto"].map(|it| Browser::signed_in(&provider, admin, it));
    let mut stream = TcpStream::connect(admin).unwrap();
    let head = format!(
        "Host: {admin}\r\nCookie: {}\r\nConnection: close\r\n\r\n",
        rita.cookies()
    );
    write!(stream, "GET /api/v1/events/transactions HTTP/1.1\r\n{head}").unwrap();
    let mut events = String::new();
    stream.read_to_string(&mut events).unwrap();
    assert!(events.contains("event: ready"), "{events}");
    // The provider ends a session whose refresh token is used twice.
    std::thread::scope(|scope| {
        for mut tab in vec![rita.clone(); 8] {
            scope.spawn(move || assert!(tab.get(admin, RECORDS).body.contains("confidential")));
        }
    });
    provider.get("groups?user=rita&groups=viewers");
    eventually("she becomes a viewer", || {
        rita.get(admin, RECORDS).json()["contentsHidden"] == true
    });
    provider.get("groups?user=rita");
    eventually("she is signed out", || {
        rita.get(admin, RECORDS).status == 401
    });

    assert_eq!(otto.get(admin, RECORDS).status, 200);
    let secret = provider.dir.path().join("secret");
    std::fs::write(&secret, "not yet known").unwrap();
    eventually("the client is rejected", || {
        otto.get(admin, RECORDS);
        health().contains("invalid_client")
    });
    assert_eq!(broker.log().unwrap().matches("ended a session").count(), 1);
    provider.process = None;
    eventually("he is signed out", || {
        otto.get(admin, RECORDS).status == 401
    });
    assert_eq!(call(admin, "GET", RECORDS, token).status, 200);
}

#[test]
fn settings_that_would_leave_the_port_open_are_rejected() {
    let complete = [
        "issuer=https://login.example",
        "audience=a",
        "role.viewer=v",
    ];
    let check = |code, settings: &[&str], part| {
        let flags = settings.join(" --override admin.oidc.");
        let command = "check-config --override admin.listen=127.0.0.1:0 --override admin.oidc.";
        expect_text(code, &format!("{command}{flags}"), &[part]);
    };
    check(0, &complete, "");
    for (at, key) in ["issuer", "audience", "role.viewer"]
        .into_iter()
        .enumerate()
    {
        let mut settings = complete.to_vec();
        settings.remove(at);
        check(2, &settings, key);
    }
    for issuer in [
        "http://login.example",
        "http://localhost@login.example",
        "login.example",
    ] {
        check(
            2,
            &[&format!("issuer={issuer}"), complete[1], complete[2]],
            "https://",
        );
    }
}
