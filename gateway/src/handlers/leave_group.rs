//! LeaveGroup (key 13), versions 0 to 5. v3 batches members, each with its own result, and accepts
//! a group instance ID without a member ID. v5 adds the reason.

use std::sync::Arc;

use coordinator::machine::group::classic::LeavingMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};

use super::{shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &LeaveGroupRequest,
) -> Staged<AnyResponse> {
    let is_single_member = context.version < 3;
    let leaving: Vec<LeavingMember> = if is_single_member {
        vec![LeavingMember {
            member_id: shared_text(&request.member_id),
            instance_id: None,
            reason: None,
        }]
    } else {
        let members = request.members.iter().map(|member| LeavingMember {
            member_id: shared_text(&member.member_id),
            instance_id: member.group_instance_id.as_ref().map(shared_text),
            reason: member.reason.as_ref().map(shared_text),
        });
        members.collect()
    };
    let mut response = LeaveGroupResponse::default();
    match broker.groups().leave(&request.group_id, &leaving) {
        Err(error) => response.error_code = error_code::group(error).code(),
        Ok(outcomes) => {
            let codes = outcomes.into_iter().map(|outcome| match outcome {
                Ok(()) => 0,
                Err(error) => error_code::group(error).code(),
            });
            if is_single_member {
                response.error_code = codes.max().unwrap_or(0);
            } else {
                let members = leaving.iter().zip(codes);
                response.members = members
                    .map(|(leaving, code)| member(leaving, code))
                    .collect();
            }
        }
    }
    let response = AnyResponse::LeaveGroup(Box::new(response));
    // If the leave is being written, wait for it, so that a restart does not restore the member.
    let Some(write) = broker.groups().pending_leave_write(&request.group_id) else {
        return Staged::Now(response);
    };
    Staged::Later(Box::pin(async move {
        // The members have left in any case. A failed write is logged, and retried later.
        write.durable().await.unwrap_or_default();
        response
    }))
}

fn member(leaving: &LeavingMember, code: i16) -> MemberResponse {
    MemberResponse::default()
        .with_member_id(text(&leaving.member_id))
        .with_group_instance_id(leaving.instance_id.as_deref().map(text))
        .with_error_code(code)
}
