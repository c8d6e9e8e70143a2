//! A *hold* is a fault, injected through the admin API, that delays transaction markers so that a
//! transaction can be observed in `PrepareCommit` or `PrepareAbort`.
//!
//! It wraps [`TxnPorts`], the interfaces through which the coordinator applies its decisions. A
//! held write fails after a short wait and is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::group::offsets::TxnEnd;
use coordinator::machine::txn::{Dispatch, Groups, Transition};
use coordinator::service::txns::{
    GroupDecisions, HistorySink, MarkerQueue, MarkerSink, PortError, PortFuture, TxnPorts,
};
use coordinator::volume::format::MarkerQueueFile;
use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::runtime::Env;
use tokio::sync::watch;

/// Maximum number of active holds.
const HOLDS_MAX: usize = 1000;
/// How long a held write waits before it fails, so that the task that completes prepared
/// transactions can move on to others.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// An active fault that holds markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The fault's ID.
    pub number: u64,
    /// The transactional id whose markers are held; `None` for all.
    pub transactional_id: Option<Arc<str>>,
    /// Creation time, in ms since the Unix epoch.
    pub since_ms: i64,
    /// The number of attempts held so far: to write markers, to queue them for other brokers, or to
    /// commit or drop offsets.
    pub orders: u64,
}

#[derive(Debug)]
struct Rule {
    hold: Hold,
    /// The producer IDs seen for the transactional ID.
    pids: BTreeSet<ProducerId>,
}

impl Rule {
    fn applies_to(&self, pid: ProducerId) -> bool {
        self.hold.transactional_id.is_none() || self.pids.contains(&pid)
    }
}

#[derive(Debug, Default)]
struct Rules {
    by_number: BTreeMap<u64, Rule>,
    last_number: u64,
}

/// The holds of a broker.
#[derive(Debug)]
pub struct Holds {
    env: Env,
    rules: Mutex<Rules>,
    releases: watch::Sender<u64>,
}

impl Holds {
    /// Creates an empty set of holds.
    pub fn new(env: &Env) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            rules: Mutex::default(),
            releases: watch::channel(0).0,
        })
    }

    /// Holds the markers and offset decisions of one transactional ID, or of all. `pid` is that
    /// ID's current producer ID, if any. Returns `None` if there are too many holds.
    pub fn add(&self, transactional_id: Option<&str>, pid: Option<ProducerId>) -> Option<Hold> {
        let mut rules = self.rules.lock();
        if rules.by_number.len() >= HOLDS_MAX {
            return None;
        }
        rules.last_number += 1;
        let hold = Hold {
            number: rules.last_number,
            transactional_id: transactional_id.map(Into::into),
            since_ms: self.env.clock.wall_ms(),
            orders: 0,
        };
        let rule = Rule {
            hold: hold.clone(),
            pids: pid.into_iter().collect(),
        };
        rules.by_number.insert(hold.number, rule);
        Some(hold)
    }

    /// Allocates an ID for another kind of fault, from the same sequence.
    pub(crate) fn next_number(&self) -> u64 {
        let mut rules = self.rules.lock();
        rules.last_number += 1;
        rules.last_number
    }

    /// Releases a hold. Returns whether it existed.
    pub fn release(&self, number: u64) -> bool {
        let found = self.rules.lock().by_number.remove(&number).is_some();
        self.releases.send_modify(|count| *count += 1);
        found
    }

    /// All holds, oldest first.
    pub fn list(&self) -> Vec<Hold> {
        let rules = self.rules.lock();
        let rules = rules.by_number.values();
        rules.map(|rule| rule.hold.clone()).collect()
    }

    /// Wraps `ports` so that holds apply to them.
    pub fn wrap(self: &Arc<Self>, ports: TxnPorts) -> TxnPorts {
        TxnPorts {
            markers: Arc::new(WithHolds(Arc::clone(self), ports.markers)),
            groups: Arc::new(WithHolds(Arc::clone(self), ports.groups)),
            queue: Arc::new(WithHolds(Arc::clone(self), ports.queue)),
            history: Arc::new(WithHolds(Arc::clone(self), ports.history)),
            ..ports
        }
    }

    /// Extends the holds on a transactional ID to its producer ID `pid`.
    fn track_producer(&self, transactional_id: &str, pid: ProducerId) {
        let mut rules = self.rules.lock();
        for rule in rules.by_number.values_mut() {
            if rule.hold.transactional_id.as_deref() == Some(transactional_id) {
                rule.pids.insert(pid);
            }
        }
    }

    /// The first hold that applies to `pid`. With `count`, increments its counter.
    fn matching_hold(&self, pid: ProducerId, count: bool) -> Option<u64> {
        let mut rules = self.rules.lock();
        let rule = rules
            .by_number
            .values_mut()
            .find(|rule| rule.applies_to(pid))?;
        rule.hold.orders += u64::from(count);
        Some(rule.hold.number)
    }

    /// Waits until no hold applies to `pid`, or fails after [`HOLD_TIMEOUT`].
    async fn wait_for_release(&self, pid: ProducerId) -> Result<(), PortError> {
        if self.matching_hold(pid, true).is_none() {
            return Ok(());
        }
        let mut released = self.releases.subscribe();
        let timeout = self.env.clock.sleep(HOLD_TIMEOUT);
        let free = async {
            while self.matching_hold(pid, false).is_some() {
                // Cannot fail: `self` owns the sender.
                released.changed().await.unwrap_or_default();
            }
        };
        tokio::select! {
            biased;
            () = free => Ok(()),
            () = timeout => Err(PortError("an injected fault is holding the markers".to_owned())),
        }
    }
}

/// The holds, and the coordinator interface that they delay.
#[derive(Debug)]
struct WithHolds<P: ?Sized>(Arc<Holds>, Arc<P>);

impl MarkerSink for WithHolds<dyn MarkerSink> {
    fn write(&self, dispatch: Dispatch, coordinator_epoch: i32) -> PortFuture<'_> {
        Box::pin(async move {
            self.0.wait_for_release(dispatch.pid).await?;
            self.1.write(dispatch, coordinator_epoch).await
        })
    }
}

impl GroupDecisions for WithHolds<dyn GroupDecisions> {
    fn decide(&self, groups: Groups, end: TxnEnd) -> PortFuture<'_> {
        Box::pin(async move {
            self.0.wait_for_release(end.producer_id).await?;
            self.1.decide(groups, end).await
        })
    }
}

impl MarkerQueue for WithHolds<dyn MarkerQueue> {
    fn enqueue(
        &self,
        to: BrokerId,
        record_epoch: ProducerEpoch,
        entry: MarkerQueueFile,
    ) -> PortFuture<'_> {
        Box::pin(async move {
            self.0
                .wait_for_release(ProducerId(entry.producer_id))
                .await?;
            self.1.enqueue(to, record_epoch, entry).await
        })
    }
}

impl HistorySink for WithHolds<dyn HistorySink> {
    fn record(&self, slot: u32, transactional_id: &str, transition: &Transition) {
        // This runs before the transition's effects, so the hold applies to them.
        self.0.track_producer(transactional_id, transition.pid);
        self.1.record(slot, transactional_id, transition);
    }

    fn completed(&self, commit: bool, duration_ms: i64) {
        self.1.completed(commit, duration_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hold_blocks_only_matching_producers_until_released() {
        let holds = Holds::new(&Env::real());
        let (mine, other) = (ProducerId(1), ProducerId(2));
        let hold = holds.add(Some("tx"), None).unwrap();
        assert_eq!(holds.wait_for_release(mine).await, Ok(()));
        holds.track_producer("tx", mine);
        holds.track_producer("ty", other);
        assert_eq!(holds.wait_for_release(other).await, Ok(()));
        assert!(holds.wait_for_release(mine).await.is_err());
        let (waited, found) = tokio::join!(holds.wait_for_release(mine), async {
            tokio::task::yield_now().await;
            holds.release(hold.number)
        });
        assert_eq!((waited, found), (Ok(()), true));
        assert!(!holds.release(hold.number));
        let all = holds.add(None, None).unwrap();
        assert!(holds.wait_for_release(other).await.is_err());
        let listed = holds.list();
        assert_eq!((listed.len(), listed[0].orders), (1, 1));
        assert!(holds.release(all.number) && holds.list().is_empty());
    }
}
