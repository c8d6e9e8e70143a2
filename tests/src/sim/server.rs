//! A store's server, as each broker reaches it over a route that can fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::conformance::example::InMemory;
use store_adapter::ids::{BrokerId, ShardId};
use store_adapter::remote::{Claim, Engine, GroupCommit, Logs, Row, RowSpan};
use store_adapter::runtime::Env;
use store_adapter::store::{Probe, StoreError, StoreFuture};

/// Maximum delay of a request, in microseconds.
const DELAY_US_MAX: u64 = 5_000;

/// How a route fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    RequestsLost,
    /// The server still executes the requests.
    ResponsesLost,
    Rejected,
    WritesRejected,
}

#[derive(Debug, Default)]
pub(crate) struct StoreServer {
    rows: InMemory,
    pub(crate) cuts: Mutex<BTreeMap<BrokerId, Cut>>,
}

/// One broker's route to the server.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) env: Env,
    pub(crate) broker: BrokerId,
    pub(crate) server: Arc<StoreServer>,
}

impl Route {
    fn send<'a, T: Send + 'a>(
        &'a self,
        kind: Probe,
        request: impl FnOnce(&'a InMemory) -> StoreFuture<'a, T> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let delay = Duration::from_micros(self.env.random.next_u64() % DELAY_US_MAX);
            self.env.clock.sleep(delay).await;
            let cut = self.server.cuts.lock().get(&self.broker).copied();
            match cut.filter(|cut| *cut != Cut::WritesRejected || kind == Probe::Write) {
                None => return request(&self.server.rows).await,
                Some(Cut::Rejected | Cut::WritesRejected) => {
                    return Err(StoreError::Unavailable("access denied".to_owned()));
                }
                Some(Cut::ResponsesLost) => drop(request(&self.server.rows).await),
                Some(Cut::RequestsLost) => {}
            }
            std::future::pending().await
        })
    }
}

impl Engine for Route {
    fn attach<'a>(&'a self, _: &'a str) -> StoreFuture<'a, ()> {
        self.probe(Probe::Write)
    }

    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)> {
        self.send(Probe::Write, move |rows| rows.claim(claim))
    }

    fn commit<'a>(&'a self, commit: &'a GroupCommit) -> StoreFuture<'a, ()> {
        self.send(Probe::Write, |rows| rows.commit(commit))
    }

    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        self.send(Probe::Read, |rows| rows.fetch(span))
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        self.send(Probe::Write, move |rows| rows.sweep(shard))
    }

    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        self.send(probe, |_| Box::pin(async { Ok(()) }))
    }

    fn is_transient(&self, error: &StoreError) -> bool {
        matches!(error, StoreError::Unavailable(_))
    }
}
