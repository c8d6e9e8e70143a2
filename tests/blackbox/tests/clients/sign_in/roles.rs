//! What each role may do, on every route and in a browser.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use blackbox::cluster::Cluster;
use blackbox::console::Console;
use blackbox::fixture;
use blackbox::gatewayproc::{Gateway, binary};
use blackbox::http;
use blackbox::producer::Producer;
use blackbox::raw::txn::Dialect;
use serde_json::Value;

use super::{Browser, Provider, call};
use crate::console::browse;

const CONTENT: &str = "confidential";

/// `t-0` has an open transaction of `shop`, and a record after it.
fn fill(broker: &Gateway, id: &str) -> Producer {
    broker
        .command("topic create t -p 3 --if-not-exists", "")
        .unwrap();
    let mut producer = Producer::new(&broker.address(), id, "t", Dialect::V1);
    producer.send(&format!("{CONTENT}-key={CONTENT}-value"));
    let produce = format!("produce t -p 0 -H {CONTENT}={CONTENT}");
    broker
        .command(&produce, &format!("{{\"note\":\"{CONTENT}\"}}\n"))
        .unwrap();
    producer
}

/// Every method and path of the OpenAPI document, for the data of [`fill`].
fn routes(document: &Value) -> Vec<(String, String)> {
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let is_numbered = path.contains("faults") || path.contains("cluster");
        let path = path
            .replace("{id}", if is_numbered { "7" } else { "shop" })
            .replace("{topic}", "t")
            .replace("{partition}", "0")
            .replace("/download", "/download?ranges=0-0-9")
            .replace(['{', '}'], "");
        let methods = methods.as_object().unwrap().keys();
        routes.extend(methods.map(|it| (it.to_uppercase(), path.clone())));
    }
    routes
}

/// The status, and the body or the start of an event stream.
fn request(admin: &str, method: &str, path: &str, authorization: &str) -> (u16, String) {
    if !path.contains("/events/") {
        let response = call(admin, method, path, authorization);
        return (response.status, response.body);
    }
    let mut stream = TcpStream::connect(admin).unwrap();
    let head = format!("Host: {admin}\r\nAuthorization: {authorization}\r\n\r\n");
    write!(stream, "GET {path} HTTP/1.1\r\n{head}").unwrap();
    let mut text = String::new();
    while !text.contains("event: ready") && !text.contains("\"status\"") {
        let mut chunk = [0; 4096];
        let len = stream.read(&mut chunk).unwrap();
        assert!(len > 0, "{text}");
        text.push_str(&String::from_utf8_lossy(&chunk[..len]));
    }
    (text[9..12].parse().unwrap(), text)
}

fn check_every_route(provider: &Provider, admin: &str) {
    let [nobody, viewer, reader, operator] =
        ["staff", "viewers", "CN=a,DC=b", "operators"].map(|it| provider.bearer(it));
    let routes = routes(&call(admin, "GET", "/openapi.json", &viewer).json());
    let pages = [
        "topics/t/records",
        "topics/t/partitions/0",
        "transactions/shop",
    ];
    let others = pages
        .map(|it| format!("/ui/{it}"))
        .into_iter()
        .chain(["/metrics".to_owned()]);
    let mut with_contents = 0;
    for (method, path) in routes
        .into_iter()
        .chain(others.map(|it| ("GET".to_owned(), it)))
    {
        let send = |authorization: &str| request(admin, &method, &path, authorization);
        assert_eq!(send("None").0, 401, "{path}");
        assert_eq!(send(&nobody).0, 403, "{path}");
        let [viewed, read] = [&viewer, &reader].map(|it| send(it));
        assert!(!viewed.1.contains(CONTENT), "{path}: {}", viewed.1);
        if method != "GET" {
            assert_eq!([viewed.0, read.0], [403; 2], "{path}");
            let (status, body) = send(&operator);
            assert!(![401, 403].contains(&status), "{path}: {body}");
            continue;
        }
        assert!(![401, 403].contains(&read.0), "{path}: {}", read.1);
        let expected = if path.contains("download") {
            403
        } else {
            read.0
        };
        assert_eq!(viewed.0, expected, "{path}");
        with_contents += usize::from(read.1.contains(CONTENT));
        // A search that matches must look like one that does not.
        for filter in ["key", "value", "header"]
            .iter()
            .filter(|_| read.1.contains(CONTENT))
        {
            let separator = if path.contains('?') { '&' } else { '?' };
            let [hit, miss] = ["confid", "absent"].map(|text| {
                let path = format!("{path}{separator}{filter}={text}");
                let (status, body) = request(admin, "GET", &path, &viewer);
                (
                    status,
                    body.matches("<tr").count(),
                    body.matches("offset").count(),
                )
            });
            assert!(
                hit == miss && (hit.0 >= 400 || path.starts_with("/ui")),
                "{path}"
            );
        }
    }
    assert_eq!(with_contents, 7);
}

#[test]
#[ignore = "stage console: needs Node"]
fn every_route_is_limited_by_the_role() {
    let mut provider = Provider::new();
    let broker = provider.broker(&["enable.faults=true"]);
    let admin = &broker.admin_address();
    provider.start(&[admin]);
    let _open = fill(&broker, "shop");
    check_every_route(&provider, admin);
    assert_eq!(provider.get("calls"), "0");

    // A proxy adds the token to a form that another site has sent.
    let operator = provider.bearer("operators");
    let forged = [
        ("Authorization", &*operator),
        ("Sec-Fetch-Site", "cross-site"),
    ];
    let response = http::call(admin, "POST", "/ui/reconcile", Some(""), &forged);
    assert_eq!(response.unwrap().status, 403);
}

#[test]
#[ignore = "stage console: needs Chromium"]
fn each_role_signs_in_with_a_browser_and_an_operator_aborts() {
    let mut provider = Provider::new();
    let broker = provider.broker(&[]);
    let admin = &broker.admin_address();
    provider.start(&[admin]);
    let _open = fill(&broker, "shop");
    let directory = std::env::var("SCREENSHOTS").ok();
    let issuer = format!("http://{}/", provider.address());
    browse(
        "people",
        admin,
        [&*issuer].into_iter().chain(directory.as_deref()),
    );
    assert!(
        broker
            .command("consume t -p 0 -e", "")
            .unwrap()
            .contains("note")
    );
}

#[test]
#[ignore = "stage cluster: needs Node"]
fn another_broker_applies_the_role_and_names_the_person() {
    let mut provider = Provider::new();
    provider.start(&[]);
    let options = provider.options(&[]);
    let cluster = Cluster::start(&provider.dir.path().join("data"), |_| options.clone()).unwrap();
    let admins: Vec<_> = cluster.brokers.iter().map(Gateway::admin_address).collect();
    let operator = provider.bearer("operators");
    for (broker, admin) in cluster.brokers.iter().zip(&admins) {
        let _open = fill(broker, "shop");
        let viewer = provider.bearer("viewers");
        for path in ["topics/t", "topics/t/partitions/0", "transactions/shop"] {
            let path = format!("/api/v1/{path}/records");
            assert!(!call(admin, "GET", &path, &viewer).body.contains(CONTENT));
            assert!(call(admin, "GET", &path, &operator).body.contains(CONTENT));
        }
        for path in ["transactions/shop/abort", "reaper/run"] {
            let response = call(admin, "POST", &format!("/api/v1/{path}"), &operator);
            assert!(response.status < 300, "{}", response.body);
        }
    }
    let audit = call(&admins[0], "GET", "/api/v1/audit", &operator).json();
    let entries = audit["entries"].as_array().unwrap();
    assert_eq!(entries.len(), 3 + 3 * 3, "{audit}");
    assert!(entries.iter().all(|it| it["principal"] == "ann"), "{audit}");
}

#[test]
#[ignore = "stage console: needs Node"]
fn people_sign_in_to_the_consoles_of_other_clusters_and_of_files() {
    let mut provider = Provider::new();
    let files = provider.dir.path().join("files");
    std::fs::create_dir(&files).unwrap();
    fixture::unpack("kafka-logs/kafka-4.4.tar.gz", &files).unwrap();
    let flags = format!("--override {}", provider.settings().join(" --override "));
    let binary = binary().unwrap();
    let opened = Console::open(&binary, &format!("{} {flags}", files.display())).unwrap();
    let polled = Console::start(&binary, &format!("-b {} {flags}", opened.kafka)).unwrap();
    assert!(polled.get("/readyz").body.contains("identity provider"));
    provider.start(&[&opened.address, &polled.address]);
    for admin in [&opened.address, &polled.address] {
        for (user, sees) in [("vera", false), ("rita", true)] {
            let mut browser = Browser::signed_in(&provider, admin, user);
            let page = browser.get(admin, "/ui/topics/payments/partitions/0");
            assert_eq!((page.status, page.body.contains("unfinished")), (200, sees));
            assert!(page.body.contains("held back"));
        }
    }
}
