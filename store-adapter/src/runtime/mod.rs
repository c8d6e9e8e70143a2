//! Traits for time, randomness and tasks, which let the production services run unchanged in a
//! deterministic, single-threaded simulation.
//!
//! Use [`Runtime::spawn`] for async work, and [`Runtime::spawn_io`] for tasks that do file I/O
//! through [`crate::volume::Volume`]. Its futures block the polling thread, so in production each
//! I/O task has its own OS thread. In the simulation, all tasks share one executor.

#[doc(hidden)]
pub mod local;
mod log_limiter;
mod pace;
#[doc(hidden)]
pub mod reload;
mod tokio;

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::LogLimiter as Told;
#[doc(hidden)]
pub use self::log_limiter::LogLimiter;
pub(crate) use self::pace::CommitDelay;
#[doc(hidden)]
pub use self::pace::Pace;
pub use self::tokio::TokioRuntime;
#[doc(hidden)]
pub use self::tokio::on_thread_failure;

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A source of time.
pub trait Clock: Send + Sync + Debug + 'static {
    /// Wall-clock time, milliseconds since the Unix epoch. May step in either direction.
    fn wall_ms(&self) -> i64;
    /// Monotonic time since an arbitrary origin.
    fn monotonic(&self) -> Duration;
    /// Completes after `duration`. May be created and polled on any thread.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// Spawns tasks. Dropping a returned join future detaches the task; it never cancels it.
pub trait Runtime: Send + Sync + Debug + 'static {
    /// Runs `task` on the async workers. It must never poll a volume future.
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Runs `task` where it may block: a thread of its own in production.
    fn spawn_io(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Like `spawn_io`, for one request's work. If no thread can start, `job` is only dropped.
    #[doc(hidden)]
    fn spawn_job(&self, name: &str, job: BoxFuture<'static, ()>) {
        drop(self.spawn_io(name, job));
    }
}

/// A source of random numbers, seeded in the simulation.
pub trait Random: Send + Sync + Debug + 'static {
    /// The next random number.
    fn next_u64(&self) -> u64;
}

/// The clock, runtime and random source that every service receives.
#[derive(Debug, Clone)]
pub struct Env {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Randomness.
    pub random: Arc<dyn Random>,
}

impl Env {
    /// Drops `work` and returns `None` if it takes longer than `limit`.
    #[doc(hidden)]
    pub async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        ::tokio::select! {
            biased;
            outcome = work => Some(outcome),
            () = self.clock.sleep(limit) => None,
        }
    }

    /// The real environment, on the tokio runtime that the caller runs in.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn real() -> Self {
        let real = Arc::new(TokioRuntime::current());
        Self {
            clock: real.clone(),
            runtime: real.clone(),
            random: real,
        }
    }

    /// A random version 4 UUID.
    pub fn uuid(&self) -> uuid::Uuid {
        let pair = (u128::from(self.random.next_u64()) << 64) | u128::from(self.random.next_u64());
        uuid::Builder::from_random_bytes(pair.to_be_bytes()).into_uuid()
    }
}
