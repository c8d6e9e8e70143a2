//! The parts shared by the stores that run inside the broker, such as the journal and kv stores.

pub(crate) mod dirs;
pub(crate) mod errors;
pub(crate) mod flush;
pub(crate) mod methods;
pub(crate) mod offline;
pub(crate) mod queue;
pub(crate) mod shards;
