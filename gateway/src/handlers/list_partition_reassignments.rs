//! ListPartitionReassignments (key 46), version 0. The list is always empty, because partitions
//! cannot be reassigned.

use kafka_protocol::messages::ListPartitionReassignmentsResponse;

use crate::protocol::api::{ApiResponse, Staged};

pub(crate) fn handle() -> Staged<ApiResponse> {
    let mut response = ListPartitionReassignmentsResponse::default();
    response.error_message = None;
    Staged::Now(ApiResponse::ListPartitionReassignments(Box::new(response)))
}
