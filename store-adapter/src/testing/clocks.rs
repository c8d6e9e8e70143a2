//! Clocks that a test controls.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::{BoxFuture, Clock};

/// How the sleeps of a [`ManualClock`] behave.
#[derive(Debug, Clone, Copy, Default)]
pub enum Sleeps {
    /// They never end.
    #[default]
    Forever,
    /// They advance the clock and end immediately.
    Advance,
    /// They yield to other tasks once, and take no time.
    Yield,
}

/// A clock that moves only when it is advanced. Its wall time and monotonic time start at zero.
#[derive(Debug, Default)]
pub struct ManualClock {
    now: Mutex<Duration>,
    sleeps: Sleeps,
}

impl ManualClock {
    pub fn new(sleeps: Sleeps) -> Self {
        let now = Mutex::default();
        Self { now, sleeps }
    }

    pub fn advance(&self, by: Duration) {
        *self.now.lock() += by;
    }
}

impl Clock for ManualClock {
    fn wall_ms(&self) -> i64 {
        i64::try_from(self.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    fn monotonic(&self) -> Duration {
        *self.now.lock()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        match self.sleeps {
            Sleeps::Forever => Box::pin(std::future::pending()),
            Sleeps::Advance => {
                self.advance(duration);
                Box::pin(std::future::ready(()))
            }
            Sleeps::Yield => Box::pin(tokio::task::yield_now()),
        }
    }
}

type Map<T> = Box<dyn Fn(T) -> T + Send + Sync>;

/// Another clock, whose readings and sleep durations pass through functions.
pub struct MappedClock {
    inner: Arc<dyn Clock>,
    wall_ms: Map<i64>,
    monotonic: Map<Duration>,
    sleep: Map<Duration>,
}

impl MappedClock {
    pub fn new(inner: Arc<dyn Clock>) -> Self {
        Self {
            inner,
            wall_ms: Box::new(|ms| ms),
            monotonic: Box::new(|time| time),
            sleep: Box::new(|duration| duration),
        }
    }

    pub fn map_wall_ms(mut self, map: impl Fn(i64) -> i64 + Send + Sync + 'static) -> Self {
        self.wall_ms = Box::new(map);
        self
    }

    pub fn map_monotonic(
        mut self,
        map: impl Fn(Duration) -> Duration + Send + Sync + 'static,
    ) -> Self {
        self.monotonic = Box::new(map);
        self
    }

    pub fn map_sleep(mut self, map: impl Fn(Duration) -> Duration + Send + Sync + 'static) -> Self {
        self.sleep = Box::new(map);
        self
    }
}

impl fmt::Debug for MappedClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MappedClock").finish_non_exhaustive()
    }
}

impl Clock for MappedClock {
    fn wall_ms(&self) -> i64 {
        (self.wall_ms)(self.inner.wall_ms())
    }

    fn monotonic(&self) -> Duration {
        (self.monotonic)(self.inner.monotonic())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep((self.sleep)(duration))
    }
}
