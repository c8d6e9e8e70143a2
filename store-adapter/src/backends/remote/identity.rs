//! Checks that the store on a server belongs to this data directory.

use std::fmt::Display;

use crate::store::StoreError;

pub(crate) fn not_found(store: &dyn Display) -> StoreError {
    StoreError::Offline(format!(
        "{store} holds no store, but this data directory has been used with one; check the URL"
    ))
}

/// Checks the format version and the cluster ID. Each pair is the stored and the expected value.
pub(crate) fn check_identity(
    store: &dyn Display,
    (format, supported): (i32, i32),
    (stored_id, cluster_id): (&str, &str),
) -> Result<(), StoreError> {
    let reason = if !(1..=supported).contains(&format) {
        format!("has format {format}, but this version reads only {supported}; upgrade Fencepost")
    } else if stored_id != cluster_id {
        format!(
            "belongs to cluster {stored_id}, but this data directory to cluster {cluster_id}; \
             check the URL, add --state if its state is in PostgreSQL, or see \
             `fencepost store recover --help` if its data directory was lost"
        )
    } else {
        return Ok(());
    };
    Err(StoreError::Offline(format!("{store} {reason}")))
}
