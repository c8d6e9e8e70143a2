//! Decodes the keys and values of a scan. The scan pauses while a schema is looked up.

use gateway_schemas::{Decoded, Decoder, Error, Field, Wanted};

use super::record::{DecodedJson, Payload};

/// The look-ups that one scan may spend on its keys, and again on its values.
const BUDGET: usize = 100;
/// Binary data without a schema can seem to have a new ID in every record.
const COST_OF_MISS: usize = 10;

/// The state of a scan's keys, or of its values.
#[derive(Debug)]
struct RoleState {
    /// The look-ups that remain.
    budget: usize,
    /// The outcome and the JSON of the current record.
    outcome: Option<Decoded>,
    json: Vec<u8>,
}

impl Default for RoleState {
    fn default() -> Self {
        Self {
            budget: BUDGET,
            outcome: None,
            json: Vec::new(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Decoding {
    decoder: Decoder,
    awaited: Option<Wanted>,
    /// Indexed by their roles.
    roles: [RoleState; 2],
    /// The request has no time for more look-ups, whatever the budgets.
    stopped: bool,
    /// After this failure of the registry, nothing more is looked up.
    outage: Option<Error>,
    /// The size of all JSON so far.
    pub(crate) bytes: usize,
}

impl Decoding {
    pub(crate) fn new(decoder: Decoder) -> Self {
        Self {
            decoder,
            ..Self::default()
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// Looks up the schema that the scan waits for. Returns `false` if there is none.
    pub(crate) async fn look_up(&mut self, is_last: bool) -> bool {
        let Some(wanted) = self.awaited.take() else {
            return false;
        };
        let error = self.decoder.load(wanted).await;
        let cost = if error.is_some() { COST_OF_MISS } else { 1 };
        let state = &mut self.roles[wanted.role as usize];
        state.budget = state.budget.saturating_sub(cost);
        self.stopped |= is_last;
        self.outage = error.filter(|it| matches!(it, Error::Unavailable(_)));
        true
    }

    pub(super) fn begin_record(&mut self) {
        for state in &mut self.roles {
            state.outcome = None;
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.roles
            .iter()
            .any(|it| matches!(it.outcome, Some(Decoded::Failed(_))))
    }

    /// The field's JSON, or else its bytes. `None` if the scan must wait.
    pub(super) fn text<'a>(&'a mut self, field: Field<'a>) -> Option<&'a [u8]> {
        let state = &mut self.roles[field.role as usize];
        if state.outcome.is_none() {
            state.json.clear();
            let attempt = self.decoder.try_decode(field, &mut state.json);
            state.outcome = Some(match (attempt, &self.outage) {
                (Ok(decoded), _) => decoded,
                (_, Some(outage)) => Decoded::Failed(outage.clone()),
                (Err(wanted), _) if state.budget > 0 && !self.stopped => {
                    self.awaited = Some(wanted);
                    return None;
                }
                _ => Decoded::Failed(Error::Invalid(
                    "this request has looked up too many schemas; repeat it".to_owned(),
                )),
            });
            self.bytes += state.json.len();
        }
        Some(if state.outcome == Some(Decoded::Json) {
            &state.json
        } else {
            field.bytes
        })
    }

    /// Adds the outcome of [`Self::text`] to the field's payload.
    pub(super) fn describe(&self, field: Field<'_>, payload: &mut Payload) {
        let state = &self.roles[field.role as usize];
        let format = self.decoder.format_of(field);
        let id = field
            .schema_id()
            .filter(|_| format.is_some() || !field.is_ambiguous());
        payload.schema_id = id.map(|it| it.to_string());
        match &state.outcome {
            Some(Decoded::Json) => {
                payload.decoded = Some(DecodedJson::new(format, &state.json));
            }
            Some(Decoded::Failed(error)) => payload.decode_error = Some(error.to_string()),
            _ => {}
        }
    }
}
