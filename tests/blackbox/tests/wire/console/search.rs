//! Searches across the partitions of a topic.

use std::ops::Range;

use blackbox::migration::spec;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::ops;
use blackbox::raw::route::{self, Role};
use serde_json::{Value, json};

use super::pages::attributes;
use super::{Console, pluck};

/// 2023-11-14T22:13:20Z.
pub(super) const EPOCH_MS: i64 = 1_700_000_000_000;

/// The sorted values of a response, without their padding.
pub(super) fn values(response: &Value) -> Vec<String> {
    let records = response["records"].as_array().unwrap().iter();
    let texts = records.filter_map(|it| it["contents"]["value"]["text"].as_str());
    let mut values: Vec<_> = texts
        .map(|it| it.trim_end_matches('.').to_owned())
        .collect();
    values.sort();
    values
}

fn numbered(numbers: Range<i32>) -> Vec<String> {
    numbers.map(|n| format!("v{n:02}")).collect()
}

/// Writes batch `n` to partition `n % 3` at second `n`, and returns its size. It has three records,
/// which are longer than a response shows.
async fn append(site: &Console, n: i32) -> usize {
    let records = [0, 1, 2].map(|it| format!("k{0:02}=v{0:02}{1:.<2000}end{0:02}", n * 3 + it, ""));
    let batch = BatchSpec {
        timestamp_ms: EPOCH_MS + i64::from(n) * 1000,
        ..spec(&records.join(" "))
    };
    let (batch, mut leader) = (
        batch.build(),
        site.connect(Role::Partition("s", n % 3)).await,
    );
    let response = ops::produce(&mut leader, "s", n % 3, batch.clone()).await;
    assert_eq!(response.unwrap().error_code, 0);
    // The store adds a header, as in DescribeLogDirs.
    batch.len() + 64
}

/// Creates the topic `s` with the values `v00` to `v35`, and returns its size.
pub(super) async fn fill(site: &mut Console) -> usize {
    let configs = [("retention.ms", "9000000000000")];
    ops::create_topic(&mut site.client, "s", 3, &configs)
        .await
        .unwrap();
    let mut size = 0;
    for n in 0..12 {
        size += append(site, n).await;
    }
    site.await_poll();
    size
}

fn find(site: &Console, query: &str) -> Value {
    site.json(&format!("topics/s/records?{query}"))
}

fn resume(site: &Console, query: &str, page: &Value) -> Value {
    let cursor = blackbox::http::encoded(page["cursor"].as_str().unwrap());
    find(site, &format!("{query}&cursor={cursor}"))
}

pub(super) fn cursor_returns_each_record_once(site: &Console) {
    for (query, limit, expected) in [
        ("limit=5", 5, 0..36),
        ("limit=1&key=k1", 1, 10..20),
        ("max_bytes=10000", 9, 0..36),
        ("max_bytes=1024&value=end35", 1, 35..36),
        (&format!("limit=2&from_ms={}", EPOCH_MS + 7_000), 2, 21..36),
    ] {
        let mut pages = vec![find(site, query)];
        while let Some(last) = pages.last().filter(|it| it["complete"] == false) {
            assert!(pages.len() < 40, "{query} does not end");
            pages.push(resume(site, query, last));
        }
        assert!(
            pages.len() > 1 && pages.iter().all(|it| values(it).len() <= limit),
            "{query}"
        );
        let mut all: Vec<_> = pages.iter().flat_map(values).collect();
        all.sort();
        assert_eq!(all, numbered(expected), "{query}");
    }
    let stopped = find(site, "value=absent&max_bytes=10000");
    assert_eq!(stopped["maxBytes"], 10_000);
    // Each partition may exceed its share by a batch.
    assert!(
        (1..30_000).contains(&stopped["scannedBytes"].as_i64().unwrap()),
        "{stopped}"
    );
    assert_eq!(find(site, "value=absent")["maxBytes"], 16 << 20);
}

pub(super) fn filters_select_records(site: &Console) {
    for (query, expected) in [
        ("key=k2", 20..30),
        ("value=end07", 7..8),
        ("key=k2&value=end07", 0..0),
        ("key=k0&partition=1", 3..6),
        ("newest=true&limit=9", 27..36),
        (&format!("from_ms={}", EPOCH_MS + 9_001), 30..36),
        (&format!("from_ms={}", EPOCH_MS + 99_000), 0..0),
    ] {
        assert_eq!(values(&find(site, query)), numbered(expected), "{query}");
    }
    let page = site
        .get("/ui/topics/s/records?from=2023-11-14T22:13:30")
        .body;
    assert!(page.contains("v30.") && !page.contains("v29."), "{page}");
    for (path, status) in [
        ("s/records?cursor=x", 400),
        ("s/records?limit=0", 400),
        ("s/records?max_bytes=999999999", 400),
        ("s/records?from_ms=-1", 400),
        ("s/records?partition=3", 404),
        ("typo/records", 404),
    ] {
        assert_eq!(
            site.get(&format!("/api/v1/topics/{path}")).status,
            status,
            "{path}"
        );
    }
}

pub(super) async fn cursor_follows_the_end(site: &Console) {
    let query = "newest=true&limit=4";
    let mut page = find(site, query);
    for n in 12..14 {
        append(site, n).await;
        site.await_poll();
        page = resume(site, query, &page);
        assert_eq!(values(&page), numbered(n * 3..n * 3 + 3));
    }
    assert_eq!(resume(site, query, &page)["records"], json!([]));
}

pub(super) async fn names_the_partitions_of_a_dead_broker(site: &mut Console) {
    let mut lost = Vec::new();
    for partition in 0..3 {
        let leader = route::find(&site.gateway.address(), Role::Partition("s", partition)).await;
        lost.extend((leader.unwrap().1 == site.peers[0].address()).then_some(partition));
    }
    site.peers[0].process().kill().unwrap();
    site.await_poll();
    let found = find(site, "key=k");
    assert_eq!(pluck(&found["missing"], "partition"), json!(lost));
    assert!(found["complete"] == false && !values(&found).is_empty());
    assert!(!site.get("/ui/stuck").body.contains("No stuck consumers."));
}

#[tokio::test]
async fn headers_match_by_name_or_value() {
    let site = Console::start(&[]).await;
    for (header, value) in [("trace=abc", "1"), ("span=trace", "2"), ("abc", "3")] {
        site.gateway
            .command(&format!("produce t -H {header}"), value)
            .unwrap();
    }
    for (text, expected) in [
        ("trace", "12"),
        ("bc", "13"),
        ("trace%3Db", "1"),
        ("span%3Db", ""),
    ] {
        let found = site.json(&format!("topics/t/records?header={text}"));
        assert_eq!(values(&found).concat(), expected, "{text}");
    }
}

#[tokio::test]
async fn the_page_stops_at_the_byte_limit_and_continues() {
    let site = Console::start(&[]).await;
    let input = ("x".repeat(900_000) + "\n").repeat(21) + "needle-found";
    site.gateway.command("produce t -p 0", &input).unwrap();
    let page = site
        .get("/ui/topics/t/records?start=oldest&value=needle")
        .body;
    assert!(
        page.contains("MiB") && !page.contains("needle-found"),
        "{page}"
    );
    let link = attributes(page.split_once(">Continue").unwrap().0, "href").last();
    let next = site.get(&link.unwrap()).body;
    assert!(
        next.contains("needle-found") && !next.contains("xxx"),
        "{next}"
    );
}

#[tokio::test]
async fn hidden_contents_cannot_be_searched() {
    let hide = "admin.record.contents.enable=false";
    let mut site = Console::start(&[hide]).await;
    site.open_txn("x", "hunter1=hunter2").await;
    let check = |site: &Console| {
        for path in ["topics/t/records", "transactions/x/records"] {
            assert_eq!(
                pluck(&site.json(path)["records"], "contents"),
                json!([null])
            );
        }
        for field in ["key", "value", "header"] {
            assert_eq!(
                site.get(&format!("/api/v1/topics/t/records?{field}=h"))
                    .status,
                403
            );
        }
        for path in ["/ui/topics/t/records", "/ui/transactions/x"] {
            let page = site.get(path);
            assert!(
                page.status == 200 && !page.body.contains("hunter"),
                "{page:?}"
            );
        }
    };
    check(&site);
    site.inspect(&site.gateway.address(), &format!("--override {hide}"));
    site.await_poll();
    check(&site);
}

#[tokio::test]
async fn records_stay_text_and_formatting_changes_only_whitespace() {
    let mut site = Console::start(&[]).await;
    let json = r#"{"z":123456789012345678901234567890,"a":1.10,"z":"<evil>\",{"}"#;
    site.open_txn("<evil>", &format!("<evil>={json} k={{\"<evil>\":"))
        .await;
    site.gateway
        .command("produce t -H <evil>=<evil>", "<evil>")
        .unwrap();
    let formatted = r#"{
  "z": 123456789012345678901234567890,
  "a": 1.10,
  "z": "&lt;evil&gt;\",{"
}"#;
    for path in [
        "topics/t/records?value=%3Cevil%3E",
        "transactions/%3Cevil%3E",
    ] {
        let page = site
            .get(&format!("/ui/{path}"))
            .body
            .replace("<br>", "\n")
            .replace("&quot;", "\"");
        assert!(
            !page.contains("<evil") && page.contains(formatted),
            "{page}"
        );
        assert!(page.contains(r#"{"&lt;evil&gt;":"#), "{page}");
    }
}
