//! Tasks and random numbers that repeat from run to run, on a tokio runtime with one thread.

use parking_lot::Mutex;

use crate::runtime::{BoxFuture, Random, Runtime};

/// Runs I/O tasks like all others, on the workers of a tokio runtime. They end with that runtime.
#[derive(Debug)]
pub struct WorkerRuntime(pub tokio::runtime::Handle);

impl Runtime for WorkerRuntime {
    #[allow(clippy::unwrap_used, reason = "a task's panic fails the test")]
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let join = self.0.spawn(task);
        Box::pin(async move { join.await.unwrap() })
    }

    fn spawn_io(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.spawn(name, task)
    }
}

/// Random numbers that follow from a seed.
#[derive(Debug)]
pub struct SeededRandom(Mutex<fastrand::Rng>);

impl SeededRandom {
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(fastrand::Rng::with_seed(seed)))
    }
}

impl Random for SeededRandom {
    fn next_u64(&self) -> u64 {
        self.0.lock().u64(..)
    }
}
