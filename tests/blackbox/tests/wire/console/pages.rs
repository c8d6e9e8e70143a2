//! Pages as text: hostile names, unknown ids and the abort form.

use std::collections::BTreeSet;

use blackbox::http::encoded;
use blackbox::migration::{Log, spec};
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::ops;

use super::Console;

pub(super) fn attributes<'a>(html: &'a str, name: &str) -> impl Iterator<Item = String> + use<'a> {
    let rests: Vec<_> = html.split(&format!(" {name}=\"")).skip(1).collect();
    let values = rests
        .into_iter()
        .map(|rest| rest.split('"').next().unwrap());
    values.map(|value| value.replace("&amp;", "&"))
}

/// The target of the form that posts to `/ui/NAME`.
pub(super) fn action(html: &str, name: &str) -> String {
    let found = attributes(html, "action").find(|it| it.starts_with(&format!("/ui/{name}?")));
    found.unwrap_or_else(|| panic!("{html}"))
}

#[tokio::test]
async fn hostile_names_are_escaped_on_every_linked_page() {
    let mut site = Console::start(&[]).await;
    let names = [
        "<evil>\"'><evil onload=x>",
        "a/b?c=d&e#f%2F+ ",
        "..",
        "//evil.example/",
        "\u{202e}\0\r\n\t\u{1f980}",
    ];
    for name in names {
        site.commit(name, 0).await;
        let session = site.open_txn(name, "a=b").await;
        site.stage(name, session, name).await;
        let record = Record {
            key: Some(name.as_bytes().into()),
            value: Some(name.as_bytes().into()),
        };
        let batch = BatchSpec {
            records: vec![record],
            ..spec("a=b")
        };
        ops::produce(&mut site.client, "t", 0, batch.build())
            .await
            .unwrap();
        let page = site
            .get(&format!("/ui/transactions/-?id={}", encoded(name)))
            .body;
        let dry_run = site.submit(&action(&page, "abort"), "");
        assert_eq!(dry_run.status, 200, "{name}");
        assert!(!dry_run.body.contains("<evil"));
    }
    let (mut seen, mut left) = (BTreeSet::new(), vec!["/ui/stuck?min_age_ms=0".to_owned()]);
    while let Some(path) = left.pop() {
        let page = site.get(&path);
        assert_eq!(page.status, 200, "{path}");
        let policy = page.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));
        let is_hidden = |c: char| c.is_control() || c == '\u{202e}';
        assert!(
            !page.body.contains("<evil") && !page.body.contains(is_hidden),
            "{path}"
        );
        for link in attributes(&page.body, "href") {
            assert!(
                link.starts_with(['/', '#']) && !link.starts_with("//"),
                "{link}"
            );
            let link = link.split('#').next().unwrap().to_owned();
            assert!(
                !link.ends_with("/.."),
                "browsers would drop the end of {link}"
            );
            let is_page = link == "/" || link.starts_with("/ui/") && !link.contains("/console.");
            if is_page && link != "/ui/icon.svg" && seen.insert(link.clone()) {
                left.push(link);
            }
        }
    }
    for kind in ["transactions", "groups"] {
        let paths = seen
            .iter()
            .filter(|it| it.starts_with(&format!("/ui/{kind}/")));
        assert_eq!(
            paths.filter(|it| !it.contains("txn_seq")).count(),
            names.len()
        );
    }
    let records = site.get("/ui/topics/t/partitions/0").body;
    assert!(records.contains("&lt;evil&gt;&quot;") && records.contains("e2 80 ae 00 0d"));
    assert!(
        records.contains(r"\u{202e}\u{0}\u{d}"),
        "the transactional ID"
    );
}

#[tokio::test]
async fn unknown_resources_and_bad_queries_get_helpful_pages() {
    let site = Console::start(&[]).await;
    for (path, status, text) in [
        (
            "/ui/transactions/nobody",
            404,
            "/ui/transactions?id_contains=nobody",
        ),
        (
            "/ui/groups/nobody",
            404,
            "Group &quot;nobody&quot; does not exist",
        ),
        ("/ui/topics/none", 404, "The topic does not exist"),
        (
            "/ui/topics/t/partitions/2",
            404,
            "The partition does not exist",
        ),
        ("/ui/nothing/here", 404, "no such page"),
        ("/ui/transactions?state=Open", 400, "must be one of"),
        (
            "/ui/topics/t/partitions/0?offset=x",
            200,
            "must be a non-negative integer",
        ),
        ("/?state=Ongoing&topic=", 200, "No transactional id matches"),
    ] {
        let page = site.get(path);
        assert!(
            page.status == status && page.body.contains(text),
            "{path}: {page:?}"
        );
    }
}

#[tokio::test]
async fn the_abort_form_affects_only_the_transaction_that_was_shown() {
    let mut site = Console::start(&["enable.faults=true"]).await;
    let session = site.open_txn("x", "a=b").await;
    let shown = action(&site.get("/ui/transactions/x").body, "abort");
    assert!(
        site.submit(&shown, "reason=+")
            .body
            .contains("Enter a reason.")
    );
    let next = site.end("x", session, true).await;
    site.write("x", next, 0, "a=c").await;
    assert_eq!(site.submit(&shown, "reason=stale").status, 412);
    assert_eq!(site.json("transactions/x")["state"], "Ongoing");

    blackbox::migration::expect(0, &format!("fault add hold-markers --admin {}", site.admin));
    let current = action(&site.get("/ui/stuck?min_age_ms=0").body, "abort");
    assert_eq!(site.submit(&current, "reason=why").status, 303);
    let page = site.get("/ui/stuck?min_age_ms=0").body;
    for text in [
        "Fault injection is active.",
        "Release fault 1",
        "Retry the markers",
    ] {
        assert!(page.contains(text), "{text}");
    }
    assert_eq!(site.submit("/ui/reconcile", "").status, 303);
    let audit = site.json("audit")["entries"].take();
    assert_eq!(audit[1]["reason"], "why");
    assert!(audit[1]["who"].as_str().unwrap().starts_with("127.0.0.1:"));
}

#[tokio::test]
async fn older_records_are_found_across_gaps_and_long_ids_are_truncated() {
    let mut site = Console::start(&[]).await;
    let dense: Vec<_> = (0..30).map(|n| format!("k=old-{n}.")).collect();
    let log = Log::default().records(&dense.join(" ")).gap(100_000);
    let log = log.records("k=middle").gap(5_000).records("k=new");
    log.create(&site.gateway.address(), "sparse", "").await;
    let newest = site.get("/ui/topics/sparse/partitions/0").body;
    for value in ["old-29.", "middle", ">new<"] {
        assert!(newest.contains(value), "{value} is not in {newest}");
    }
    let older = attributes(&newest, "href").find(|it| it.contains("before="));
    let older = site.get(older.unwrap().trim_end_matches("#records")).body;
    let is_shown = |n: &i32| (newest.clone() + &older).contains(&format!("old-{n}."));
    assert!((2..30).all(|n| is_shown(&n)), "{older}");

    site.open_txn(&"L".repeat(5_000), "a=b").await;
    let cut = format!(">{}…<", "L".repeat(120));
    assert!(site.get("/ui/transactions").body.contains(&cut));
}
