//! The former names of public methods, so that code written for an earlier release still compiles.
//! Each forwards to the current method. Do not call them in new code.

use crate::problem::Problem;

#[doc(hidden)]
impl Problem {
    pub fn no_such(detail: impl Into<String>) -> Self {
        Self::resource_not_found(detail)
    }

    pub fn changed(detail: impl Into<String>) -> Self {
        Self::precondition_failed(detail)
    }

    pub fn later(detail: impl Into<String>) -> Self {
        Self::retry_later(detail)
    }
}
