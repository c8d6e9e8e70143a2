//! The parts of the admin API's views that a broker and a proxy use too.

pub mod records;
pub mod resets;
pub mod worker;

/// The topic configs that the view of a topic summarizes.
pub const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
