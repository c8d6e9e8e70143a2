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
    (format, known): (i32, i32),
    (owner, cluster_id): (&str, &str),
) -> Result<(), StoreError> {
    let why = if format != known {
        format!("has format {format}, but this version reads only {known}; upgrade Fencepost")
    } else if owner != cluster_id {
        format!(
            "belongs to cluster {owner}, but this data directory to cluster {cluster_id}; check \
             the URL, or see `fencepost store recover --help` if its data directory was lost"
        )
    } else {
        return Ok(());
    };
    Err(StoreError::Offline(format!("{store} {why}")))
}
