//! One script on one broker.

use std::fmt::Debug;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Request;

use super::fields::{Line, Normalizer};
use crate::raw::batch::{BatchSpec, Record as Message};
use crate::raw::{RawClient, ops};
use crate::wallclock::now_ms;

/// Timestamps this close to the current time count as "now", to allow for the script's run time.
const NOW_TOLERANCE_MS: i64 = 120_000;
/// Age of batch timestamps, large enough that none counts as "now".
const BATCH_AGE_MS: i64 = 1_800_000;
/// Interval between polls for an asynchronous change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: usize = 1200;

/// The body of a vector.
pub(super) type Script = for<'a> fn(&'a mut Play) -> BoxFuture<'a, Result<()>>;

/// One response, or a value that the script recorded itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) what: String,
    pub(super) lines: Vec<Line>,
}

/// Everything that a script recorded on one broker.
#[derive(Debug, Default)]
pub(super) struct Transcript {
    pub(super) steps: Vec<Step>,
    /// The script's literal expectations that were not met.
    pub(super) failed_expectations: Vec<String>,
}

/// One run of a script: its connection and its transcript.
#[derive(Debug)]
pub struct Play {
    address: String,
    client: RawClient,
    id: &'static str,
    normalizer: Normalizer,
    transcript: Transcript,
    /// Values that the script keeps across the kill.
    pub(super) saved: Vec<i64>,
}

/// The timestamp of batches: the same for both brokers.
pub(super) fn batch_timestamp() -> i64 {
    static STAMP: OnceLock<i64> = OnceLock::new();
    *STAMP.get_or_init(|| now_ms() - BATCH_AGE_MS)
}

/// A batch: producer ID (relative to the scripts' ID range), epoch, base sequence, record count.
#[derive(Debug, Clone, Copy)]
pub(super) struct P(pub i64, pub i16, pub i32, pub usize);

impl P {
    pub(super) fn spec(self) -> BatchSpec {
        let P(id, producer_epoch, base_sequence, count) = self;
        BatchSpec {
            producer_id: if id < 0 { id } else { 7_000_000 + id },
            producer_epoch,
            base_sequence,
            timestamp_ms: batch_timestamp(),
            records: (0..count)
                .map(|i| Message::value(format!("v{i}")))
                .collect(),
            ..BatchSpec::default()
        }
    }

    pub(super) fn batch(self) -> Bytes {
        self.spec().build()
    }
}

/// A batch without a producer.
pub(super) fn plain(count: usize) -> Bytes {
    P(-1, -1, -1, count).batch()
}

impl Play {
    /// Starts a run on its own connection.
    pub(super) async fn new(address: &str, id: &'static str) -> Result<Self> {
        let now = now_ms();
        Ok(Self {
            address: address.to_owned(),
            client: RawClient::connect(address).await?,
            id,
            normalizer: Normalizer {
                chosen: (7_000_000..7_000_100).collect(),
                now: Some((now - NOW_TOLERANCE_MS, now + 2 * NOW_TOLERANCE_MS)),
                ..Normalizer::default()
            },
            transcript: Transcript::default(),
            saved: Vec::new(),
        })
    }

    /// Reconnects, and waits until the restarted broker leads the vector's topic.
    pub(super) async fn reconnect(&mut self, partitions: i32) -> Result<()> {
        self.client = RawClient::connect(&self.address).await?;
        let topic = self.topic();
        ops::await_topic(&mut self.client, &topic, partitions).await?;
        Ok(())
    }

    pub(super) fn into_transcript(self) -> Transcript {
        self.transcript
    }

    /// The name of the vector's topic.
    pub(super) fn topic(&self) -> String {
        format!("of-{}", self.id)
    }

    /// Creates the vector's topic without recording the response.
    pub(super) async fn create(&mut self, partitions: i32, configs: &[(&str, &str)]) -> Result<()> {
        let topic = self.topic();
        ops::create_topic(&mut self.client, &topic, partitions, configs).await?;
        Ok(())
    }

    /// Sends a request and records the response.
    pub(super) async fn call<R>(&mut self, request: &R, version: i16) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug,
    {
        let response = self.client.call(request, version).await?;
        self.record(&api(R::KEY), &response);
        Ok(response)
    }

    /// Sends a request without recording the response.
    pub(super) async fn call_unrecorded<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response> {
        self.client.call(request, version).await
    }

    /// The connection, for requests that are not recorded.
    pub(super) fn client(&mut self) -> &mut RawClient {
        &mut self.client
    }

    /// Another connection.
    pub(super) async fn connect(&self) -> Result<RawClient> {
        RawClient::connect(&self.address).await
    }

    /// Records a response or any other value.
    pub(super) fn record(&mut self, what: &str, value: &impl Debug) {
        let lines = self.normalizer.lines(value);
        let what = what.to_owned();
        self.transcript.steps.push(Step { what, lines });
    }

    /// Notes a failed expectation if `got` is not `wanted`.
    #[allow(clippy::needless_pass_by_value, reason = "literals are values")]
    pub(super) fn expect<T: Debug + PartialEq>(&mut self, what: &str, got: T, wanted: T) {
        if got != wanted {
            let message = format!("{what}: {got:?} where {wanted:?} is expected");
            self.transcript.failed_expectations.push(message);
        }
    }

    /// Sends one batch to partition 0 of the vector's topic; expects a code and a base offset.
    pub(super) async fn produce(&mut self, batch: Bytes, code: i16, base: i64) -> Result<()> {
        let request = ops::produce_request(&self.topic(), 0, batch);
        let response = self.call(&request, 9).await?;
        let result = &response.responses[0].partition_responses[0];
        self.expect(
            "Produce",
            (result.error_code, result.base_offset),
            (code, base),
        );
        Ok(())
    }

    /// Records the end offset of partition 0 and compares it with `expect_end_offset`.
    pub(super) async fn expect_end_offset(&mut self, expect_end_offset: i64) -> Result<()> {
        let topic = self.topic();
        let ends = ops::list_offsets(&mut self.client, &topic, 1, ops::LATEST).await?;
        self.record("end", &ends[0]);
        self.expect("the end", ends[0], expect_end_offset);
        Ok(())
    }

    /// Sends raw bytes on a new connection. Records the outcome, `closed` or the response in
    /// hexadecimal, and compares it with `wanted`.
    pub(super) async fn send_raw(
        &mut self,
        what: &str,
        send_raw: &[u8],
        wanted: &str,
    ) -> Result<()> {
        let mut client = self.connect().await?;
        // A broker may close the connection before it has read everything.
        client.send_bytes(send_raw).await.ok();
        let seen = match client.receive_frame().await {
            Ok(Some(frame)) => frame
                .iter()
                .fold(String::new(), |hex, byte| format!("{hex}{byte:02x}")),
            Ok(None) => "closed".to_owned(),
            Err(error) => error.to_string(),
        };
        self.record(what, &seen);
        self.expect(what, seen.as_str(), wanted);
        Ok(())
    }

    /// Repeats a request until `good` accepts the response. The responses are not recorded.
    pub(super) async fn poll_until<R: Request>(
        &mut self,
        request: &R,
        version: i16,
        good: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response> {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        for _ in 0..POLLS_MAX {
            ticker.tick().await;
            let response = self.call_unrecorded(request, version).await?;
            if good(&response) {
                return Ok(response);
            }
        }
        bail!("{}: never came", api(R::KEY))
    }
}

/// Kafka's name of an api.
fn api(key: i16) -> String {
    ApiKey::try_from(key).map_or_else(|()| key.to_string(), |key| format!("{key:?}"))
}

/// Returns the single element of a list in a response.
pub(super) fn only<T>(all: &[T]) -> Result<&T> {
    let [one] = all else {
        bail!("{} elements where one is due", all.len());
    };
    Ok(one)
}
