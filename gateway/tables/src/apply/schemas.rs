//! Looks up the schemas of records before they are written, and waits for a lagging registry.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use gateway_client::retry::Retry;
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_schemas::{Decoded, Decoder, Error, Field, Wanted};
use store_adapter::runtime::Env;

use crate::chunk::Record;

/// How long a replica of the registry may take to learn of a new schema.
const LAG_MAX: Duration = Duration::from_secs(11);

#[derive(Debug, Default)]
pub(super) struct Schemas {
    decoder: Decoder,
    /// These were waited for in vain.
    missing: RefCell<BTreeSet<Wanted>>,
    pub(super) is_unavailable: Cell<bool>,
}

/// Each field, and whether to wait for its schema. A key that may be an integer is worth that only
/// in a tombstone.
fn fields<'a>(record: &'a Record<'_>) -> impl Iterator<Item = (Field<'a>, bool)> {
    let [key, value] = record.fields();
    let key = key.map(|it| (it, value.is_none() || !it.is_ambiguous()));
    key.into_iter().chain(value.map(|it| (it, true)))
}

/// Whether a field has become JSON. Fails with the reason why it is invalid.
pub(super) fn is_decoded(
    outcome: Result<Decoded, Wanted>,
    field: Field<'_>,
) -> Result<bool, String> {
    let missing = |it: Wanted| Decoded::Failed(Error::NotFound(format!("schema {}", it.id)));
    match outcome.unwrap_or_else(missing) {
        Decoded::Failed(error) => Err(format!("failed to decode the {}: {error}", field.role)),
        decoded => Ok(decoded == Decoded::Json),
    }
}

impl Schemas {
    pub(super) fn new(decoder: Option<Decoder>) -> Self {
        Self {
            decoder: decoder.unwrap_or_default(),
            ..Self::default()
        }
    }

    /// A decoder that needs no further look-up for these records.
    pub(super) async fn look_up(&self, records: &[Record<'_>]) -> Result<Decoder, Failure> {
        let mut retry = Retry::new(&Env::real().clock, LAG_MAX);
        loop {
            let (mut decoder, mut awaited) = (self.decoder.clone(), BTreeSet::new());
            for (field, is_needed) in records.iter().flat_map(fields) {
                match decoder.prepare(field).await {
                    Some(error) if error.is_registry_failure() => {
                        self.is_unavailable.set(true);
                        return Err(error.into());
                    }
                    Some(Error::NotFound(_)) if is_needed => awaited.extend(decoder.wanted(field)),
                    _ => {}
                }
            }
            if awaited.is_subset(&self.missing.borrow()) || !retry.again().await {
                self.missing.borrow_mut().extend(awaited);
                self.is_unavailable.set(false);
                decoder.take_warning().inspect(|it| print_diagnostic(it));
                return Ok(decoder);
            }
        }
    }
}
