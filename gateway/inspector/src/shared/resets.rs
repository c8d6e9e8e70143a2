//! Checks the responses to an offset reset.

use admin_api::Problem;
use gateway_client::error::check;
use kafka_protocol::messages::{AlterShareGroupOffsetsResponse, OffsetCommitResponse};

/// Checks that all `count` offsets of a reset were committed.
pub fn check_commit(response: &OffsetCommitResponse, count: usize) -> Result<(), Problem> {
    let partitions = response.topics.iter().flat_map(|it| &it.partitions);
    check_codes(partitions.map(|it| it.error_code), count)
}

/// Like [`check_commit`], for a share group.
pub fn check_altered(
    response: &AlterShareGroupOffsetsResponse,
    count: usize,
) -> Result<(), Problem> {
    if response.error_code != 0 {
        return check_codes([response.error_code].into_iter(), count);
    }
    let partitions = response.responses.iter().flat_map(|it| &it.partitions);
    check_codes(partitions.map(|it| it.error_code), count)
}

fn check_codes(mut codes: impl Iterator<Item = i16> + Clone, count: usize) -> Result<(), Problem> {
    let accepted = codes.clone().filter(|code| *code == 0).count();
    let omitted = if accepted == count { 0 } else { -1 };
    let code = codes.find(|code| *code != 0).unwrap_or(omitted);
    let checked = check(code, || {
        format!("{accepted} of {count} offsets were confirmed")
    });
    checked.map_err(|error| Problem::retry_later(error.to_string()))
}
