//! Sessions, and requests from other sites.

use blackbox::http::{call, submit};
use blackbox::migration::expect_text;

use super::Console;
use super::pages::action;

const TOKEN: &str = "0123456789&bcdef";
const FORM: &str = "token=0123456789%26bcdef";

#[tokio::test]
async fn a_session_lasts_from_sign_in_to_sign_out() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, TOKEN).unwrap();
    let site = Console::start(&[&format!("admin.token.file={}", file.path().display())]).await;
    let get = |path: &str, headers: &[_]| call(&site.admin, "GET", path, None, headers).unwrap();
    let form = get("/ui/topics?name_contains=t", &[("Accept", "text/html")]);
    assert!(form.status == 401 && form.body.contains("value=\"/ui/topics?name_contains=t\""));
    for path in [
        "/",
        "/ui/topics",
        "/api/v1/topics",
        "/api/v1/events/transactions",
        "/metrics",
    ] {
        assert_eq!(site.get(path).json()["status"], 401, "{path}");
    }
    assert_eq!(site.get("/ui/console.css").status, 200);
    let wrong = site.submit("/ui/sign-in", "token=0123456789abcdef");
    assert!(wrong.status == 401 && !wrong.headers.contains_key("set-cookie"));
    for (next, expected) in [
        ("/ui/topics", "/ui/topics"),
        ("//a.example", "/"),
        ("/%5Ca", "/"),
    ] {
        let response = site.submit("/ui/sign-in", &format!("{FORM}&next={next}"));
        assert_eq!(response.headers["location"], expected);
    }

    let response = site.submit("/ui/sign-in", FORM);
    let (cookie, flags) = response.headers["set-cookie"]
        .to_str()
        .unwrap()
        .split_once(';')
        .unwrap();
    assert!(flags.contains("HttpOnly") && flags.contains("SameSite=") && !cookie.contains(TOKEN));
    let (bearer, forged) = (format!("Bearer {TOKEN}"), format!("{cookie}x"));
    for path in ["/ui/config", "/api/v1/config"] {
        for header in [("Cookie", cookie), ("Authorization", &bearer)] {
            let response = get(path, &[header]);
            assert!(response.status == 200 && !response.body.contains("0123456789"));
        }
        assert_eq!(get(path, &[("Cookie", &forged)]).status, 401);
    }
    let explain = format!("txn explain --admin {}", site.admin);
    expect_text(1, &explain, &["pass --admin-token-file"]);
    let explain = format!("{explain} --admin-token-file {}", file.path().display());
    expect_text(0, &explain, &["No stuck consumers."]);
    let reap = |headers: &[_]| call(&site.admin, "POST", "/api/v1/reaper/run", Some(""), headers);
    assert_eq!(reap(&[("Authorization", &*bearer)]).unwrap().status, 200);
    assert_eq!(reap(&[("Cookie", cookie)]).unwrap().status, 403);
    assert_eq!(
        submit(&site.admin, "/ui/sign-out", "", cookie)
            .unwrap()
            .status,
        303
    );
    assert_eq!(get("/", &[("Cookie", cookie)]).status, 401);
    assert!(!site.gateway.log().unwrap().contains("0123456789"));
}

#[tokio::test]
async fn another_site_cannot_submit_a_form_even_without_a_token() {
    let mut site = Console::start(&[]).await;
    site.open_txn("x", "a=b").await;
    let abort = action(&site.get("/ui/transactions/x").body, "abort");
    let own = format!("http://{}", site.admin);
    for headers in [
        &[][..],
        &[("Origin", "null")],
        &[("Origin", "http://127.0.0.1:1")],
        &[("Origin", &own), ("Sec-Fetch-Site", "same-site")],
        &[
            ("Origin", "http://rebound.example"),
            ("Host", "rebound.example"),
        ],
    ] {
        let response = call(&site.admin, "POST", &abort, Some("reason=x"), headers).unwrap();
        assert_eq!(response.status, 403, "{headers:?}");
    }
    assert_eq!(site.json("transactions/x")["state"], "Ongoing");
}
