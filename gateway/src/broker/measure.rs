//! Disk usage of the volume and of partitions.

use std::sync::Arc;

use store_adapter::store::Size;
use store_adapter::volume::Space;
use tokio::sync::oneshot;

use super::Broker;
use crate::partition::Partition;

impl Broker {
    /// The volume's disk space; `None` if it cannot be measured.
    pub(crate) async fn space(&self) -> Option<Space> {
        let (sender, measured) = oneshot::channel();
        let volume = Arc::clone(&self.volume);
        let task = Box::pin(async move {
            // The caller may have been canceled.
            sender.send(volume.space().await.ok()).unwrap_or_default();
        });
        drop(self.env.runtime.spawn_io("measure", task));
        measured.await.ok().flatten()
    }

    /// A partition's size as known without I/O; `None` if it is not open here. It omits the bytes
    /// that [`Partition::cut_bytes`] measures.
    pub(crate) fn size_of(&self, partition: &Partition) -> Option<Size> {
        self.store.size(partition.id())
    }
}
