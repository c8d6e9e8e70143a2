//! Real time, for code that measures it or watches other processes. Tests do not assert on it.

use std::fmt::Debug;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Now, by the monotonic clock.
#[allow(clippy::disallowed_methods, reason = "the kit measures real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// The time, in ms since the epoch.
#[allow(
    clippy::disallowed_methods,
    reason = "records need timestamps that a broker believes"
)]
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(0))
}

/// Calls `ready` periodically until it returns true, or returns false on timeout. For conditions
/// that cannot be awaited, such as another process opening its port or exiting.
#[allow(
    clippy::disallowed_methods,
    reason = "nothing can be awaited in another process"
)]
pub fn poll_until(timeout: Duration, interval: Duration, mut ready: impl FnMut() -> bool) -> bool {
    let end = now() + timeout;
    while !ready() {
        if now() >= end {
            return false;
        }
        std::thread::sleep(interval);
    }
    true
}

/// Sleeps for a step of a seeded schedule, or between two polls of another process.
#[allow(
    clippy::disallowed_methods,
    reason = "the schedule is the test's input; nothing can be awaited in another process"
)]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// The pauses between the checks of a condition. They grow, because some checks start a process.
fn pauses() -> impl Iterator<Item = Duration> {
    let end = now() + Duration::from_mins(3);
    (2_u64..)
        .take_while(move |_| now() < end)
        .map(|n| Duration::from_millis((5 * n).min(200)))
}

/// Fails the test unless `condition` holds within three minutes.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let mut pauses = pauses();
    while !condition() {
        let Some(time) = pauses.next() else {
            panic!("timed out: {what}")
        };
        pause(time);
    }
}

/// Like [`eventually`], without blocking.
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    retry(async || (what, condition().await), |(_, holds)| *holds).await;
}

/// Like [`wait_until`], for a condition that would also hold later for another reason, such as a
/// default timeout. It waits 30 seconds.
pub async fn wait_briefly(what: &str, condition: impl AsyncFnMut() -> bool) {
    let wait = tokio::time::timeout(Duration::from_secs(30), wait_until(what, condition));
    assert!(wait.await.is_ok(), "timed out: {what}");
}

/// Repeats `attempt` until its result `is_final`. Fails the test after three minutes.
pub async fn retry<T: Debug>(
    mut attempt: impl AsyncFnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let mut pauses = pauses();
    loop {
        match (attempt().await, pauses.next()) {
            (result, _) if is_final(&result) => return result,
            (_, Some(time)) => tokio::time::sleep(time).await,
            (result, None) => panic!("timed out with {result:?}"),
        }
    }
}

/// Waits until `read` returns `expected`.
pub async fn await_eq<T: Debug + PartialEq<U>, U>(read: impl AsyncFnMut() -> T, expected: U) {
    retry(read, |found| *found == expected).await;
}
