//! The I/O task that reads which process owns an area (a set of files with one writer). Requests
//! use it to confirm that this broker has not been replaced as leader or coordinator. The task does
//! nothing else, so no write can delay it.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use store_adapter::runtime::Env;
use store_adapter::volume::owned::{Area, CurrentOwner, OwnedError, OwnedFiles};
use tokio::sync::{mpsc, oneshot};

use super::error::NodeError;

type OwnerResult = Result<Option<CurrentOwner>, OwnedError>;

/// A handle of the task, which ends when the last one is dropped. Its queue is bounded by the
/// requests that the broker admits.
#[derive(Debug, Clone)]
pub(super) struct OwnerReader(mpsc::UnboundedSender<(Area, oneshot::Sender<OwnerResult>)>);

impl OwnerReader {
    pub(super) fn start(env: &Env, owned_files: OwnedFiles) -> Self {
        let (requests, mut queue) =
            mpsc::unbounded_channel::<(Area, oneshot::Sender<OwnerResult>)>();
        let task = async move {
            let mut batch = Vec::new();
            while queue.recv_many(&mut batch, 1024).await > 0 {
                // Requests for the same area share one read.
                let mut by_area: BTreeMap<Area, Vec<_>> = BTreeMap::new();
                for (area, reply) in batch.drain(..) {
                    by_area.entry(area).or_default().push(reply);
                }
                let owners =
                    join_all(by_area.keys().map(|it| owned_files.current_owner(*it))).await;
                for (owner, replies) in owners.into_iter().zip(by_area.into_values()) {
                    for reply in replies {
                        // The caller may be gone.
                        reply.send(owner.clone()).unwrap_or_default();
                    }
                }
            }
        };
        drop(env.runtime.spawn_io("owners", Box::pin(task)));
        Self(requests)
    }

    /// Returns the area's owner, from a read that begins after this call (`INV-V2`).
    pub(super) async fn read(&self, area: Area) -> Result<Option<CurrentOwner>, NodeError> {
        let (reply, owner) = oneshot::channel();
        self.0.send((area, reply)).map_err(|_| NodeError::Stopped)?;
        Ok(owner.await.map_err(|_| NodeError::Stopped)??)
    }
}
