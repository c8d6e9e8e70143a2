//! The connections between three brokers. They carry the real messages, late or not at all.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator::service::cluster::{ClusterNode, Member};
use gateway::broker::{PeerError, PeerTransport};
use store_adapter::runtime::BoxFuture;
use tokio::sync::oneshot;

use super::net::Network;
use super::script::Script;

#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) net: Arc<Network>,
    pub(crate) script: Script,
}

impl PeerTransport for Transport {
    fn call(
        &self,
        _: &ClusterNode,
        to: &Member,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let is = |kind: &str| request.starts_with(format!("{{\"{kind}").as_bytes());
        let server = self.net.member(to.id);
        let Some(server) = server.filter(|_| !(is("hint") && self.script.lose_hints)) else {
            return Box::pin(std::future::ready(Err(PeerError::NotSent(
                "refused".to_owned(),
            ))));
        };
        let net = self.net.clone();
        let is_late = (is("verify") || is("add")) && net.should_fail(300);
        let late_ms = net
            .world
            .below(self.script.verify_delay_ms * u64::from(is_late));
        let (reply, response) = oneshot::channel();
        let runtime = server.env.runtime.clone();
        let task = async move {
            net.delay(&server.env).await;
            if net.should_fail(net.rates.lose_request) {
                return;
            }
            let response = server.broker.serve_peer(&request).await;
            net.delay(&server.env).await;
            if late_ms > 0 {
                server.env.clock.sleep(Duration::from_millis(late_ms)).await;
                net.world.note(&format!("an approval is {late_ms} ms late"));
            }
            if let Some(response) = response.filter(|_| !net.should_fail(net.rates.lose_response)) {
                // The sender may have given up.
                drop(reply.send(response));
            }
        };
        drop(runtime.spawn("peer", Box::pin(task)));
        Box::pin(async move {
            response
                .await
                .map_err(|_| PeerError::Unknown("lost".to_owned()))
        })
    }
}
