//! The trait through which the fence service finds the fences that may expire.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use store_adapter::ids::ProducerId;

/// Reports when producer IDs were last used.
pub trait LastUse: Send + Sync + Debug + 'static {
    /// The last use, in ms since the Unix epoch, of each of `producers` that belongs to a
    /// transactional ID; `None` if that is currently unknown. Never blocks.
    fn last_use(&self, producers: &BTreeSet<ProducerId>) -> Option<BTreeMap<ProducerId, i64>>;
}
