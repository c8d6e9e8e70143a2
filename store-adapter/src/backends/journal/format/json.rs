//! The checksummed JSON files beside a shard's journal.

use std::fmt::Display;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::StoreError;
use crate::volume::VolumePath;
use crate::volume::sum::{verify_checksum, with_checksum};

pub(crate) fn corrupt(path: &VolumePath, why: impl Display) -> StoreError {
    StoreError::Corrupt {
        path: path.to_string(),
        why: why.to_string(),
    }
}

pub(crate) fn decode<T: DeserializeOwned>(
    path: &VolumePath,
    bytes: &[u8],
) -> Result<T, StoreError> {
    verify_checksum(bytes).map_err(|error| corrupt(path, error))?;
    serde_json::from_slice(bytes).map_err(|error| corrupt(path, error))
}

pub(crate) fn encode(path: &VolumePath, value: &impl Serialize) -> Result<Bytes, StoreError> {
    let json = serde_json::to_vec(value).map_err(|error| corrupt(path, error))?;
    Ok(with_checksum(&json))
}
