//! The parts shared by the stores that run inside the broker, such as the journal and kv stores.

pub(crate) mod queue;
pub(crate) mod shards;
