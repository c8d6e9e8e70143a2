//! DeleteGroups (key 42), versions 0 to 2. A group with members gets `NON_EMPTY_GROUP (68)`, and an
//! unknown one `GROUP_ID_NOT_FOUND (69)`. The response waits until the group's file records the
//! deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The number of groups that are deleted concurrently.
const CONCURRENT_DELETES: usize = 256;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DeleteGroupsRequest,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    Staged::Later(Box::pin(async move {
        let mut seen = BTreeSet::new();
        let named = request.groups_names.into_iter();
        let groups: Vec<_> = named.filter(|group| seen.insert(group.clone())).collect();
        let mut response = DeleteGroupsResponse::default();
        for chunk in groups.chunks(CONCURRENT_DELETES) {
            // Yield, so that a large request does not monopolize the worker thread.
            tokio::task::yield_now().await;
            // Start all deletions before awaiting any, so that their writes overlap.
            let started = chunk
                .iter()
                .map(|group| broker.offsets().delete_group(group));
            let deletions: Vec<_> = started.collect();
            for (group, deletion) in chunk.iter().zip(deletions) {
                let code = match deletion.await {
                    Ok(()) => 0,
                    Err(error) => error_code::group(error).code(),
                };
                let result = DeletableGroupResult::default();
                let result = result.with_group_id(group.clone()).with_error_code(code);
                response.results.push(result);
            }
        }
        AnyResponse::DeleteGroups(Box::new(response))
    }))
}
