use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use serde_json::json;

use super::fake_broker::{FakeBroker, Pause, TestClient, parts};
use crate::*;

const TOKEN: &str = "0123456789abcdef-secret";

fn with_token() -> TestClient {
    TestClient::of(Dependencies {
        token: Some(Token::new(&format!(" {TOKEN}\n")).unwrap()),
        ..parts(Arc::new(Ready))
    })
}

struct Ready;

impl Views for Ready {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        Vec::new()
    }

    fn metrics(&self) -> Result<String, String> {
        Ok("# EOF\n".to_owned())
    }
}

async fn status_with_header(client: &TestClient, path: &str, name: &str, value: &str) -> u16 {
    let request = Request::get(path).header(name, value);
    let response = client.send(request.body(Body::empty()).unwrap()).await;
    if response.status >= 400 {
        response.json();
    }
    response.status
}

#[tokio::test]
async fn token_is_required_except_for_probes() {
    let client = with_token();
    for path in [
        "/",
        "/api/v1/transactions",
        "/metrics",
        "/openapi.json",
        "/nothing",
    ] {
        let response = client.get(path).await;
        assert_eq!(response.status, 401, "{path}");
        assert_eq!(response.headers["www-authenticate"], "Bearer");
        response.json();
        for wrong in [
            "Bearer",
            "Bearer ",
            "Bearer 0123456789abcdef-secreT",
            "Bearer 0123456789abcdef-secret0",
            "Bearer 0123456789abcdef-secre",
            "Basic 0123456789abcdef-secret",
            TOKEN,
        ] {
            assert_eq!(
                status_with_header(&client, path, "authorization", wrong).await,
                401,
                "{wrong}"
            );
        }
    }
    let right = format!("bearer {TOKEN}");
    for path in ["/", "/api/v1/transactions", "/metrics", "/openapi.json"] {
        assert_eq!(
            status_with_header(&client, path, "authorization", &right).await,
            200,
            "{path}"
        );
    }
    assert_eq!(client.get("/livez").await.status, 200);
    assert_eq!(client.get("/readyz").await.status, 200);
    // Debug output must not reveal the token.
    let shown = format!("{:?}", Token::new(TOKEN).unwrap());
    assert!(!shown.contains("secret"));
    for bad in ["", "short", "with a space in it", &"x".repeat(2000)] {
        assert!(Token::new(bad).is_err(), "{bad}");
    }
}

#[tokio::test]
async fn host_must_be_loopback_without_a_token() {
    let client = TestClient::new(FakeBroker::new());
    let path = "/api/v1/transactions";
    for host in [
        "127.0.0.1:9644",
        "localhost",
        "LOCALHOST:1",
        "[::1]:9644",
        "127.9.9.9",
    ] {
        assert_eq!(
            status_with_header(&client, path, "host", host).await,
            200,
            "{host}"
        );
    }
    for host in [
        "example.org",
        "localhost.example.org:9644",
        "10.0.0.1",
        "[::2]",
        "x@localhost:x",
    ] {
        for data in [path, "/", "/metrics", "/openapi.json"] {
            assert_eq!(
                status_with_header(&client, data, "host", host).await,
                403,
                "{host}"
            );
        }
        for probe in ["/livez", "/readyz", "/readyz?verbose"] {
            assert_eq!(
                status_with_header(&client, probe, "host", host).await,
                200,
                "{host}"
            );
        }
    }
}

struct Unhealthy;

impl Views for Unhealthy {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        let secret = || "secret-topic is damaged".to_owned();
        vec![
            Check::new("shards", Err(secret())),
            Check::degraded("files", Some(secret())),
        ]
    }

    fn metrics(&self) -> Result<String, String> {
        Ok("# EOF\n".to_owned())
    }
}

#[tokio::test]
async fn probes_show_reasons_only_to_authorized_callers() {
    let get = async |token: Option<&str>, path: &str, name: &str, value: &str| {
        let client = TestClient::of(Dependencies {
            token: token.map(|token| Token::new(token).unwrap()),
            ..parts(Arc::new(Unhealthy))
        });
        let request = Request::get(path).header(name, value);
        let response = client.send(request.body(Body::empty()).unwrap()).await;
        (response.status, response.text)
    };
    let bearer = format!("Bearer {TOKEN}");
    for (path, status) in [
        ("/readyz", 503),
        ("/readyz?verbose", 503),
        ("/readyz?exclude=shards", 200),
    ] {
        for (token, name, value, shows_reason) in [
            (None, "host", "localhost:9644", true),
            (None, "host", "evil.example", false),
            (Some(TOKEN), "authorization", &*bearer, true),
            (Some(TOKEN), "authorization", "Bearer x", false),
            (Some(TOKEN), "host", "localhost", false),
        ] {
            let (actual, text) = get(token, path, name, value).await;
            assert_eq!(actual, status, "{path} {name}: {value}: {text}");
            assert_eq!(
                text.contains("secret-topic"),
                shows_reason,
                "{path} {value}: {text}"
            );
            let names = text.contains(if status == 503 { "shards" } else { "files" });
            assert!(names, "{text}");
        }
    }
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "callers")]
async fn concurrency_limit_rejects_requests_but_not_probes() {
    let pause = Arc::new(Pause::default());
    let client = TestClient::new(FakeBroker {
        pause: Some(Arc::clone(&pause)),
        ..FakeBroker::new()
    });
    let callers: Vec<_> = (0..32)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.post("/api/v1/reaper/run", "").await.status })
        })
        .collect();
    let mut response = client.get("/api/v1/audit").await;
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(5));
    for _ in 0..12_000 {
        if response.status != 200 {
            break;
        }
        pace.tick().await;
        response = client.get("/api/v1/audit").await;
    }
    assert_eq!(response.json()["status"], 503);
    assert_eq!(response.headers["retry-after"], "1");
    assert_eq!(client.get("/livez").await.status, 200);
    for caller in callers {
        while !caller.is_finished() {
            // Some requests may not be waiting yet, so notify repeatedly.
            pause.resume.notify_waiters();
            tokio::task::yield_now().await;
        }
        assert_eq!(caller.await.unwrap(), 200);
    }
    assert_eq!(client.get("/api/v1/audit").await.status, 200);
}

#[tokio::test]
async fn post_requires_json_content_type() {
    let client = TestClient::new(FakeBroker::new());
    for kind in ["text/plain", "application/x-www-form-urlencoded", ""] {
        let request = Request::post("/api/v1/reaper/run").header("content-type", kind);
        let response = client.send(request.body(Body::from("{}")).unwrap()).await;
        assert_eq!(response.json()["status"], 415, "{kind}");
    }
}

#[tokio::test]
async fn slow_request_times_out_with_503() {
    let client = TestClient::new(FakeBroker {
        skips_all_sleeps: true,
        ..FakeBroker::new()
    });
    // A response that is ready immediately wins over the timeout; an endless body does not.
    assert_eq!(client.get("/api/v1/audit").await.status, 200);
    let body = Body::from_stream(EndlessBody);
    let request = Request::post("/api/v1/reaper/run").header("content-type", "application/json");
    let response = client.send(request.body(body).unwrap()).await;
    assert_eq!(response.json()["status"], 503);
}

/// A body that never ends.
struct EndlessBody;

impl futures_util::Stream for EndlessBody {
    type Item = io::Result<Vec<u8>>;

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        std::task::Poll::Pending
    }
}

#[tokio::test]
async fn fault_routes_return_404_unless_enabled() {
    let client = TestClient::of(parts(Arc::new(Ready)));
    assert_eq!(client.get("/api/v1/faults").await.json()["status"], 404);
    let added = client
        .post("/api/v1/faults", r#"{"kind":"hold-markers"}"#)
        .await;
    assert_eq!(added.json()["status"], 404);
}

#[tokio::test]
async fn every_documented_route_is_served() {
    let client = TestClient::new(FakeBroker::new());
    let document = client.get("/openapi.json").await.json();
    assert_eq!(document["info"]["title"], json!("Fencepost"));
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 12);
    for (path, methods) in paths {
        let path = path
            .replace("{topic}", "orders")
            .replace("{partition}", "0")
            .replace("{group}", "g%2F1")
            .replace("/faults/{id}", "/faults/1")
            .replace("{id}", "open");
        for method in methods.as_object().unwrap().keys() {
            let request = Request::builder()
                .method(&*method.to_uppercase())
                .uri(&path);
            let response = client.send(request.body(Body::empty()).unwrap()).await;
            assert!(response.status != 405, "{method} {path}");
            let unserved = response.text.contains("unknown path");
            assert!(!unserved, "{method} {path}");
        }
    }
}

struct Starting;

impl Views for Starting {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        vec![Check::new(
            "start",
            Err("no space left for /secret".to_owned()),
        )]
    }

    fn metrics(&self) -> Result<String, String> {
        Err("none".to_owned())
    }
}

#[tokio::test]
async fn starting_broker_shows_reasons_only_to_authorized_callers() {
    let token = || Some(Token::new(TOKEN).unwrap());
    let bearer = format!("Bearer {TOKEN}");
    for (token, name, value, shows_reason) in [
        (None, "host", "localhost:1", true),
        (None, "host", "elsewhere.example", false),
        (token(), "authorization", bearer.as_str(), true),
        (token(), "host", "localhost:1", false),
    ] {
        let client = TestClient::from_router(startup_router(
            Arc::new(Starting),
            access::StartupAccess {
                token,
                has_provider: false,
            },
        ));
        for (path, status) in [("/livez", 200), ("/readyz", 503), ("/metrics", 503)] {
            let request = Request::get(path).header(name, value);
            let response = client.send(request.body(Body::empty()).unwrap()).await;
            assert_eq!(response.status, status, "{path} {name}");
            let has_reason = response.text.contains("/secret");
            assert_eq!(
                has_reason,
                shows_reason && path == "/readyz",
                "{path} {name}"
            );
        }
    }
}
