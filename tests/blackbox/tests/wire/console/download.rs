//! Records that are held back, and downloads of whole ones.

use blackbox::migration::expect;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::ops;
use blackbox::raw::route::Role;
use serde_json::Value;

use super::Console;
use super::pages::attributes;

fn lines(text: &str) -> Vec<Value> {
    let fields = [
        "topic",
        "partition",
        "offset",
        "ts",
        "transaction",
        "marker",
    ];
    let contents = ["key", "keyHex", "payload", "payloadHex"];
    let line = |it| {
        let line: Value = serde_json::from_str(it).unwrap();
        let headers = line["headers"].as_array().cloned().unwrap_or_default();
        let values = fields.iter().chain(&contents).map(|it| line[it].clone());
        values.chain(headers).collect()
    };
    text.lines().map(line).collect()
}

async fn append(site: &Console, partition: i32, records: Vec<Record>) {
    let batch = BatchSpec {
        records,
        ..BatchSpec::default()
    };
    let leader = &mut site.connect(Role::Partition("t", partition)).await;
    let response = ops::produce(leader, "t", partition, batch.build()).await;
    assert_eq!(response.unwrap().error_code, 0);
}

fn download(site: &Console, page: &str) -> Vec<Value> {
    let page = site.get(page).body;
    let link = attributes(&page, "href").find(|it| it.contains("download"));
    let response = site.get(&link.unwrap());
    assert_eq!(response.status, 200, "{}", response.body);
    lines(&response.body)
}

#[tokio::test]
async fn a_download_equals_what_a_consumer_prints() {
    let mut site = Console::start_cluster(&[]).await;
    let address = site.gateway.address();
    let aborted = site.open_txn("first", "k=aborted").await;
    site.end("first", aborted, false).await;
    let tombstone = Record {
        key: Some(vec![0xff, 0].into()),
        value: None,
    };
    for partition in [0, 1] {
        for byte in [b'a', 0, 0xfe] {
            append(&site, partition, vec![Record::value(vec![byte; 900_000])]).await;
        }
        append(&site, partition, vec![tombstone.clone()]).await;
    }
    let headers: Vec<_> = (0..20).map(|it| format!("-H h{it}={it:0>200}")).collect();
    let produce = format!("produce t -p 0 {}", headers.join(" "));
    site.gateway.command(&produce, "wanted").unwrap();
    let consume = |n| {
        lines(&expect(
            0,
            &format!("consume t -p {n} -e -J --txn -b {address}"),
        ))
    };
    let expected = [consume(0), consume(1)];
    let brokers = site.peers.iter().chain([&site.gateway]);
    let mut admins: Vec<_> = brokers
        .map(blackbox::gatewayproc::Gateway::admin_address)
        .collect();
    site.inspect(&address, "");
    site.await_poll();
    admins.push(site.admin.clone());
    for admin in admins {
        site.admin = admin;
        for (partition, expected) in expected.iter().enumerate() {
            let page = format!("/ui/topics/t/partitions/{partition}");
            assert!(download(&site, &page) == *expected, "{page}");
        }
        let found = download(&site, "/ui/topics/t/records?value=wanted");
        assert_eq!(found, expected[0][6..]);
        let fewer = site.get("/api/v1/topics/t/records/download?ranges=0-0-1&expect=3");
        assert_eq!(fewer.status, 409);
        let both = site.get("/api/v1/topics/t/records/download?ranges=0-0-9.1-0-9.1-0-9");
        assert_eq!(both.status, 400, "{}", both.body);
        assert!(both.body.contains("16 MiB"));
    }
    assert_eq!(site.json("audit")["entries"][0]["outcome"], "1 record");
    expect(
        0,
        &format!("topic delete-records t --partition 1 --before 1 -b {address}"),
    );
    site.await_response("/api/v1/topics/t/records/download?ranges=1-0-3", |it| {
        it.status == 409
    });
}

#[tokio::test]
async fn the_newest_records_are_listed_although_the_last_offsets_exceed_the_byte_limit() {
    let site = Console::start(&[]).await;
    let older = BatchSpec {
        records: vec![Record::value("old")],
        timestamp_ms: 1_600_000_000_000,
        ..BatchSpec::default()
    };
    let leader = &mut site.connect(Role::Partition("t", 1)).await;
    assert_eq!(
        ops::produce(leader, "t", 1, older.build())
            .await
            .unwrap()
            .error_code,
        0
    );
    for _ in 0..30 {
        append(&site, 0, vec![Record::value(vec![b'a'; 10_000])]).await;
    }
    let found = site.json("topics/t/records?newest=true&max_bytes=100000");
    let records = found["records"].as_array().unwrap();
    assert!(
        records.iter().all(|it| it["partition"] == 0),
        "there is a gap"
    );
    assert_eq!(records.last().unwrap()["offset"], 29);
    assert!((3..=6).contains(&records.len()) && found["complete"] == true);
}

#[tokio::test]
async fn a_committed_record_is_held_back_until_the_open_transaction_ends() {
    let mut site = Console::start(&[]).await;
    site.gateway.command("produce t -p 0", "before").unwrap();
    let open = site.open_txn("open", "k=open").await;
    site.gateway.command("produce t -p 0", "after").unwrap();
    let held = |site: &Console| {
        let records = site.json("topics/t/records")["records"].take();
        let records = records.as_array().unwrap().iter();
        let held = records.filter(|it| it["heldBack"] == true && it["status"] == "committed");
        held.map(|it| it["offset"].as_i64().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(held(&site), [2]);
    assert_eq!(
        site.get("/ui/topics/t/records")
            .body
            .matches(">held back<")
            .count(),
        1
    );
    site.end("open", open, true).await;
    site.await_response("/ui/topics/t/records", |it| !it.body.contains("held back"));
}
