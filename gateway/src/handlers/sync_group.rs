//! SyncGroup (key 14), versions 0 to 5. v3 adds static members; v5 requires the protocol type and
//! name.
//!
//! The response waits for the leader's assignment, and until the group's earlier changes are
//! durable. A failed or uncertain write returns `COORDINATOR_NOT_AVAILABLE (15)`.

use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::group::GroupError;
use coordinator::machine::group::classic::{Caller, Sync, SyncReply};
use coordinator::service::groups::Reply;
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};

use super::{shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &SyncGroupRequest,
) -> Staged<AnyResponse> {
    let has_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if context.version >= 5 && !has_protocol {
        return Staged::Now(build_response(Err(GroupError::InconsistentGroupProtocol)));
    }
    let assignments = request.assignments.iter().map(|assignment| {
        // Copied, so that the group does not keep the request's buffer alive.
        let bytes = Bytes::copy_from_slice(&assignment.assignment);
        (shared_text(&assignment.member_id), bytes)
    });
    let sync = Sync {
        caller: Caller {
            member_id: &request.member_id,
            instance_id: request.group_instance_id.as_deref(),
        },
        generation: request.generation_id,
        protocol_type: request.protocol_type.as_deref(),
        protocol_name: request.protocol_name.as_deref(),
        assignments: assignments.collect(),
    };
    match broker.groups().sync(&request.group_id, sync) {
        Reply::Now(reply) => Staged::Now(build_response(reply)),
        // `Parked` releases the request's memory, which the leader's request may need.
        Reply::Later(reply) => Staged::Parked(Box::pin(async move {
            build_response(reply.await.unwrap_or(Err(GroupError::NotCoordinator)))
        })),
    }
}

fn build_response(reply: SyncReply) -> AnyResponse {
    let mut response = SyncGroupResponse::default();
    match reply {
        Ok(synced) => {
            response.protocol_type = synced.protocol_type.as_deref().map(text);
            response.protocol_name = synced.protocol_name.as_deref().map(text);
            response.assignment = synced.assignment;
        }
        Err(error) => response.error_code = error_code::group(error).code(),
    }
    AnyResponse::SyncGroup(Box::new(response))
}
