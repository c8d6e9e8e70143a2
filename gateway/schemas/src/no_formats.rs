//! Replaces `formats` in a build without that feature.

use crate::error::{Error, Result};
use crate::frame::Frame;
use crate::schema::Source;
use crate::typed::{Mark, Typed};

const REASON: &str = "this build lacks the Cargo feature `schemas`";

#[derive(PartialEq)]
pub(crate) enum Codec {}

impl Codec {
    pub(crate) fn new(_: &str, _: &[Source]) -> Result<Self> {
        Err(REASON.into())
    }

    pub(crate) fn decode(
        &self,
        _: Frame<'_>,
        _: &mut Vec<u8>,
        _: Option<&mut Vec<Mark>>,
    ) -> Result {
        match *self {}
    }

    pub(crate) fn encode(&self, _: &[u8], _: Option<&str>, _: &mut Vec<u8>) -> Result {
        match *self {}
    }
}

pub struct ConnectSchemas(());

impl ConnectSchemas {
    pub fn new(_: bool) -> Self {
        Self(())
    }

    pub fn decode(&mut self, _: &str, _: &str, _: &mut Typed) -> Result<(), Error> {
        Err(Error::Invalid(REASON.to_owned()))
    }
}
