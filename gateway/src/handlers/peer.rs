//! Serves requests from other brokers: transaction checks, forwarded admin requests and wake-up
//! hints. Each is served locally and never passed on.

use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::txn::AddKind;

use super::{describe_producers, forward};
use crate::broker::Broker;
use crate::broker::link::message::{Hint, Request, Response, Txn};

impl Broker {
    /// Serves a request from an authenticated broker. `None` means that it is malformed, and that
    /// its connection should be closed. The future must not be dropped half-way.
    pub async fn serve_peer(self: &Arc<Self>, request: &[u8]) -> Option<Bytes> {
        let response = self.respond(serde_json::from_slice(request).ok()?).await?;
        serde_json::to_vec(&response).ok().map(Bytes::from)
    }

    async fn respond(self: &Arc<Self>, request: Request) -> Option<Response> {
        // A `session` is a producer ID and epoch. Other brokers add to a transaction only on behalf
        // of Produce or TxnOffsetCommit (KIP-890), so every add is implicit.
        let (txns, kind) = (self.txns(), AddKind::Implicit);
        let outcome = match request {
            Request::VerifyPartitions(Txn { id, session, .. }, partitions) => {
                let verified = txns.verify_partitions(&id, session, &partitions);
                verified.await.map(Response::Verified)
            }
            Request::AddPartitions(txn, partitions) => {
                let client = txn.client.as_ref();
                let added = txns.add_partitions(&txn.id, txn.session, &partitions, kind, client);
                added.await.map(Response::Added)
            }
            Request::VerifyGroup(Txn { id, session, .. }, group) => {
                let verified = txns.verify_group(&id, session, &group);
                verified.await.map(Response::InTxn)
            }
            Request::AddGroup(txn, group) => {
                let client = txn.client.as_ref();
                let added = txns.add_groups(&txn.id, txn.session, &group, kind, client);
                added.await.map(Response::Added)
            }
            // Despite its name, this queries decided transactions whose markers may be unwritten.
            Request::Undecided(producers) => txns
                .pending_markers(&producers)
                .await
                .map(Response::Undecided),
            Request::Producers(partitions) => Ok(describe_producers::serve(self, &partitions)),
            Request::Hint(hint) => {
                self.handle_hint(hint).await;
                Ok(Response::Done)
            }
            Request::CatchUp => {
                self.refresh_assignment().await;
                Ok(Response::Done)
            }
            Request::Forward(forwarded) => return forward::serve(self, forwarded).await,
            Request::Admin(query) => return Some(Response::Admin(self.serve_admin(query).await)),
            Request::Order(order) => Ok(Response::Plan(self.obey(order).await)),
            Request::Loads(overview) => Ok(Response::Loads(self.take_loads(overview))),
            Request::Sizes => Ok(Response::Sizes(self.sizes())),
            Request::Progress => Ok(Response::Progress(self.own_progress())),
            Request::Ping => Ok(Response::Done),
            Request::Share(group, updates) => Ok(Response::Share(
                self.groups().update_share(&group, &updates).await,
            )),
            Request::DeadLettersPending(group, partitions) => {
                self.open_for_dead_letters(&group, &partitions).await;
                Ok(Response::Done)
            }
            Request::AppendDeadLetters {
                topic,
                partition,
                batch,
            } => Ok(Response::DeadLetters(
                self.receive_letters(&topic, partition, &batch).await,
            )),
            Request::CreateDeadLetterTopic(name) => {
                Ok(Response::DeadLetters(self.create_target(&name).await))
            }
            Request::LogRanges(partitions) => Ok(Response::LogRanges(
                super::share::offsets::local_ranges(self, &partitions),
            )),
        };
        Some(outcome.unwrap_or_else(Response::Failed))
    }

    /// Reads a change on shared storage without waiting for the next poll: markers queued for this
    /// broker (`Queue`), markers that it queued and that are now written (`Done`), newly fenced
    /// producers (`Fences`), or new leaders and coordinators (`Assignment`).
    async fn handle_hint(&self, hint: Hint) {
        match (hint, self.node()) {
            (Hint::Queue, _) => self.wakeups().markers.notify_one(),
            (Hint::Done, _) => self.wakeups().confirmations.notify_one(),
            (Hint::Fences, _) => self.wakeups().fences.notify_one(),
            (Hint::Assignment, Some(node)) => drop(node.refresh().await),
            (Hint::Assignment, None) => {}
        }
    }
}
