//! Without epoll, every socket is tried once a millisecond. That serves tests, but not benchmarks.

#![allow(
    clippy::unnecessary_wraps,
    clippy::unused_self,
    reason = "the interface of `epoll`"
)]

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::wire::Wire;

pub(super) struct Poller {
    sockets: u64,
}

impl Poller {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { sockets: 0 })
    }

    pub(super) fn watch(&mut self, _: &Wire, index: u64, _: bool) -> Result<()> {
        self.sockets = index + 1;
        Ok(())
    }

    pub(super) fn rewatch(&self, _: &Wire, _: u64, _: bool) -> Result<()> {
        Ok(())
    }

    pub(super) fn wait(&self, _: Option<Instant>, _: Instant) -> Result<Range<u64>> {
        crate::wallclock::pause(Duration::from_millis(1));
        Ok(0..self.sockets)
    }
}
