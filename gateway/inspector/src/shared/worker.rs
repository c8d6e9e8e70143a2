//! The thread for slow queries.

use std::panic::AssertUnwindSafe;

use admin_api::views::Job;
use store_adapter::runtime::Env;
use tokio::sync::mpsc;

/// Maximum queued jobs.
const JOBS_MAX: usize = 64;

/// Starts a dedicated thread that runs jobs one at a time, until the sender is dropped.
pub fn start_worker(env: &Env) -> mpsc::Sender<Job> {
    let (jobs, mut queue) = mpsc::channel::<Job>(JOBS_MAX);
    let task = async move {
        while let Some(job) = queue.recv().await {
            // A panic in one job must not affect the others.
            if std::panic::catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("an admin API request handler panicked");
            }
        }
    };
    drop(env.runtime.spawn_io("admin-work", Box::pin(task)));
    jobs
}
