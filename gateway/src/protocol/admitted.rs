//! A request's share of the request memory budget.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::protocol::request_budget::{self, Admission, Parts, Share, Shares};

/// The budget reserved for one request's buffer, released when the last clone is dropped. Code that
/// keeps bytes of the request after its response must keep a clone with them.
#[derive(Debug, Clone, Default)]
pub struct Admitted(Option<Arc<Held>>);

#[derive(Debug)]
struct Held {
    shares: Shares,
    /// Whether this is the connection's own allowance, which is outside the shared budget.
    is_place: bool,
    /// `None` if built from a bare permit: for a parked request, or in tests.
    admission: Option<Arc<Admission>>,
}

impl Admitted {
    pub(crate) fn new(shares: Shares, is_place: bool, admission: Arc<Admission>) -> Self {
        Self(Some(Arc::new(Held {
            shares,
            is_place,
            admission: Some(admission),
        })))
    }

    /// Whether it holds a reservation.
    pub fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// The budget pools in which it holds a share.
    pub(crate) fn parts(&self) -> Parts {
        let held = self.0.as_ref();
        held.map_or(Parts::default(), |held| request_budget::parts(&held.shares))
    }

    /// The connection's own allowance, if it is free or already held by this request. A request
    /// that waits long and keeps little memory holds that instead of the shared budget.
    pub(crate) fn parked(&self) -> Option<Self> {
        let held = self.0.as_ref()?;
        if held.is_place {
            return Some(self.clone());
        }
        let place = &held.admission.as_ref()?.place;
        let permit = Arc::clone(place).try_acquire_owned();
        permit.ok().map(Self::from)
    }

    /// Completes when a reader is waiting for a pool in which this request holds a share.
    pub(crate) async fn wanted(&self) {
        let admission = self.0.as_ref().and_then(|held| held.admission.as_ref());
        match admission {
            Some(admission) => admission.budget.wanted(self.parts()).await,
            None => std::future::pending().await,
        }
    }
}

impl From<OwnedSemaphorePermit> for Admitted {
    fn from(permit: OwnedSemaphorePermit) -> Self {
        let mut shares = Shares::new();
        shares.push(Share::place(permit));
        Self(Some(Arc::new(Held {
            shares,
            is_place: false,
            admission: None,
        })))
    }
}
