//! Ties a prefix to one database. A copy of the database must not use the original's prefix: it
//! would delete objects that the original needs.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::tiers::Tiers;
use crate::postgres::archive::Binding;
use crate::remote::ObjectName;
use crate::store::StoreError;

/// The S3 store has an object of this name too, so neither accepts the other's prefix.
pub(super) const MARKER: &str = "format.json";
const FORMAT: i32 = 1;
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
const RECOVER: &str = "after a restore, run `fencepost store recover` (with --state, `fencepost \
                       volume recover`) with --archive naming a copy of the prefix";

const LOST_MARKER: &str = "has no valid format.json, but the database has used it; check the URL, \
                           restore that object, or run `fencepost store recover` (with --state, \
                           `fencepost volume recover`) with --accept-missing-objects";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Marker {
    archive_version: i32,
    cluster_id: String,
    /// Changes with each recovery.
    pub(super) id: Uuid,
    /// Where it was written.
    location: String,
}

fn generation_name(id: Uuid) -> String {
    format!("generation/{id}")
}

impl Tiers {
    fn mismatch<T>(&self, problem: &str) -> Result<T, StoreError> {
        Err(StoreError::Offline(format!(
            "the archive {} {problem}",
            self.bucket.location
        )))
    }

    async fn in_time<T>(
        &self,
        check: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let outcome = self.env.within(PROBE_TIMEOUT, check).await;
        outcome.ok_or_else(|| StoreError::Unavailable("S3 does not respond".to_owned()))?
    }

    pub(super) async fn probe_bucket(&self) -> Result<(), StoreError> {
        let error = self.in_time(self.bucket.get(MARKER, 1)).await.err();
        let reason =
            error.map(|it| format!("the archive {}: {}", self.bucket.location, it.into_reason()));
        self.outage.send_replace(reason);
        self.check_outage()
    }

    pub(super) fn check_outage(&self) -> Result<(), StoreError> {
        self.outage
            .borrow()
            .clone()
            .map_or(Ok(()), |it| Err(StoreError::Unavailable(it)))
    }

    /// The prefix's marker, which must be this cluster's. `None` if it is missing or corrupt.
    async fn marker(&self) -> Result<Option<Marker>, StoreError> {
        let cluster_id = self.database.stored_cluster_id().await?;
        let found = match self.bucket.read_json::<Marker>(MARKER).await {
            Err(StoreError::Corrupt { .. }) => None,
            found => found?,
        };
        match found {
            Some(it) if it.archive_version != FORMAT => {
                self.mismatch("has a newer format; upgrade Fencepost")
            }
            Some(it) if it.cluster_id != cluster_id => self.mismatch(&format!(
                "belongs to cluster {}, not to {cluster_id}; check the URL",
                it.cluster_id
            )),
            marker => Ok(marker),
        }
    }

    /// The marker is created unless it `must_exist`.
    async fn required_marker(&self, must_exist: bool) -> Result<Marker, StoreError> {
        if let Some(marker) = self.marker().await? {
            return Ok(marker);
        }
        if must_exist {
            return self.mismatch(LOST_MARKER);
        }
        if self.bucket.get(MARKER, 1).await?.is_none() {
            self.bucket.check_server().await?;
            let marker = self.new_marker().await?;
            self.bucket.write_json(MARKER, marker, false).await?;
        }
        let foreign = || self.mismatch("does not belong to an archive; choose another prefix");
        self.marker().await?.map_or_else(foreign, Ok)
    }

    async fn new_marker(&self) -> Result<Marker, StoreError> {
        Ok(Marker {
            archive_version: FORMAT,
            cluster_id: self.database.stored_cluster_id().await?,
            id: self.env.uuid(),
            location: self.bucket.location.clone(),
        })
    }

    /// The checks that need only the database.
    async fn binding(&self) -> Result<Option<Binding>, StoreError> {
        match self.database.binding().await? {
            Some(it) if it.is_restored => self.mismatch(&format!(
                "does not belong to this restored database; {RECOVER}"
            )),
            Some(it) if it.location != self.bucket.location => self.mismatch(&format!(
                "is not the database's, which is {}; check the URL, or {RECOVER}",
                it.location
            )),
            binding => Ok(binding),
        }
    }

    /// Fails if the prefix belongs to another database. Changes nothing once archiving has started.
    pub(super) async fn check_owner(&self) -> Result<Option<Binding>, StoreError> {
        let marker = self
            .required_marker(self.binding().await?.is_some())
            .await?;
        let generation = match self.bucket.read_json(&generation_name(marker.id)).await {
            // The next check writes it again.
            Err(StoreError::Corrupt { .. }) => Some(0),
            generation => generation?,
        };
        // The database's is raised first, so it is read last.
        let binding = self.binding().await?;
        if binding.is_none() && generation.is_some() {
            self.mismatch("is in use, but not by this database; choose an empty prefix")
        } else if marker.location != self.bucket.location
            || binding.as_ref().is_some_and(|it| it.id != marker.id)
        {
            self.mismatch(&format!(
                "belongs to another copy of the database; {RECOVER}"
            ))
        } else if generation > binding.as_ref().map(|it| it.generation) {
            self.mismatch(&format!("is newer than the database; {RECOVER}"))
        } else {
            Ok(binding)
        }
    }

    /// A broker starts while the bucket is down, but not with a wrong one. An archive that is in
    /// use may also reject it, or have lost its marker.
    pub(super) async fn check_at_startup(&self) -> Result<(), StoreError> {
        if self.binding().await?.is_some()
            && (self.probe_bucket().await.is_err()
                || matches!(self.in_time(Box::pin(self.marker())).await, Ok(None)))
        {
            return Ok(());
        }
        match self.in_time(Box::pin(self.check_owner())).await {
            Ok(_) | Err(StoreError::Unavailable(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn verify(&self) -> Result<bool, StoreError> {
        let Some(Binding {
            id,
            generation,
            recovered_ms,
            ..
        }) = self.check_owner().await?
        else {
            return Ok(false);
        };
        self.database.raise_generation(id, generation + 1).await?;
        self.bucket
            .write_json(&generation_name(id), generation + 1, true)
            .await?;
        let newest = self.database.newest_objects().await?.first().copied();
        let recent = BTreeSet::from([*self.last_seen.lock(), newest])
            .into_iter()
            .flatten();
        for object in recent.filter(|it| it.created_ms > recovered_ms) {
            if !self.bucket.contains(object).await?
                && let Some(contents) = self.database.contents(object).await?
            {
                let name = self.bucket.url(object);
                return self.mismatch(&format!(
                    "lacks the recent object {name} ({contents}), so it may have been rolled back; \
                     restore the object, or recover with --accept-missing-objects"
                ));
            }
        }
        *self.last_seen.lock() = newest;
        Ok(true)
    }

    pub(super) async fn start(&self) -> Result<(), StoreError> {
        self.check_owner().await?;
        let marker = self.required_marker(true).await?;
        self.database.bind(marker.id, false).await
    }

    /// The marker of an archive that the database has started to use. `None` if it is lost, but the
    /// prefix is evidently this database's.
    pub(super) async fn own_marker(&self) -> Result<Option<Marker>, StoreError> {
        let Some(binding) = self.database.binding().await? else {
            return self.mismatch("has not been used by this database; omit --archive");
        };
        if let Some(marker) = self.marker().await? {
            return Ok(Some(marker));
        }
        let bucket = &self.bucket;
        let generation = bucket.get(&generation_name(binding.id), 1).await?;
        // Another empty prefix is more likely a typing error than the loss of everything.
        let is_same = binding.location == bucket.location;
        let mut is_own = generation.is_some() || (is_same && bucket.is_empty().await?);
        for object in self.database.newest_objects().await? {
            is_own = is_own || bucket.contains(object).await?;
        }
        if is_own {
            return Ok(None);
        }
        self.mismatch(&format!(
            "has no valid format.json, and no object of this database, whose archive is {}",
            binding.location
        ))
    }

    pub(super) async fn is_original(&self) -> Result<bool, StoreError> {
        let location = match self.own_marker().await? {
            Some(marker) => Some(marker.location),
            None => self.database.binding().await?.map(|it| it.location),
        };
        // No broker has used a prefix that an interrupted recovery gave to this database.
        let is_unused = matches!(self.check_owner().await, Ok(Some(it)) if it.generation == 0);
        Ok(location.as_ref() == Some(&self.bucket.location) && !is_unused)
    }

    /// The marker changes last, so that a copy still counts as one if this is interrupted.
    pub(super) async fn adopt(&self) -> Result<(), StoreError> {
        let is_lost = self.own_marker().await?.is_none();
        let marker = self.new_marker().await?;
        self.bucket.check_server().await?;
        // The objects that are newer than the database will be deleted.
        let objects: Vec<ObjectName> = self.bucket.list().await?.into_keys().collect();
        self.database.add_objects(&objects).await?;
        if is_lost {
            // Otherwise an interruption would leave no evidence that the prefix is the right one.
            let name = generation_name(marker.id);
            self.bucket.write_json(&name, 0, true).await?;
        }
        self.database.bind(marker.id, true).await?;
        let binding = self.binding().await?.ok_or(StoreError::NotFound)?;
        self.write_catalog(&binding, None).await?;
        self.bucket.write_json(MARKER, marker, true).await
    }
}
