//! Runs work outside the request's future, so that it neither blocks the thread that serves
//! `/livez` nor is canceled when the client disconnects.

use tokio::sync::oneshot;

use crate::app::App;
use crate::problem::Problem;

impl App {
    /// Runs a slow job off the admin thread, one job at a time. A job is skipped if its request was
    /// canceled while it was queued.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let (done, wait) = oneshot::channel();
        let app = self.clone();
        let job = move || {
            if !done.is_closed() && done.send(job(&app)).is_err() {
                tracing::debug!("admin request was canceled; discarding the response");
            }
        };
        if !self.txns.work(Box::new(job)) {
            return Err(Problem::later("too many queued requests; retry later"));
        }
        wait.await.map_err(|_| shutting_down())
    }

    /// Runs an action to completion, including its audit entry, even if the request is canceled.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Problem> {
        let (done, wait) = oneshot::channel();
        let task = async move {
            if done.send(work.await).is_err() {
                tracing::debug!("admin action finished after its request was canceled");
            }
        };
        self.txns.spawn(Box::pin(task));
        wait.await.map_err(|_| shutting_down())
    }
}

fn shutting_down() -> Problem {
    Problem::later("the broker is shutting down")
}
