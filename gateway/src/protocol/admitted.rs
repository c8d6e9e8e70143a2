//! A request's share of the process-wide request memory budget. The handle travels with the
//! request, so its buffer is counted for as long as it is in use. Each connection also has an
//! *allowance*: one small request outside the budget, so that other connections cannot starve it.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::protocol::request_budget::{self, Admission, PoolSet, Share, Shares};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::RequestMemory as Admitted;

/// The budget reserved for one request's buffer, released when the last clone is dropped. Code that
/// keeps bytes of the request after its response must keep a clone with them.
#[derive(Debug, Clone, Default)]
pub struct RequestMemory(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    shares: Shares,
    /// Whether this is the connection's own allowance, which is outside the shared budget.
    is_allowance: bool,
    /// The connection's budget and allowance. `None` if built from a bare permit.
    admission: Option<Arc<Admission>>,
}

impl RequestMemory {
    pub(crate) fn new(shares: Shares, is_allowance: bool, admission: Arc<Admission>) -> Self {
        Self(Some(Arc::new(Inner {
            shares,
            is_allowance,
            admission: Some(admission),
        })))
    }

    /// Whether it holds a reservation.
    pub fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// The pools in which it holds a share. Small and large requests have separate pools.
    pub(crate) fn pools(&self) -> PoolSet {
        let inner = self.0.as_ref();
        inner.map_or(PoolSet::default(), |inner| {
            request_budget::pools(&inner.shares)
        })
    }

    /// The connection's own allowance, if it is free or already held by this request. A request
    /// that waits long and keeps little memory holds that instead of the shared budget.
    pub(crate) fn try_allowance(&self) -> Option<Self> {
        let inner = self.0.as_ref()?;
        if inner.is_allowance {
            return Some(self.clone());
        }
        let allowance = &inner.admission.as_ref()?.allowance;
        let permit = Arc::clone(allowance).try_acquire_owned();
        permit.ok().map(Self::from)
    }

    /// Completes when a connection is waiting for a pool in which this request holds a share.
    pub(crate) async fn wait_for_contention(&self) {
        let admission = self.0.as_ref().and_then(|inner| inner.admission.as_ref());
        match admission {
            Some(admission) => admission.budget.wait_for_contention(self.pools()).await,
            None => std::future::pending().await,
        }
    }
}

impl From<OwnedSemaphorePermit> for RequestMemory {
    fn from(permit: OwnedSemaphorePermit) -> Self {
        let mut shares = Shares::new();
        shares.push(Share::allowance(permit));
        Self(Some(Arc::new(Inner {
            shares,
            is_allowance: false,
            admission: None,
        })))
    }
}
