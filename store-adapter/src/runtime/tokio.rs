//! The production clock, tasks and randomness, on tokio. The simulation substitutes its own.

use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::tokio::runtime::Handle;
use ::tokio::sync::oneshot;

use super::{BoxFuture, Clock, Random, Runtime};

static THREAD_FAILURE_HANDLER: OnceLock<fn(&str, &io::Error)> = OnceLock::new();

/// Sets the function that gets the name of a thread that failed to start, and the error. Without
/// one, the failure is only logged. Later calls have no effect.
pub fn on_thread_failure(handler: fn(&str, &io::Error)) {
    THREAD_FAILURE_HANDLER.get_or_init(|| handler);
}

/// Real time, tokio tasks, and one OS thread per I/O task, because file operations block.
#[derive(Debug)]
pub struct TokioRuntime {
    handle: Handle,
    origin: Instant,
}

impl TokioRuntime {
    /// The runtime that the caller runs in.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[allow(clippy::disallowed_methods, reason = "this is the real clock")]
    pub fn current() -> Self {
        Self {
            handle: Handle::current(),
            origin: Instant::now(),
        }
    }
}

impl Clock for TokioRuntime {
    #[allow(clippy::disallowed_methods, reason = "this is the real clock")]
    fn wall_ms(&self) -> i64 {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }

    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }

    #[allow(clippy::disallowed_methods, reason = "this is the real clock")]
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let _context = self.handle.enter();
        Box::pin(::tokio::time::sleep(duration))
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let join = self.handle.spawn(task);
        Box::pin(async move {
            if let Err(error) = join.await {
                tracing::error!(%error, "a task panicked or was canceled");
            }
        })
    }

    fn spawn_io(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let (ended, wait) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name(name.to_owned());
        let started = thread.spawn(move || {
            pollster::block_on(task);
            drop(ended);
        });
        if let Err(error) = started {
            if let Some(handler) = THREAD_FAILURE_HANDLER.get() {
                handler(name, &error);
            } else {
                tracing::error!(%error, name, "failed to start a thread");
            }
        }
        Box::pin(async move {
            // Resolved by the sender's drop, at the end of the task or by its panic.
            wait.await.unwrap_or_default();
        })
    }

    fn spawn_job(&self, name: &str, job: BoxFuture<'static, ()>) {
        let thread = std::thread::Builder::new().name(name.to_owned());
        if let Err(error) = thread.spawn(|| pollster::block_on(job)) {
            tracing::error!(%error, name, "failed to start a thread");
        }
    }
}

impl Random for TokioRuntime {
    fn next_u64(&self) -> u64 {
        fastrand::u64(..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[::tokio::test]
    async fn an_io_task_has_its_own_thread_and_can_be_joined() {
        let runtime = TokioRuntime::current();
        let (tx, rx) = oneshot::channel();
        let sleep = runtime.sleep(Duration::from_millis(1));
        let done = runtime.spawn_io(
            "worker",
            Box::pin(async move {
                sleep.await;
                let name = std::thread::current().name().map(str::to_owned);
                tx.send(name).unwrap();
            }),
        );
        done.await;
        assert_eq!(rx.await.unwrap().as_deref(), Some("worker"));
    }
}
