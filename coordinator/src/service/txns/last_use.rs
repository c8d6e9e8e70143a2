//! Lets the fence service query the transaction coordinator for idle producers, so that it can stop
//! storing their fences (minimum epochs).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use store_adapter::ids::ProducerId;

/// Reports when producer IDs were last used.
pub trait LastUse: Send + Sync + Debug + 'static {
    /// The last use, in ms since the Unix epoch, of each of `producers` that belongs to a
    /// transactional ID; `None` if that is currently unknown. Never blocks.
    fn last_use(&self, producers: &BTreeSet<ProducerId>) -> Option<BTreeMap<ProducerId, i64>>;
}
