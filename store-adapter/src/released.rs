//! The former names of public methods, so that code written for an earlier release still compiles.
//! Each forwards to the current method. Do not call them in new code.

use std::num::NonZeroU64;
use std::sync::Arc;

use crate::backends::journal::JournalCounters;
use crate::backends::strict::StrictStore;
use crate::ids::LogId;
use crate::record::batch::{BatchHeader, HEADER_LEN, StampedBatch};
use crate::record::records::{RecordError, Records};
use crate::runtime::{Clock, Pace};
use crate::store::StoreError;
use crate::store::offline::StoredShard;
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use crate::volume::{Reserve, Space, SpaceWatch, VolumePath};

#[doc(hidden)]
impl Area {
    pub fn counts_claims(self) -> bool {
        self.has_counter_epoch()
    }
}

#[doc(hidden)]
impl BatchHeader {
    pub fn reaches(&self, timestamp_ms: i64) -> bool {
        self.has_timestamp_from(timestamp_ms)
    }
}

#[doc(hidden)]
impl Claim {
    pub async fn written(&self) -> Result<Vec<VolumePath>, OwnedError> {
        self.written_targets().await
    }

    pub async fn forget(&self, target: &VolumePath) -> Result<(), OwnedError> {
        self.remove_unfenced(target).await
    }
}

#[doc(hidden)]
impl JournalCounters {
    pub fn damaged_files(&self) -> Vec<String> {
        self.corrupt_files()
    }
}

#[doc(hidden)]
#[cfg(feature = "sled")]
impl crate::backends::kv::OfflineKv {
    pub async fn lies_in(
        volume: &Arc<dyn crate::volume::Volume>,
        shard: crate::ids::ShardId,
    ) -> Result<bool, StoreError> {
        Self::exists_in(volume, shard).await
    }
}

#[doc(hidden)]
impl OwnedFiles {
    pub async fn present_owner(&self, area: Area) -> Result<Option<CurrentOwner>, OwnedError> {
        self.current_owner(area).await
    }
}

#[doc(hidden)]
impl Pace {
    pub fn of_bytes(clock: &Arc<dyn Clock>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self::rate_only(clock, bytes_per_second)
    }

    pub async fn after(&mut self, bytes: u64) {
        self.throttle(bytes).await;
    }
}

#[doc(hidden)]
impl Reserve {
    pub fn is_touched(self, space: Space) -> bool {
        self.is_breached(space)
    }

    pub fn has_room_for(self, bytes: u64, space: Space) -> bool {
        self.allows_copy(bytes, space)
    }

    pub fn has_room_to_free(self, bytes: u64, space: Space) -> bool {
        self.allows_reclaim(bytes, space)
    }
}

#[doc(hidden)]
impl SpaceWatch {
    pub async fn hold_room(&self, path: VolumePath) {
        self.keep_reserve_file(path).await;
    }

    pub async fn make_way(&self) {
        self.release_reserve_file().await;
    }

    pub fn refused(&self, path: &str) {
        self.mark_full(path);
    }
}

#[doc(hidden)]
impl StampedBatch {
    pub fn head(&self) -> &[u8; HEADER_LEN] {
        self.header_bytes()
    }
}

#[doc(hidden)]
impl StoredShard {
    pub async fn behind(&self, id: LogId, offset: i64) -> Option<i64> {
        self.next_intact_offset(id, offset).await
    }
}

#[doc(hidden)]
impl StrictStore {
    pub fn leave_uncertain(&self, is_applied: bool) {
        self.inject_unknown_outcome(is_applied);
    }
}

#[doc(hidden)]
impl<'a> Records<'a> {
    pub fn unpacked(header: &BatchHeader, records: &'a [u8]) -> Result<Self, RecordError> {
        Self::decompressed(header, records)
    }
}
