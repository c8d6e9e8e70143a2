//! The requests of a throttled producer must not wait in the broker's socket until they time out.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use blackbox::process::Process;
use blackbox::raw::{RawClient, encode_request, fetch, ops};
use blackbox::secured::{Secured, certificates};
use blackbox::wallclock::wait_briefly;
use tokio::net::TcpStream;

use super::{record, set, write};
use crate::kit::{Target, end_offset, plain, produce, skipped_on_kafka};

/// Linux doubles the 100 KiB of a limited buffer, and may exceed that by a packet.
const QUEUED_MAX: u64 = 280_000;

struct Producer {
    client: RawClient,
    /// The broker's port and the client's, as in `/proc/net/tcp`.
    ports: [String; 2],
}

impl Producer {
    async fn connect(target: &Target) -> Self {
        let stream = TcpStream::connect(target.address()).await.unwrap();
        let ends = [stream.peer_addr(), stream.local_addr()];
        let ports = ends.map(|it| format!(":{:04X}", it.unwrap().port()));
        let mut client = RawClient::from_stream(stream).unwrap();
        ops::api_versions(&mut client).await.unwrap();
        Self { client, ports }
    }

    /// Sends enough for the kernel to grow the buffer.
    async fn warm_up(&mut self) {
        for _ in 0..8 {
            write(&mut self.client, 1_000_000).await;
        }
    }

    /// Stops the broker from reading until the topic `idle` gets a record.
    async fn block(&mut self) {
        ops::create_topic(&mut self.client, "idle", 1, &[])
            .await
            .unwrap();
        let request = fetch::request("idle", &[(0, 0)], 0, 1);
        let request = request.with_max_wait_ms(60_000).with_min_bytes(1);
        self.client.send(&request, 12).await.unwrap();
    }

    /// Sends requests until the socket takes no more, and returns [`Self::queued`].
    async fn flood(&mut self) -> u64 {
        let frame = encode_request(&record(50_000), 9, 0).unwrap();
        let quiet = Duration::from_millis(300);
        while let Ok(sent) = tokio::time::timeout(quiet, self.client.send_bytes(&frame)).await {
            sent.unwrap();
        }
        self.queued()
    }

    /// The unread bytes in the broker's socket.
    fn queued(&self) -> u64 {
        // A read can skip a row while other sockets close.
        let found = (0..10).find_map(|_| {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            table.lines().find_map(|line| {
                let row: Vec<_> = line.split_whitespace().collect();
                let is_ours = row[1].ends_with(&self.ports[0]) && row[2].ends_with(&self.ports[1]);
                is_ours.then(|| u64::from_str_radix(&row[4][9..], 16).unwrap())
            })
        });
        found.unwrap()
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn muted_producer_queues_little_under_a_low_or_exhausted_quota() {
    if skipped_on_kafka() {
        return;
    }
    let settings = [
        ("quota.window.num", "1"),
        ("quota.window.size.seconds", "60"),
    ];
    let target = Target::start(&settings);
    let admin = &mut target.with_topic("t", 1).await;
    for rate in [1_100_000, 100] {
        set(admin, "client-id producer_byte_rate=100000000000").await;
        let mut producer = Producer::connect(&target).await;
        producer.warm_up().await;
        set(admin, &format!("client-id producer_byte_rate={rate}")).await;
        // Other connections use the quota up.
        while write(&mut target.connect().await, 1_000_000).await < 5_000 {}
        write(&mut producer.client, 1).await;
        let queued = producer.flood().await;
        assert!(queued < QUEUED_MAX, "{queued} bytes at {rate}");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn requests_that_were_queued_before_a_quota_are_not_delayed() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let admin = &mut target.with_topic("t", 1).await;
    let mut producer = Producer::connect(&target).await;
    producer.warm_up().await;
    producer.block().await;
    let queued = producer.flood().await;
    assert!(queued > QUEUED_MAX, "without a quota, the buffer grows");
    set(admin, "client-id producer_byte_rate=6000").await;
    assert_eq!(produce(admin, "idle", plain(1)).await.0, 0);
    wait_briefly("the backlog", async || producer.queued() < QUEUED_MAX).await;
    wait_briefly("throttling of later requests", async || {
        target.gateway(|it, _| it.counter("fencepost_throttled_requests_total").unwrap()) > 0
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn configured_receive_buffer_applies_with_and_without_a_quota() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("socket.receive.buffer.bytes", "40000")]);
    let admin = &mut target.with_topic("t", 1).await;
    let mut free = Producer::connect(&target).await;
    free.warm_up().await;
    free.block().await;
    set(admin, "client-id producer_byte_rate=1").await;
    for mut producer in [free, Producer::connect(&target).await] {
        let queued = producer.flood().await;
        assert!(queued < 100_000, "{queued}");
    }
}

/// Sends records of 10 kB with librdkafka's defaults: `before`, and then 1,400 under a quota.
async fn assert_stored_once(target: &Target, arguments: &[&str], before: usize) {
    let admin = &mut target.with_topic("t", 1).await;
    let quota = "client-id producer_byte_rate=100000";
    if before == 0 {
        set(admin, quota).await;
    }
    let mut kcat = Command::new("kcat");
    kcat.args(["-P", "-E", "-q", "-t", "t"]).args(arguments);
    let mut kcat = Process::new(kcat.stdin(Stdio::piped()).spawn().unwrap());
    let mut input = kcat.child().stdin.take().unwrap();
    let line = "x".repeat(10_000) + "\n";
    input.write_all(line.repeat(before).as_bytes()).unwrap();
    let before = i64::try_from(before).unwrap();
    // kcat may hold back the last line that it has read.
    wait_briefly("the first records", async || {
        end_offset(admin, "t").await >= before - 1
    })
    .await;
    set(admin, quota).await;
    input.write_all(line.repeat(1_400).as_bytes()).unwrap();
    drop(input);
    let status = kcat.child().wait().unwrap();
    assert_eq!(end_offset(admin, "t").await, before + 1_400);
    assert!(status.success());
}

#[tokio::test]
#[ignore = "stage clients: needs kcat, and waits two minutes for its quota"]
async fn throttled_librdkafka_stores_each_record_once() {
    let target = Target::start(&[]);
    assert_stored_once(&target, &["-b", target.address()], 0).await;
}

#[tokio::test]
#[ignore = "stage clients: needs kcat, and waits two minutes for its quota"]
async fn librdkafka_on_tls_stores_each_record_once_when_it_gets_a_quota() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let secured = Secured::new(&["SSL"], &["unused"]).with_keys(dir.path());
    let (target, address) = (Target::start(&secured.pairs()), secured.address("SSL"));
    let ca = format!("-Xssl.ca.location={}/ca.pem", dir.path().display());
    assert_stored_once(
        &target,
        &["-b", &address, "-Xsecurity.protocol=ssl", &ca],
        5_000,
    )
    .await;
}
