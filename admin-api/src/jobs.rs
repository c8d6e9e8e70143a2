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
        let (sender, receiver) = oneshot::channel();
        let app = self.clone();
        let job = move || {
            if !sender.is_closed() && sender.send(job(&app)).is_err() {
                tracing::debug!("admin request was canceled; discarding the response");
            }
        };
        if !self.gateway.work(Box::new(job)) {
            return Err(Problem::retry_later(
                "too many queued requests; retry later",
            ));
        }
        receiver.await.map_err(|_| shutting_down())
    }

    /// Runs an action to completion, including its audit entry, even if the request is canceled.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Problem> {
        let (sender, receiver) = oneshot::channel();
        let task = async move {
            if sender.send(work.await).is_err() {
                tracing::debug!("admin action finished after its request was canceled");
            }
        };
        self.gateway.spawn(Box::pin(task));
        receiver.await.map_err(|_| shutting_down())
    }
}

fn shutting_down() -> Problem {
    Problem::retry_later("the broker is shutting down")
}
