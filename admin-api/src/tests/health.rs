use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use tower::ServiceExt as _;

use super::fake_broker::parts;
use crate::*;

struct FakeHealth {
    unhealthy: bool,
}

impl Views for FakeHealth {
    fn live(&self) -> Result<(), String> {
        if self.unhealthy {
            return Err("no progress for 7 s".to_owned());
        }
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        let store = if self.unhealthy {
            Err("disk full".to_owned())
        } else {
            Ok(())
        };
        vec![Check::new("listeners", Ok(())), Check::new("store", store)]
    }

    fn metrics(&self) -> Result<String, String> {
        if self.unhealthy {
            return Err("cannot".to_owned());
        }
        Ok("# EOF\n".to_owned())
    }
}

/// Status, content type and body.
async fn send(unhealthy: bool, method: &str, path: &str) -> (u16, String, String) {
    let request = Request::builder().method(method).uri(path);
    let request = request.body(Body::empty()).unwrap();
    let response = router(parts(Arc::new(FakeHealth { unhealthy })))
        .oneshot(request)
        .await
        .unwrap();
    let status = response.status().as_u16();
    let content_type = response
        .headers()
        .get(CONTENT_TYPE)
        .unwrap()
        .to_str()
        .unwrap()
        .to_owned();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (
        status,
        content_type,
        String::from_utf8(body.to_vec()).unwrap(),
    )
}

#[tokio::test]
async fn healthy_broker_passes_probes() {
    for path in ["/livez", "/readyz", "/readyz?exclude=store"] {
        let (status, _, body) = send(false, "GET", path).await;
        assert_eq!((status, body.as_str()), (200, "ok"), "{path}");
    }
    let (status, _, body) = send(false, "GET", "/readyz?verbose").await;
    assert_eq!(
        (status, body.as_str()),
        (200, "[+]listeners ok\n[+]store ok\nready\n")
    );
    let (status, _, body) = send(false, "GET", "/livez?verbose").await;
    assert_eq!((status, body.as_str()), (200, "[+]workers ok\nlive\n"));
    let (status, content_type, body) = send(false, "GET", "/metrics").await;
    assert!(status == 200 && body.ends_with("# EOF\n"), "{body}");
    assert!(content_type.starts_with("application/openmetrics-text"));
}

#[tokio::test]
async fn metrics_have_the_format_that_the_scraper_accepts() {
    let both = "application/openmetrics-text;q=0.5,text/plain;q=0.4";
    for (accept, format) in [
        ("text/plain;version=0.0.4", "text/plain; version=0.0.4"),
        (both, "application/openmetrics-text"),
    ] {
        let request = Request::get("/metrics").header(ACCEPT, accept);
        let router = router(parts(Arc::new(FakeHealth { unhealthy: false })));
        let response = router.oneshot(request.body(Body::empty()).unwrap());
        let headers = response.await.unwrap().into_parts().0.headers;
        assert!(headers[CONTENT_TYPE].to_str().unwrap().starts_with(format));
    }
}

#[tokio::test]
async fn unhealthy_broker_reports_the_reason() {
    for (path, expected, detail) in [
        ("/livez", 503, "no progress for 7 s"),
        ("/readyz", 503, "store: disk full"),
        ("/metrics", 500, "cannot"),
        (
            "/nothing",
            404,
            "unknown path; try /, /api/v1/..., /openapi.json, /livez, /readyz or /metrics",
        ),
    ] {
        let (status, content_type, body) = send(true, "GET", path).await;
        assert_eq!(
            (status, content_type.as_str()),
            (expected, "application/problem+json")
        );
        let problem: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(problem["status"], expected);
        assert_eq!(problem["detail"], detail);
    }
    let (status, _, body) = send(true, "GET", "/readyz?verbose").await;
    assert_eq!(status, 503);
    assert_eq!(
        body,
        "[+]listeners ok\n[-]store failed: disk full\nnot ready\n"
    );
    let (status, _, body) = send(true, "GET", "/readyz?verbose&exclude=store").await;
    assert_eq!((status, body.as_str()), (200, "[+]listeners ok\nready\n"));
    let (status, content_type, _) = send(false, "POST", "/readyz").await;
    assert_eq!(
        (status, content_type.as_str()),
        (405, "application/problem+json")
    );
}

#[tokio::test]
async fn unknown_parameter_is_rejected_and_unknown_check_is_reported() {
    for path in ["/readyz", "/livez", "/metrics", "/openapi.json"] {
        let (status, content_type, body) = send(false, "GET", &format!("{path}?bogus")).await;
        let actual = (status, content_type.as_str());
        assert_eq!(actual, (400, "application/problem+json"), "{path}");
        assert!(body.contains("bogus"), "{body}");
    }
    let (status, _, body) = send(false, "GET", "/readyz?exclude=stoer&exclude=store").await;
    let expected = "ok\nstoer: unknown check, ignored";
    assert_eq!((status, body.as_str()), (200, expected));
    let (status, _, body) = send(true, "GET", "/readyz?verbose=1&exclude=stoer").await;
    let expected = "[+]listeners ok\n[-]store failed: disk full\n\
        [?]stoer: unknown check, ignored\nnot ready\n";
    assert_eq!((status, body.as_str()), (503, expected));
}

struct Degraded;

impl Views for Degraded {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        let why = "1 of 3 is offline".to_owned();
        vec![
            Check::new("listeners", Ok(())),
            Check::degraded("partitions", Some(why)),
            Check::degraded("disk", None),
        ]
    }

    fn metrics(&self) -> Result<String, String> {
        Ok(String::new())
    }
}

#[tokio::test]
async fn degraded_broker_is_ready_and_reports_the_reason() {
    let verbose = "[+]listeners ok\n[~]partitions degraded: 1 of 3 is offline\n[+]disk ok\nready\n";
    for (path, expected) in [
        ("/readyz", "ok, degraded\npartitions: 1 of 3 is offline"),
        ("/readyz?exclude=partitions", "ok"),
        ("/readyz?verbose", verbose),
    ] {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let response = router(parts(Arc::new(Degraded)))
            .oneshot(request)
            .await
            .unwrap();
        assert_eq!(response.status().as_u16(), 200, "{path}");
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        assert_eq!(body, expected, "{path}");
    }
}
