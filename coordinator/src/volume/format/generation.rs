//! The field `generation` of a classic group's offsets file: the members of its last completed
//! generation. It lets them keep their assignments after a restart or a change of coordinator.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::machine::group::classic::{Generation, StoredMember};

/// The name of the field.
pub(super) const FIELD: &str = "generation";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct GenerationEntry {
    id: i32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    protocol_name: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leader: Option<Arc<str>>,
    members: Vec<MemberEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberEntry {
    member_id: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group_instance_id: Option<Arc<str>>,
    /// The member ID that this static member replaced, which stays fenced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced_member_id: Option<Arc<str>>,
    client_id: Arc<str>,
    client_host: Arc<str>,
    session_timeout_ms: u32,
    rebalance_timeout_ms: u32,
    /// Base64.
    metadata: String,
    /// Base64.
    assignment: String,
}

pub(super) fn to_value(generation: &Generation) -> Value {
    let members = generation
        .members
        .iter()
        .cloned()
        .map(|member| MemberEntry {
            member_id: member.id,
            group_instance_id: member.instance_id,
            replaced_member_id: member.replaced_id,
            client_id: member.client_id,
            client_host: member.client_host,
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            metadata: STANDARD.encode(member.metadata),
            assignment: STANDARD.encode(member.assignment),
        });
    let entry = GenerationEntry {
        id: generation.number,
        protocol_name: generation.protocol_name.clone(),
        leader: generation.leader.clone(),
        members: members.collect(),
    };
    // Structs of strings and numbers always convert.
    serde_json::to_value(entry).unwrap_or_default()
}

/// `None` if the value is malformed. The offsets are still served, and the members rejoin.
pub(super) fn from_value(value: &Value) -> Option<Generation> {
    let entry = GenerationEntry::deserialize(value).ok()?;
    let members = entry.members.into_iter().map(|member| {
        Some(StoredMember {
            id: member.member_id,
            instance_id: member.group_instance_id,
            replaced_id: member.replaced_member_id,
            client_id: member.client_id,
            client_host: member.client_host,
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            metadata: STANDARD.decode(member.metadata).ok()?.into(),
            assignment: STANDARD.decode(member.assignment).ok()?.into(),
        })
    });
    Some(Generation {
        number: entry.id,
        protocol_name: entry.protocol_name,
        leader: entry.leader,
        members: members.collect::<Option<_>>()?,
    })
}
