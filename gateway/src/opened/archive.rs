//! Opens the bucket of an archive in place of log directories. Its catalog spares the scan.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use coordinator::machine::producer::txn_index::AbortedTxn;
use coordinator::machine::producer::{Image, ProducerStates};
use store_adapter::ids::ProducerId;
use store_adapter::remote::LogMetadata;
use store_adapter::store::StoreError;
use store_adapter::store::archive::{self, Aborted, Catalog};

use super::files::FileError;
use super::log::{Damage, Log, Source, Span};
use super::partition::Partition;
use super::topics::Topic;
use super::{Opened, Options};

/// Every archived transaction has ended, although its marker may not be archived.
fn producers(aborted: &[Aborted]) -> ProducerStates {
    let aborted = aborted.iter().map(|it| AbortedTxn {
        producer_id: ProducerId(it.producer_id),
        first_offset: it.first_offset,
        last_offset: it.last_offset,
        last_stable_offset: None,
    });
    let mut image = Image {
        aborted: aborted.collect(),
        ..Image::default()
    };
    image.aborted.sort_by_key(|it| it.last_offset);
    image.aborted.dedup();
    ProducerStates::restore(image, i64::MAX)
}

fn damage(found: &archive::Damage, url: &str) -> Damage {
    let first = *found.offsets.start();
    Damage {
        offsets: first..found.offsets.end() + 1,
        undecided_from: first,
        cause: FileError::new(
            Path::new(found.object.as_deref().unwrap_or(url)),
            &found.reason,
        ),
    }
}

impl Opened {
    /// Serves the catalog of the prefix at `url`.
    pub async fn from_archive(
        catalog: Catalog,
        url: &str,
        options: &Options,
    ) -> Result<Self, StoreError> {
        let store = Arc::new(catalog.store);
        let mut topics = BTreeMap::<String, Topic>::new();
        let empty = || Partition::of(Log::new(Path::new(url), 0, producers(&[])));
        for (metadata, parts) in store.inspect("").await?.into_iter().flat_map(|it| it.1) {
            let LogMetadata {
                id, name, bounds, ..
            } = metadata;
            let aborted = catalog.aborted.get(&id).map_or(&[][..], Vec::as_slice);
            let spans = parts.iter().map(|it| Span {
                file: 0,
                bytes: 0..it.bytes,
                last_offset: it.last,
                max_timestamp: it.max_timestamp,
            });
            let lost = catalog.damage.iter().filter(|it| it.log == id);
            let log = Log {
                end: bounds.end,
                source: Source::Archive(Arc::clone(&store), id),
                spans: spans.collect(),
                damage: lost.map(|it| damage(it, url)).collect(),
                ..Log::new(Path::new(url), bounds.start, producers(aborted))
            };
            let topic = topics.entry(name.clone()).or_insert_with(|| Topic {
                id: id.topic,
                configs: BTreeMap::new(),
                was_cleaned: false,
                partitions: Vec::new(),
            });
            if topic.id != id.topic {
                let reason = format!("the catalog has two topics named {name}; try again later");
                return Err(StoreError::Unavailable(reason));
            }
            let index = id.partition as usize;
            let count = options.partition_count(&name).unwrap_or(0).unsigned_abs() as usize;
            let count = count.max(index + 1).max(topic.partitions.len());
            topic.partitions.resize_with(count, empty);
            topic.partitions[index] = Partition::of(log);
        }
        let time = jiff::Timestamp::from_millisecond(catalog.written_ms).unwrap_or_default();
        let warning = format!(
            "the archive has the records that had moved there by {time:.0}, and no groups or topic \
             configs. A partition without such records is empty, or absent if it is a topic's \
             last; see --partitions"
        );
        let mut opened = Self::with(topics, "archive", vec![warning]);
        opened.dirs.push(url.into());
        opened.knows_all_topics = true;
        Ok(opened)
    }
}
