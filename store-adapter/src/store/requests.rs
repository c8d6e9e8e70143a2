//! Metrics for the requests that a store sends to its server.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// Totals of one kind of request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestTotals {
    /// Finished requests, including failures.
    pub count: u64,
    /// Requests that failed or timed out.
    pub failures: u64,
    /// The total duration of all finished requests.
    pub time: Duration,
    /// The payload bytes of successful requests.
    pub bytes: u64,
}

/// Totals by operation.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Requests(Mutex<BTreeMap<&'static str, RequestTotals>>);

impl Requests {
    /// Counts a request. `bytes` is `None` if it failed.
    pub fn count(&self, operation: &'static str, time: Duration, bytes: Option<u64>) {
        let mut all = self.0.lock();
        let totals = all.entry(operation).or_default();
        totals.count += 1;
        totals.failures += u64::from(bytes.is_none());
        totals.time += time;
        totals.bytes += bytes.unwrap_or(0);
    }

    /// The totals so far.
    pub fn totals(&self) -> BTreeMap<&'static str, RequestTotals> {
        self.0.lock().clone()
    }
}

/// What [`super::LogStore::probe`] checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probe {
    /// The server lets this broker read.
    Read,
    /// The server lets this broker read and write.
    Write,
}
