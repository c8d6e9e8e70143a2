//! Rewrites responses, so that clients connect only to the proxy, in versions that it can read.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use anyhow::Result;
use bytes::{Bytes, BytesMut};
use gateway_formats::messages::ApiVersionsResponse;
use kafka_protocol::messages::{self as kp, ApiKey, BrokerId};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};

use super::frames::LENGTH_LEN;
use super::{Mode, Proxy};
use crate::protocol::api::api_table;
use crate::protocol::wire::codec::decode_response;
use crate::protocol::wire::header::Peek;
use crate::protocol::wire::share;

/// The highest version of each API whose requests can be decoded.
static DECODED: LazyLock<BTreeMap<i16, i16>> = LazyLock::new(|| {
    api_table()
        .iter()
        .map(|it| (it.key, *it.versions.end()))
        .collect()
});

fn max_version(key: i16) -> i16 {
    DECODED.get(&key).copied().unwrap_or(i16::MAX)
}

/// Whether the client has ignored the versions that the proxy advertises.
pub(super) fn is_too_new(key: i16, version: i16) -> bool {
    version > max_version(key)
}

/// Whether the body of a response with header version 0 starts with error code 0.
pub(super) fn starts_with_success(frame: &[u8]) -> bool {
    frame.get(8..10) == Some(&[0, 0])
}

/// Applies `change` to the body of a response, and encodes it again if that returns true.
pub(super) fn edit<T: Decodable + Encodable + HeaderVersion>(
    request: Peek,
    frame: Bytes,
    change: impl FnOnce(&mut T) -> Result<bool>,
) -> Result<Bytes> {
    let (mut body, start) = decode_response(request.key, request.version, &frame)?;
    if !change(&mut body)? {
        return Ok(frame);
    }
    replace_body(&frame[..start], &body, request.version)
}

/// The frame with this length prefix and header, and another body.
pub(super) fn replace_body(head: &[u8], body: &impl Encodable, version: i16) -> Result<Bytes> {
    let mut edited = BytesMut::with_capacity(head.len() + body.compute_size(version)?);
    edited.extend_from_slice(head);
    body.encode(&mut edited, version)?;
    let len = u32::try_from(edited.len() - LENGTH_LEN)?;
    edited[..LENGTH_LEN].copy_from_slice(&len.to_be_bytes());
    Ok(edited.freeze())
}

/// The ID, host and port of each broker in a list.
macro_rules! nodes {
    ($list:expr, $id:ident) => {
        $list
            .iter_mut()
            .map(|it| (it.$id, &mut it.host, &mut it.port))
    };
}

impl Proxy {
    /// The response to `request` as the client gets it.
    pub(super) fn rewrite(self: &Arc<Self>, request: Peek, frame: Bytes) -> Result<Bytes> {
        macro_rules! new_leaders {
            ($response:ty) => {
                edit(request, frame, |it: &mut $response| {
                    self.redirect(nodes!(it.node_endpoints, node_id))
                })
            };
        }
        match ApiKey::try_from(request.key) {
            Ok(ApiKey::Produce) if request.version >= 10 => new_leaders!(kp::ProduceResponse),
            Ok(ApiKey::Fetch) if request.version >= 16 => new_leaders!(kp::FetchResponse),
            Ok(ApiKey::ShareFetch) => new_leaders!(share::FetchResponse),
            Ok(ApiKey::ShareAcknowledge) => new_leaders!(share::AckResponse),
            Ok(ApiKey::Metadata) => edit(request, frame, |it: &mut kp::MetadataResponse| {
                let topics = it
                    .topics
                    .iter()
                    .filter_map(|it| Some((it.topic_id, it.name.as_ref()?.as_str())));
                self.topology
                    .learn(it.cluster_id.as_deref().unwrap_or_default(), topics);
                self.redirect(nodes!(it.brokers, node_id))
            }),
            Ok(ApiKey::FindCoordinator) => {
                edit(request, frame, |it: &mut kp::FindCoordinatorResponse| {
                    let single = (it.node_id, &mut it.host, &mut it.port);
                    self.redirect(nodes!(it.coordinators, node_id).chain([single]))
                })
            }
            Ok(ApiKey::DescribeCluster) => {
                edit(request, frame, |it: &mut kp::DescribeClusterResponse| {
                    self.redirect(nodes!(it.brokers, broker_id))
                })
            }
            // An error may be in version 0, whatever the request's version (KIP-511).
            Ok(ApiKey::ApiVersions) if starts_with_success(&frame) => {
                edit(request, frame, |it: &mut ApiVersionsResponse| {
                    self.cap_versions(&mut it.0);
                    Ok(true)
                })
            }
            _ => Ok(frame),
        }
    }

    fn cap_versions(&self, response: &mut kp::ApiVersionsResponse) {
        let relays_undecoded = !matches!(self.mode, Mode::Sandboxed(_));
        response.api_keys.retain_mut(|api| {
            api.max_version = api.max_version.min(max_version(api.api_key));
            api.min_version <= api.max_version
                && (relays_undecoded || DECODED.contains_key(&api.api_key))
        });
    }

    /// Replaces the brokers' addresses, and returns whether there were any.
    fn redirect<'a>(
        self: &Arc<Self>,
        nodes: impl Iterator<Item = (BrokerId, &'a mut StrBytes, &'a mut i32)>,
    ) -> Result<bool> {
        let mut nodes: Vec<_> = nodes
            .filter(|(id, _, port)| id.0 >= 0 && **port > 0)
            .collect();
        // In this order, brokers whose ports collide get the same ones after a restart.
        nodes.sort_unstable_by_key(|it| it.0);
        for (id, host, port) in &mut nodes {
            **port = self.port_of(id.0, &format!("{host}:{port}"))?.into();
            **host = self.topology.host.clone();
        }
        Ok(!nodes.is_empty())
    }
}
