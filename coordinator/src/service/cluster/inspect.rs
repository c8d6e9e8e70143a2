//! Lets operators read three kinds of files of all brokers: producer fences (minimum epochs),
//! marker queues (transaction markers that a broker is asked to write) and producer ID blocks.
//!
//! Reading does not take ownership. An unreadable file is returned with its error, and reporting it
//! as corrupt is left to its owner.

use std::sync::Arc;

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::volume::{Volume, VolumeError, VolumePath};

use crate::volume::format::{FencesFile, Format, IdBlockFile, MarkerQueueFile, decode};
use crate::volume::layout::{self, StateFile};

/// Maximum queue entries to read. Further entries are only counted.
pub const QUEUE_SHOWN_MAX: usize = 10_000;

/// A file of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerFile<T> {
    /// The broker that writes it.
    pub broker: BrokerId,
    /// The parsed content, or why the file cannot be read.
    pub content: Result<T, String>,
}

/// A marker queue entry, pending or done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedMarkers {
    /// The broker that must write the markers.
    pub to: BrokerId,
    /// The producer.
    pub pid: ProducerId,
    /// The epoch of its records.
    pub epoch: ProducerEpoch,
    /// Once the entry is done, the transaction's number within its transactional ID; else `None`.
    pub done: Option<u64>,
    /// The parsed entry, or why it cannot be read.
    pub content: Result<MarkerQueueFile, String>,
}

/// Reads the files of all brokers. Await its methods only in I/O tasks.
#[derive(Debug, Clone)]
pub struct SharedFiles(pub Arc<dyn Volume>);

impl SharedFiles {
    /// The fences of every broker, by broker.
    ///
    /// # Errors
    /// When the directory can't be read.
    pub async fn fences(&self) -> Result<Vec<BrokerFile<FencesFile>>, VolumeError> {
        let writer = |file| match file {
            StateFile::ProducerFences(broker) => Some(broker),
            _ => None,
        };
        self.by_broker(&layout::fences_dir(), writer).await
    }

    /// The first producer id that each broker has not reserved, by broker.
    ///
    /// # Errors
    /// When the directory can't be read.
    pub async fn id_blocks(&self) -> Result<Vec<BrokerFile<IdBlockFile>>, VolumeError> {
        let writer = |file| match file {
            StateFile::ProducerIds(broker) => Some(broker),
            _ => None,
        };
        self.by_broker(&layout::producer_ids_dir(), writer).await
    }

    /// The files of a directory that have one writer each.
    async fn by_broker<T: Format>(
        &self,
        dir: &VolumePath,
        writer: impl Fn(StateFile) -> Option<BrokerId>,
    ) -> Result<Vec<BrokerFile<T>>, VolumeError> {
        let mut files = Vec::new();
        for path in self.list(dir).await? {
            if let Some(broker) = StateFile::parse(&path).and_then(&writer) {
                let content = self.read(&path).await;
                files.push(BrokerFile { broker, content });
            }
        }
        files.sort_by_key(|file| file.broker);
        Ok(files)
    }

    /// The queues of every broker, and how many entries are not read because there are more than
    /// [`QUEUE_SHOWN_MAX`].
    ///
    /// # Errors
    /// When a directory can't be read.
    pub async fn queues(&self) -> Result<(Vec<QueuedMarkers>, usize), VolumeError> {
        let mut entries = Vec::new();
        let mut omitted = 0;
        for dir in self.list(&layout::marker_queues_dir()).await? {
            if layout::marker_queue_owner(&dir).is_none() {
                continue;
            }
            for path in self.list(&dir).await? {
                let (to, pid, epoch, done) = match StateFile::parse(&path) {
                    Some(StateFile::MarkerQueue(to, pid, epoch)) => (to, pid, epoch, None),
                    Some(StateFile::MarkerDone(to, pid, epoch, seq)) => (to, pid, epoch, Some(seq)),
                    _ => continue,
                };
                if entries.len() >= QUEUE_SHOWN_MAX {
                    omitted += 1;
                    continue;
                }
                // Skip an entry that was completed or removed since the listing.
                let content = match self.volume().read(&path, MarkerQueueFile::LEN_MAX).await {
                    Err(error) if error.is_not_found() => continue,
                    Err(error) => Err(error.to_string()),
                    Ok(bytes) => decode(&bytes).map_err(|error| error.0),
                };
                entries.push(QueuedMarkers {
                    to,
                    pid,
                    epoch,
                    done,
                    content,
                });
            }
        }
        entries.sort_by_key(|entry| (entry.to, entry.pid, entry.epoch, entry.done));
        Ok((entries, omitted))
    }

    fn volume(&self) -> &Arc<dyn Volume> {
        &self.0
    }

    /// The paths in a directory; empty if it does not exist.
    async fn list(&self, dir: &VolumePath) -> Result<Vec<VolumePath>, VolumeError> {
        match self.volume().list(dir).await {
            Ok(names) => Ok(names.iter().map(|entry| dir.join(&entry.name)).collect()),
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn read<T: Format>(&self, path: &VolumePath) -> Result<T, String> {
        let bytes = self.volume().read(path, T::LEN_MAX).await;
        let bytes = bytes.map_err(|error| error.to_string())?;
        decode(&bytes).map_err(|error| error.0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use store_adapter::volume::{MemoryVolume, block_on};

    use super::*;

    fn put(volume: &Arc<dyn Volume>, file: &StateFile, text: &'static str) {
        let path = file.path();
        block_on(async {
            volume.create_dir_all(&path.parent()).await.unwrap();
            let file = volume.create_new(&path).await.unwrap();
            file.write_at(0, &[Bytes::from_static(text.as_bytes())])
                .await
                .unwrap();
        });
    }

    #[test]
    fn files_are_listed_and_corrupt_ones_carry_their_error() {
        let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
        let files = SharedFiles(volume.clone());
        assert_eq!(block_on(files.fences()).unwrap(), Vec::new());
        assert_eq!(block_on(files.queues()).unwrap(), (Vec::new(), 0));
        put(
            &volume,
            &StateFile::ProducerFences(BrokerId(1)),
            r#"{"7":3}"#,
        );
        put(&volume, &StateFile::ProducerFences(BrokerId(0)), "torn");
        let fences = block_on(files.fences()).unwrap();
        assert_eq!(fences[0].broker, BrokerId(0));
        assert!(fences[0].content.is_err());
        assert_eq!(fences[1].content.as_ref().unwrap().fences[&7], 3);
        put(
            &volume,
            &StateFile::ProducerIds(BrokerId(0)),
            r#"{"nextBlock":9}"#,
        );
        let blocks = block_on(files.id_blocks()).unwrap();
        assert_eq!(blocks[0].content.as_ref().unwrap().next_block, 9);
        let (to, pid, epoch) = (BrokerId(2), ProducerId(7), ProducerEpoch(1));
        put(&volume, &StateFile::MarkerDone(to, pid, epoch, 4), "{");
        let entry = concat!(
            r#"{"transactionalId":"tx","producerId":7,"producerEpoch":1,"commit":true,"#,
            r#""coordinatorEpoch":1,"partitions":[],"txnSeq":5}"#
        );
        put(&volume, &StateFile::MarkerQueue(to, pid, epoch), entry);
        let (queued, omitted) = block_on(files.queues()).unwrap();
        assert_eq!((queued.len(), omitted), (2, 0));
        assert_eq!(queued[0].content.as_ref().unwrap().txn_seq, Some(5));
        assert_eq!(queued[1].done, Some(4));
        assert!(queued[1].content.is_err());
    }
}
