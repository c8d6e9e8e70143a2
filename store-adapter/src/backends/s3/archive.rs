//! The bucket of an archive. Its objects are the S3 store's segments, whose index is elsewhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::dir::{SEGMENT, ShardDir, corrupt};
use super::format::{ObjectId, Run, Summary, write_runs};
use super::objects::PAGE_KEYS;
use super::{S3, S3Config};
use crate::ids::ShardId;
use crate::remote::{ArchivedRun, ObjectName, Row};
use crate::runtime::Env;
use crate::store::{BatchRange, Requests, StoreError};

fn id(name: ObjectName) -> ObjectId {
    ObjectId(name.created_ms.cast_unsigned(), name.nonce.cast_unsigned())
}

/// Appends contiguous rows to the data of an object.
pub(crate) fn encode(object: ObjectName, data: &mut Vec<u8>, rows: &[Row]) -> Vec<ArchivedRun> {
    let mut base = rows.first().map_or(0, |it| it.piece.base);
    let runs = write_runs(id(object), data, rows)
        .into_iter()
        .map(|run| ArchivedRun {
            range: BatchRange {
                base: std::mem::replace(&mut base, run.last + 1),
                last: run.last,
                bytes: run.bytes,
                max_timestamp: run.summary.max_timestamp,
            },
            last_epoch: run.summary.last_epoch.unwrap_or(i32::MAX),
            object,
            at: run.at.cast_signed(),
            len: run.len.cast_signed(),
            crc: run.crc,
        });
    runs.collect()
}

#[derive(Debug)]
pub(crate) struct ArchiveBucket {
    store: S3,
    /// `s3://BUCKET/PREFIX`. It omits the endpoint, because a server may have several.
    pub(crate) location: String,
}

impl ArchiveBucket {
    pub(crate) fn new(env: Env, config: &S3Config) -> Result<Self, StoreError> {
        let url = config.to_string();
        Ok(Self {
            store: S3::new(env, config, false)?,
            location: url
                .rsplit_once("?endpoint=")
                .map_or(&*url, |it| it.0)
                .to_owned(),
        })
    }

    pub(crate) fn requests(&self) -> Arc<Requests> {
        Arc::clone(&self.store.requests)
    }

    fn dir(&self, object: ObjectName) -> ShardDir {
        self.store.dir(object.shard)
    }

    pub(crate) fn url(&self, object: ObjectName) -> String {
        format!(
            "{}/{}",
            self.location,
            self.dir(object).data_path(id(object))
        )
    }

    pub(crate) async fn check_server(&self) -> Result<(), StoreError> {
        self.store.check_server().await
    }

    /// The beginning of an object.
    pub(crate) async fn get(&self, name: &str, len: u64) -> Result<Option<Bytes>, StoreError> {
        self.store
            .objects
            .get(name.to_owned(), (0..len).into())
            .await
    }

    pub(crate) async fn put(&self, name: String, bytes: Bytes) -> Result<(), StoreError> {
        self.store.objects.put(name, bytes).await
    }

    pub(crate) async fn names(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        Ok(self.store.objects.list_all(dir, "").await?.names)
    }

    pub(crate) async fn is_empty(&self) -> Result<bool, StoreError> {
        let objects = &self.store.objects;
        let page = objects.list(String::new(), String::new(), None).await?;
        Ok(page.names.is_empty() && page.next.is_none() && objects.dirs().await?.is_empty())
    }

    pub(crate) async fn delete_names(&self, names: Vec<String>) -> Result<(), StoreError> {
        for page in names.chunks(PAGE_KEYS) {
            self.store.objects.delete(page.to_vec()).await?;
        }
        Ok(())
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, StoreError> {
        let corrupt = |_| {
            corrupt(
                format!("{}/{name}", self.location),
                "it is not an archive's",
            )
        };
        let bytes = self.get(name, 4096).await?;
        (bytes.map(|it| serde_json::from_slice(&it).map_err(corrupt))).transpose()
    }

    /// Keeps an existing object unless it `replaces` that.
    pub(crate) async fn write_json(
        &self,
        name: &str,
        value: impl Serialize,
        replaces: bool,
    ) -> Result<(), StoreError> {
        let (name, bytes) = (
            name.to_owned(),
            serde_json::to_vec(&value).unwrap_or_default().into(),
        );
        if replaces {
            self.store.objects.put(name, bytes).await
        } else {
            self.store.objects.create_unless_stored(name, bytes).await
        }
    }

    pub(crate) async fn upload(&self, object: ObjectName, data: Vec<u8>) -> Result<(), StoreError> {
        self.dir(object)
            .store(SEGMENT, id(object), data.into())
            .await
    }

    pub(crate) async fn contains(&self, object: ObjectName) -> Result<bool, StoreError> {
        let path = self.dir(object).data_path(id(object));
        Ok(self.get(&path, 1).await?.is_some())
    }

    /// Downloads and verifies a run, through the cache.
    pub(crate) async fn rows(&self, archived: ArchivedRun) -> Result<Vec<Row>, StoreError> {
        let run = Run {
            first: archived.range.base,
            last: archived.range.last,
            bytes: archived.range.bytes,
            object: id(archived.object),
            at: archived.at.cast_unsigned(),
            len: archived.len.cast_unsigned(),
            crc: archived.crc,
            summary: Summary::default(),
            generation: 0,
        };
        self.dir(archived.object)
            .rows(run)
            .await
            .map_err(|error| match error {
                StoreError::Corrupt { why, .. } => StoreError::Corrupt {
                    path: self.url(archived.object),
                    why,
                },
                error => super::retriable(error),
            })
    }

    pub(crate) async fn shards(&self) -> Result<Vec<ShardId>, StoreError> {
        self.store.stored_shards().await
    }

    /// The size of every object that may have runs.
    pub(crate) async fn list(&self) -> Result<BTreeMap<ObjectName, u64>, StoreError> {
        let mut sizes = BTreeMap::new();
        for shard in self.shards().await? {
            let dir = self.store.dir(shard).dir(SEGMENT);
            let all = self.store.objects.list_all(&dir, "").await?;
            let ids = all.names.iter().map(|it| ObjectId::parse(it));
            sizes.extend(ids.zip(all.sizes).filter_map(|(id, size)| {
                let name = ObjectName {
                    shard,
                    created_ms: id?.0.cast_signed(),
                    nonce: id?.1.cast_signed(),
                };
                Some((name, size))
            }));
        }
        Ok(sizes)
    }

    pub(crate) async fn delete(
        &self,
        shard: ShardId,
        objects: &[ObjectName],
    ) -> Result<(), StoreError> {
        let (dir, ids) = (self.store.dir(shard), objects.iter().copied().map(id));
        dir.delete(&ids.collect::<Vec<_>>(), |it| dir.path(SEGMENT, it))
            .await
    }
}
