//! The effect of byte rates on Produce and Fetch.

use std::time::Duration;

use blackbox::raw::{RawClient, encode_request, encode_request_as, fetch};
use blackbox::secured::Secured;
use blackbox::wallclock::wait_briefly;
use kafka_protocol::messages::{ApiVersionsRequest, FetchResponse, ProduceRequest};

use super::{alter, record, set, write};
use crate::kit::{Target, differs, end_offset, on_kafka, skipped_on_kafka};

async fn is_muted(client: &mut RawClient) -> bool {
    client
        .send(&ApiVersionsRequest::default(), 0)
        .await
        .unwrap();
    client.is_silent_for(Duration::from_millis(200)).await
}

/// Like [`write`], with the client ID `other`.
async fn write_as_other(client: &mut RawClient, bytes: usize) -> i32 {
    let frame = encode_request_as("other", &record(bytes), 9, 0).unwrap();
    client.send_bytes(&frame).await.unwrap();
    let (_, response) = client.receive::<ProduceRequest>(9).await.unwrap();
    response.throttle_time_ms
}

fn offsets(response: &FetchResponse) -> Vec<i64> {
    let partitions = response.responses.iter().flat_map(|it| &it.partitions);
    let records = partitions.flat_map(|it| &it.records);
    // Kafka may append a part of the next batch. All batches here have one size.
    let whole = records.filter(|it| !it.is_empty()).map(|it| {
        let size = u32::from_be_bytes(it[8..12].try_into().unwrap()) as usize + 12;
        it.slice(..it.len() / size * size)
    });
    whole
        .flat_map(|it| fetch::batches(&it).unwrap())
        .map(|it| it.base)
        .collect()
}

#[tokio::test]
async fn most_specific_entity_decides_the_rate_and_who_shares_it() {
    let users: Vec<_> = (0..9).map(|n| format!("u{n}")).collect();
    let secured = Secured::new(&["SASL_PLAINTEXT"], &users);
    let secured = secured.with("allow.everyone.if.no.acl.found", "true");
    let target = Target::start(&secured.pairs());
    let admin = &mut target.with_topic("t", 1).await;
    // In order of precedence, with whether another client ID and another user share the rate.
    let levels = [
        ("user=@,client-id=fencepost-tests", false, false),
        ("user=@,client-id", false, false),
        ("user=@", true, false),
        ("user,client-id=fencepost-tests", false, false),
        ("user,client-id", false, false),
        ("user", true, false),
        ("client-id=fencepost-tests", false, true),
        ("client-id", false, true),
    ];
    for (index, (entity, other_client, other_user)) in levels.into_iter().enumerate() {
        let user = &users[index];
        let key = |entity: &str| format!("{} producer_byte_rate", entity.replace('@', user));
        for (weaker, ..) in &levels[index + 1..] {
            set(admin, &format!("{}=1000000000", key(weaker))).await;
        }
        set(admin, &format!("{}=1000", key(entity))).await;
        let client = &mut secured.connect(user).await;
        wait_briefly(entity, async || write(client, 500_000).await > 0).await;
        let throttled = [
            write(&mut secured.connect(user).await, 1).await > 0,
            write_as_other(&mut secured.connect(user).await, 1).await > 0,
            write(&mut secured.connect("u8").await, 1).await > 0,
        ];
        assert_eq!(throttled, [true, other_client, other_user], "{entity}");
        assert_eq!(alter(admin, &[&key(entity)]).await, [0]);
    }
}

#[tokio::test]
async fn produce_over_the_quota_is_stored_and_mutes_its_connection() {
    let target = Target::start(&[]);
    let admin = &mut target.with_topic("t", 1).await;
    set(admin, "user=ANONYMOUS producer_byte_rate=100").await;
    let (client, mut delay) = (&mut target.connect().await, 0);
    wait_briefly("throttling", async || {
        delay = write(client, 100_000).await;
        delay > 0
    })
    .await;
    // 1,000 seconds of the quota and the batch's overhead, less a burst of ten seconds.
    assert!((989_000..993_000).contains(&delay), "{delay}");
    assert!(is_muted(client).await);

    let (client, end) = (&mut target.connect().await, end_offset(admin, "t").await);
    client.send(&record(100_000).with_acks(0), 9).await.unwrap();
    wait_briefly("acks=0", async || end_offset(admin, "t").await == end + 1).await;
    assert!(is_muted(client).await);
    let read = admin
        .call(&fetch::request("t", &[(0, 0)], 0, 1), 12)
        .await
        .unwrap();
    assert_eq!((read.throttle_time_ms, offsets(&read)), (0, vec![0]));

    assert_eq!(
        alter(admin, &["user=ANONYMOUS producer_byte_rate"]).await,
        [0]
    );
    wait_briefly("removal", async || {
        write(&mut target.connect().await, 1).await == 0
    })
    .await;
    if !on_kafka() {
        let series = "fencepost_throttled_requests_total{quota=\"producer_byte_rate\"} 2\n";
        assert!(target.admin("/metrics").body.contains(series));
        assert!(target.gateway(|it, _| it.stop().unwrap()).success());
    }
}

#[tokio::test]
async fn fetch_over_the_quota_mutes_and_a_new_connection_gets_no_records() {
    let target = Target::start(&[]);
    let admin = &mut target.with_topic("t", 1).await;
    set(admin, "client-id consumer_byte_rate=1").await;
    assert_eq!(
        [write(admin, 9_000).await, write(admin, 9_000).await],
        [0, 0]
    );
    let request = fetch::request("t", &[(0, 0)], 0, 1 << 20).with_session_epoch(0);
    for expected in [differs("throttled-fetch", vec![], vec![0]), vec![]] {
        let client = &mut target.connect().await;
        let response = client.call(&request, 12).await.unwrap();
        assert!(response.throttle_time_ms > 8_000_000, "{response:?}");
        assert_eq!(response.session_id == 0, expected.is_empty());
        assert_eq!((response.error_code, offsets(&response)), (0, expected));
        assert!(is_muted(client).await);
    }
}

#[tokio::test]
async fn throttled_fetch_session_delivers_every_record_once() {
    let target = Target::start(&[]);
    let client = &mut target.with_topic("t", 1).await;
    set(client, "client-id consumer_byte_rate=100000").await;
    // The first record uses nearly all of the burst.
    for bytes in [990_000, 50_000, 50_000, 50_000] {
        write(client, bytes).await;
    }
    let (mut session, mut epoch, mut read, mut delay) = (0, 0, Vec::new(), 0);
    // A slow machine may stay within the quota, so each pass reads the topic again.
    while delay == 0 || read.len() % 4 != 0 {
        assert!(epoch < 200, "{read:?}");
        let next = read.last().map_or(0, |it| (it + 1) % 4);
        let request = fetch::request("t", &[(0, next)], 0, 1).with_session_id(session);
        let response = client
            .call(&request.with_session_epoch(epoch), 12)
            .await
            .unwrap();
        assert_eq!(response.error_code, 0);
        (session, epoch) = (response.session_id, epoch + 1);
        delay += response.throttle_time_ms;
        read.extend(offsets(&response));
    }
    assert!(read.chunks(4).all(|it| it == [0, 1, 2, 3]), "{read:?}");
}

#[tokio::test]
async fn muted_connections_hold_no_request_memory() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("queued.max.request.bytes", "1048576")]);
    let admin = &mut target.with_topic("t", 1).await;
    set(admin, "client-id=fencepost-tests producer_byte_rate=1").await;
    let frame = encode_request(&record(20_000), 9, 0).unwrap();
    let mut muted = Vec::new();
    for _ in 0..80 {
        let mut client = target.connect().await;
        // After a large request, the broker reads ahead into budgeted memory.
        assert_eq!(write_as_other(&mut client, 50_000).await, 0);
        client.send_bytes(&frame.repeat(4)).await.unwrap();
        let (_, first) = client.receive::<ProduceRequest>(9).await.unwrap();
        assert!(first.throttle_time_ms > 0);
        muted.push(client);
    }
    assert_eq!(write_as_other(admin, 900_000).await, 0);
    // No connection was closed to free memory, and none had its last request served.
    for client in &mut muted {
        while !client.is_silent_for(Duration::from_millis(1)).await {
            client.receive::<ProduceRequest>(9).await.unwrap();
        }
    }
    assert!(end_offset(admin, "t").await <= 80 * 4 + 1);
}

#[tokio::test]
async fn usage_leaves_the_window_although_the_quota_has_not_covered_it() {
    let target = Target::start(&[("quota.window.num", "2")]);
    let admin = &mut target.with_topic("t", 1).await;
    for bytes in [900_000, 1] {
        write(admin, bytes).await;
    }
    set(admin, "client-id producer_byte_rate=10000").await;
    set(admin, "client-id consumer_byte_rate=10000").await;
    let read = async |offset| {
        let request = fetch::request("t", &[(0, offset)], 0, 1);
        target.connect().await.call(&request, 12).await.unwrap()
    };
    // 90 seconds of the quota, less the burst.
    let delays = [
        write(&mut target.connect().await, 900_000).await,
        read(0).await.throttle_time_ms,
    ];
    wait_briefly("the end of the window", async || {
        let is_free = write(&mut target.connect().await, 1).await == 0;
        is_free && offsets(&read(1).await) == [1]
    })
    .await;
    assert!(
        delays.iter().all(|it| (88_000..90_000).contains(it)),
        "{delays:?}"
    );
}
