//! Measures the data directory's disk space and the sizes of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use store_adapter::ids::LogId;
use store_adapter::store::Size;
use store_adapter::volume::Space;
use tokio::sync::oneshot;

use super::Broker;
use crate::partition::Partition;

impl Broker {
    /// The sizes of these partitions that [`Self::size_of`] omits. Failed ones are left out.
    pub(crate) async fn uncounted_bytes(
        &self,
        partitions: Vec<Arc<Partition>>,
    ) -> BTreeMap<LogId, u64> {
        let measure =
            |it: Arc<Partition>| async move { Some((it.id(), it.uncounted_bytes().await.ok()?)) };
        self.concurrently(partitions.into_iter().map(measure))
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    /// The data directory's disk space; `None` if it cannot be measured. The call blocks, so it
    /// runs in an I/O task.
    pub(crate) async fn disk_space(&self) -> Option<Space> {
        let (sender, receiver) = oneshot::channel();
        let volume = Arc::clone(&self.volume);
        let task = Box::pin(async move {
            // The caller may have been canceled.
            sender.send(volume.space().await.ok()).unwrap_or_default();
        });
        self.env.runtime.spawn_job("measure", task);
        receiver.await.ok().flatten()
    }

    pub(crate) fn has_disk(&self) -> bool {
        self.volume.database().is_none()
    }

    /// A partition's size as known without I/O; `None` if it is not open on this broker. It may
    /// omit the oldest bytes after a deletion; [`Partition::uncounted_bytes`] measures those.
    pub(crate) fn size_of(&self, partition: &Partition) -> Option<Size> {
        self.store.size(partition.stored_log())
    }
}
