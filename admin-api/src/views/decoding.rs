//! Decodes the keys and values of a scan. The scan pauses while a schema is looked up.

use gateway_schemas::{Decoded, Decoder, Error, Field, Role, SchemaId, Style};

use super::record::{DecodedJson, Payload};

/// The look-ups of one scan, for its keys and for its values.
const LOOK_UPS_MAX: usize = 100;
/// Binary data without a schema can seem to have a new ID in every record.
const COST_OF_MISS: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct Decoding {
    decoder: Decoder,
    awaited: Option<(Role, SchemaId)>,
    look_ups: [usize; 2],
    /// After this failure of the registry, nothing more is looked up.
    outage: Option<Error>,
    /// Those of the current record's key and value.
    outcomes: [Option<Decoded>; 2],
    json: [Vec<u8>; 2],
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
        let Some((role, id)) = self.awaited.take() else {
            return false;
        };
        let error = self.decoder.load(id).await;
        self.look_ups[role as usize] += if error.is_some() { COST_OF_MISS } else { 1 };
        if is_last {
            self.look_ups = [LOOK_UPS_MAX; 2];
        }
        self.outage = error.filter(|it| matches!(it, Error::Unavailable(_)));
        true
    }

    pub(super) fn begin_record(&mut self) {
        self.outcomes = [None, None];
    }

    pub(super) fn has_failed(&self) -> bool {
        self.outcomes
            .iter()
            .any(|it| matches!(it, Some(Decoded::Failed(_))))
    }

    /// The field's JSON, or else its bytes. `None` if the scan must wait.
    pub(super) fn text<'a>(&'a mut self, field: Field<'a>) -> Option<&'a [u8]> {
        let index = field.role as usize;
        let (outcome, json) = (&mut self.outcomes[index], &mut self.json[index]);
        if outcome.is_none() {
            json.clear();
            *outcome = Some(
                match (
                    self.decoder.try_decode(field, Style::Json, json),
                    &self.outage,
                ) {
                    (Ok(decoded), _) => decoded,
                    (_, Some(outage)) => Decoded::Failed(outage.clone()),
                    (Err(id), _) if self.look_ups[index] < LOOK_UPS_MAX => {
                        self.awaited = Some((field.role, id));
                        return None;
                    }
                    _ => Decoded::Failed(Error::Invalid(
                        "this request has looked up too many schemas; repeat it".to_owned(),
                    )),
                },
            );
            self.bytes += json.len();
        }
        Some(if *outcome == Some(Decoded::Json) {
            json
        } else {
            field.bytes
        })
    }

    /// Adds the outcome of [`Self::text`] to the field's payload.
    pub(super) fn describe(&self, field: Field<'_>, payload: &mut Payload) {
        let (index, format) = (field.role as usize, self.decoder.format_of(field));
        let id = field
            .schema_id()
            .filter(|_| format.is_some() || !field.is_ambiguous());
        payload.schema_id = id.map(|it| it.to_string());
        match &self.outcomes[index] {
            Some(Decoded::Json) => {
                payload.decoded = Some(DecodedJson::new(format, &self.json[index]));
            }
            Some(Decoded::Failed(error)) => payload.decode_error = Some(error.to_string()),
            _ => {}
        }
    }
}
