//! Random valid requests of every supported API key and version, for the tests of this module.

use bytes::Bytes;
pub(super) use gateway_formats::samples::Rng;
use gateway_formats::{samples, schema};

use crate::protocol::api::api_table;

/// Every supported API key and version.
pub(super) fn supported_versions() -> Vec<(i16, i16)> {
    api_table()
        .into_iter()
        .flat_map(|row| row.versions.map(move |version| (row.key, version)))
        .collect()
}

/// The body of a random valid request.
pub(super) fn body(key: i16, version: i16, rng: &mut Rng) -> Bytes {
    samples::random(schema::request(key).unwrap(), version, rng).into()
}
