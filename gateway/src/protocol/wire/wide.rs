//! A wrapper for *wide* responses: those that can be large even if their request is small, such as
//! Metadata. They count against a memory budget, so that clients that do not read their responses
//! cannot exhaust the broker's memory.

use std::ops::{Deref, DerefMut};

use crate::protocol::response_budget::ResponseReservation;

/// A response together with its share of the response memory budget.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Wide<T> {
    /// The response.
    pub body: T,
    /// The share, held until the response is written.
    pub room: ResponseReservation,
}

impl<T> From<T> for Wide<T> {
    fn from(body: T) -> Self {
        Self {
            body,
            room: ResponseReservation::default(),
        }
    }
}

impl<T> Deref for Wide<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T> DerefMut for Wide<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.body
    }
}
