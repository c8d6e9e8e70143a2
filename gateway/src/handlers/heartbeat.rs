//! Heartbeat (key 12), versions 0 to 4. v3 adds static members.

use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::machine::group::classic::Caller;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: &HeartbeatRequest,
) -> Staged<AnyResponse> {
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
    };
    let groups = broker.groups();
    let result = groups.heartbeat(&request.group_id, caller, request.generation_id);
    let mut response = HeartbeatResponse::default();
    response.error_code = match result {
        // The member may still be valid, so it gets no error while the group is loading.
        Ok(()) | Err(GroupError::CoordinatorLoading) => 0,
        Err(error) => error_code::group(error).code(),
    };
    Staged::Now(AnyResponse::Heartbeat(Box::new(response)))
}
