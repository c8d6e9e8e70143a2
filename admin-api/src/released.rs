//! The former names of public methods, so that code written for an earlier release still compiles.
//! Each forwards to the current method. Do not call them in new code.

use crate::problem::Problem;
use crate::views::Record;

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

#[doc(hidden)]
impl Record {
    pub fn set_contents<'a>(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        self.keep_contents(false, key, value, headers);
    }
}
