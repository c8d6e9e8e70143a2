//! JoinGroup (key 11), versions 0 to 9. v1 adds the rebalance timeout. From v4 a new member must
//! rejoin with its assigned member ID (KIP-394). v5 adds static members, v7 the protocol type, v8
//! the reason, and v9 `skip_assignment` for a static leader (KIP-814).
//!
//! The response is sent when the group's join phase ends.

use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::group::GroupError;
use coordinator::machine::group::classic::{Join, JoinRejected, JoinReply, JoinedMember, Protocol};
use coordinator::service::groups::Reply;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;

use super::{shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &JoinGroupRequest,
) -> Staged<AnyResponse> {
    let version = context.version;
    match broker
        .groups()
        .join(&request.group_id, join(context, request))
    {
        Reply::Now(reply) => Staged::Now(build_response(version, reply)),
        Reply::Later(reply) => {
            let member_id = shared_text(&request.member_id);
            // `Parked` releases the request's memory, which other members may need to join.
            Staged::Parked(Box::pin(async move {
                let reply = reply.await.unwrap_or_else(|_| {
                    let error = GroupError::NotCoordinator;
                    Err(JoinRejected { error, member_id })
                });
                build_response(version, reply)
            }))
        }
    }
}

fn join(context: &RequestContext, request: &JoinGroupRequest) -> Join {
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    Join {
        member_id: shared_text(&request.member_id),
        instance_id: request.group_instance_id.as_ref().map(shared_text),
        client_id: context.client_id.as_deref().unwrap_or_default().into(),
        client_host: client_host(context),
        session_timeout_ms,
        rebalance_timeout_ms: match context.version {
            0 => session_timeout_ms,
            _ => u32::try_from(request.rebalance_timeout_ms).unwrap_or(0),
        },
        protocol_type: shared_text(&request.protocol_type),
        protocols: request.protocols.iter().map(protocol).collect(),
        requires_member_id: context.version >= 4,
        supports_skip_assignment: context.version >= 9,
        reason: request.reason.as_ref().map(shared_text),
    }
}

/// The client's address in Kafka's format, with a leading slash.
pub(super) fn client_host(context: &RequestContext) -> Arc<str> {
    let peer = context.connection.peer;
    (peer.map(|peer| format!("/{}", peer.ip().to_canonical())))
        .unwrap_or_default()
        .into()
}

/// Copies the protocol, so that the group does not keep the request's buffer alive.
fn protocol(protocol: &JoinGroupRequestProtocol) -> Protocol {
    Protocol {
        name: shared_text(&protocol.name),
        metadata: Bytes::copy_from_slice(&protocol.metadata),
    }
}

fn build_response(version: i16, reply: JoinReply) -> AnyResponse {
    let mut response = JoinGroupResponse::default();
    match reply {
        Ok(joined) => {
            response.member_id = text(joined.member_id.as_str());
            response.generation_id = joined.generation;
            response.protocol_type = joined.protocol_type.as_deref().map(text);
            response.protocol_name = joined.protocol_name.as_deref().map(text);
            response.leader = text(joined.leader.as_str());
            response.skip_assignment = joined.skip_assignment;
            response.members = joined.members.into_iter().map(member).collect();
        }
        Err(rejected) => {
            response.error_code = error_code::group(rejected.error).code();
            response.generation_id = -1;
            response.member_id = text(&rejected.member_id);
            response.protocol_name = None;
        }
    }
    if version < 7 {
        // The protocol name is nullable only from v7.
        response.protocol_name.get_or_insert_with(StrBytes::default);
    }
    AnyResponse::JoinGroup(Box::new(response))
}

fn member(member: JoinedMember) -> JoinGroupResponseMember {
    JoinGroupResponseMember::default()
        .with_member_id(text(member.member_id.as_str()))
        .with_group_instance_id(member.instance_id.as_deref().map(text))
        .with_metadata(member.metadata)
}
