//! Gives each S3 request a timeout, and retries it with backoff.
//!
//! A request that fails on every attempt returns `StoreError::Unavailable`. One that the server
//! rejects with a non-retriable error returns `StoreError::Offline`.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use object_store::Error;
use object_store::client::HttpError;

use super::download::Downloads;
use crate::runtime::{Clock, Env};
use crate::store::{Requests, StoreError};

/// The timeout after zero, one and two timed-out attempts. The first two follow Amazon's advice for
/// slow outliers, and the last allows for a server that is always slow.
const TIMEOUT_SECONDS: [u64; 3] = [2, 4, 20];
/// For each multiple of this request size, the three timeouts grow by one, two and three seconds.
pub(super) const BYTES_PER_SECOND: u64 = 1 << 20;
const ATTEMPTS_MAX: u32 = 8;
const BACKOFF_MIN_MS: u64 = 50;
const BACKOFF_MAX_MS: u64 = 1000;

fn text_between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

/// Only the error code of a response is shown: its body may repeat the request's credentials.
pub(super) fn cause(error: &Error) -> String {
    let text = error.to_string();
    if let Some(code) =
        text_between(&text, "<Code>", '<').or_else(|| text_between(&text, "(code: ", ')'))
    {
        let code = code.chars().filter(char::is_ascii_alphanumeric);
        return code.take(64).collect();
    }
    if let Some(status) = text_between(&text, "status code: ", ':') {
        return format!("HTTP {status}");
    }
    let last = std::iter::successors(error.source(), |&it| it.source()).last();
    last.map_or(text, ToString::to_string)
}

/// The library shows a response's status only in the text of its error.
pub(super) fn status(error: &Error) -> Option<u16> {
    text_between(&error.to_string(), "status code: ", ' ')?
        .parse()
        .ok()
}

fn is_transient(error: &Error) -> bool {
    let cause = cause(error);
    // These also come with status 200, 400 or 409.
    let codes = [
        "InternalError",
        "OperationAborted",
        "RequestTimeout",
        "SlowDown",
        // Those of STS.
        "IDPCommunicationError",
        "Throttling",
        "ThrottlingException",
    ];
    let mut sources = std::iter::successors(error.source(), |&it| it.source());
    // Request Timeout (408), Too Many Requests (429), and server errors except Not Implemented
    // (501).
    codes.contains(&&*cause)
        || matches!(status(error), Some(408 | 429 | 500 | 502..))
        || (sources.any(<dyn std::error::Error>::is::<HttpError>) && !cause.contains("certificate"))
}

/// The timeout of one attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeout<'a>(&'a dyn Clock, Duration);

/// An attempt got no response in time.
#[derive(Debug)]
pub(super) struct TimedOut;

impl Timeout<'_> {
    /// Dropping a request closes its connection, so the next attempt uses another.
    pub(super) async fn run<T>(self, step: impl Future<Output = T>) -> Result<T, TimedOut> {
        tokio::select! {
            biased;
            outcome = step => Ok(outcome),
            () = self.0.sleep(self.1) => Err(TimedOut),
        }
    }
}

#[derive(Debug)]
pub(super) enum Failure {
    TimedOut,
    Error(Box<Error>),
}

impl From<TimedOut> for Failure {
    fn from(_: TimedOut) -> Self {
        Self::TimedOut
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(Box::new(error))
    }
}

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) env: Env,
    pub(super) requests: Arc<Requests>,
    pub(super) downloads: Arc<Downloads>,
}

impl Sender {
    /// `attempt` returns its outcome and the bytes transferred. `size` extends its timeout.
    pub(super) async fn send<'a, T, F>(
        &'a self,
        (operation, name, size): (&'static str, &str, u64),
        attempt: impl Fn(Timeout<'a>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<(T, usize), Failure>>,
    {
        let clock = &*self.env.clock;
        let failed = |cause: &str| format!("S3: failed to {operation} {name}: {cause}");
        let (mut attempts, mut timeouts, mut backoff) = (0, 0, BACKOFF_MIN_MS);
        loop {
            let seconds =
                TIMEOUT_SECONDS[timeouts] + (timeouts as u64 + 1) * size / BYTES_PER_SECOND;
            let began = clock.monotonic();
            let outcome = attempt(Timeout(clock, Duration::from_secs(seconds))).await;
            let bytes = outcome.as_ref().ok().map(|it| it.1 as u64);
            let time = clock.monotonic().saturating_sub(began);
            self.requests.count(operation, time, bytes);
            let reason = match outcome {
                Ok((outcome, _)) => return Ok(outcome),
                Err(Failure::TimedOut) => {
                    timeouts += 1;
                    // Downloads may be filling the link.
                    if operation == "put" {
                        self.downloads.throttle.slow_down();
                    }
                    failed(&format!("no response within {seconds} s"))
                }
                Err(Failure::Error(error)) if is_transient(&error) => {
                    if matches!(status(&error), Some(429 | 503)) || cause(&error) == "SlowDown" {
                        self.downloads.throttle.slow_down();
                    }
                    failed(&cause(&error))
                }
                Err(Failure::Error(error)) => {
                    return Err(StoreError::Offline(failed(&cause(&error))));
                }
            };
            attempts += 1;
            if attempts == ATTEMPTS_MAX || timeouts == TIMEOUT_SECONDS.len() {
                return Err(StoreError::Unavailable(reason));
            }
            tracing::debug!(error = reason, "retrying a request");
            let jittered = backoff - self.env.random.next_u64() % (backoff / 2);
            clock.sleep(Duration::from_millis(jittered)).await;
            backoff = BACKOFF_MAX_MS.min(2 * backoff);
        }
    }
}
