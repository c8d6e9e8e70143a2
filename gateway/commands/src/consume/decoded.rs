//! Decodes the key and the value of a record for `fencepost consume`.

use std::io::{self, Write};

use gateway_client::batches::FetchedRecord;
use gateway_schemas::{Decoded, Decoder, Error, Role, Wanted};

/// The decoded forms of the record that is being printed.
#[derive(Debug, Default)]
pub(super) struct DecodedRecord([DecodedField; 2]);

#[derive(Debug, Default)]
struct DecodedField {
    outcome: Decoded,
    json: Vec<u8>,
}

impl DecodedRecord {
    /// Fails with a schema that must be loaded first.
    pub(super) fn decode(
        &mut self,
        decoder: &mut Decoder,
        record: &FetchedRecord<'_>,
        is_printed: impl Fn(Role) -> bool,
    ) -> Result<(), Wanted> {
        for (DecodedField { outcome, json }, field) in self.0.iter_mut().zip(record.fields()) {
            json.clear();
            *outcome = Decoded::Plain;
            if let Some(field) = field.filter(|it| is_printed(it.role)) {
                *outcome = decoder.try_decode(field, json)?;
                // An outage is retried. It is no reason to print bytes.
                if matches!(outcome, Decoded::Failed(it) if it.is_registry_failure()) {
                    decoder.wanted(field).map_or(Ok(()), Err)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn json(&self, role: Role) -> Option<&[u8]> {
        let field = &self.0[role as usize];
        matches!(field.outcome, Decoded::Json).then_some(&field.json)
    }

    pub(super) fn error(&self, role: Role) -> Option<&Error> {
        match &self.0[role as usize].outcome {
            Decoded::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// Continues a JSON object. The text is copied, because a parser would round its numbers.
    pub(super) fn write_members(&self, out: &mut impl Write) -> io::Result<()> {
        for (role, name) in [(Role::Key, "key"), (Role::Value, "payload")] {
            if let Some(json) = self.json(role) {
                write!(out, ",\"{name}Decoded\":")?;
                out.write_all(json)?;
            } else if let Some(error) = self.error(role) {
                write!(out, ",\"{name}Error\":")?;
                serde_json::to_writer(&mut *out, &error.to_string())?;
            }
        }
        Ok(())
    }
}
