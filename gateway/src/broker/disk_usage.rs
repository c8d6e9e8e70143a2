//! Measures the data directory's disk space and the sizes of partitions.

use std::sync::Arc;

use store_adapter::store::Size;
use store_adapter::volume::Space;
use tokio::sync::oneshot;

use super::Broker;
use crate::partition::Partition;

impl Broker {
    /// The data directory's disk space; `None` if it cannot be measured. The call blocks, so it
    /// runs in an I/O task.
    pub(crate) async fn disk_space(&self) -> Option<Space> {
        let (sender, receiver) = oneshot::channel();
        let volume = Arc::clone(&self.volume);
        let task = Box::pin(async move {
            // The caller may have been canceled.
            sender.send(volume.space().await.ok()).unwrap_or_default();
        });
        drop(self.env.runtime.spawn_io("measure", task));
        receiver.await.ok().flatten()
    }

    /// A partition's size as known without I/O; `None` if it is not open on this broker. It may
    /// omit the oldest bytes after a deletion; [`Partition::uncounted_bytes`] measures those.
    pub(crate) fn size_of(&self, partition: &Partition) -> Option<Size> {
        self.store.size(partition.id())
    }
}
