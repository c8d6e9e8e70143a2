//! Finds the topics whose consumers need a schema registry.

use std::ops::ControlFlow;

use bytes::Bytes;
use gateway_client::batches::{ReadOptions, read};
use gateway_schemas::Role;

const SAMPLE_RECORDS: usize = 100;

/// A note if most keys or values at the start of a partition have a registry's framing.
pub(super) fn registry_note(records: Bytes) -> Option<String> {
    let options = ReadOptions {
        position: 0,
        end_offset: i64::MAX,
        last_stable_offset: 0,
        aborted: Vec::new(),
        shows_all: false,
    };
    // For keys and for values: how many more are framed than not, and an example.
    let (mut count, mut found) = (0, [(0, None); 2]);
    let sampled = read(records, &options, |record| {
        for field in record.fields().into_iter().flatten() {
            let (lead, example) = &mut found[field.role as usize];
            let id = field
                .schema_id()
                .filter(|_| field.role == Role::Value || !field.is_ambiguous());
            *lead += if id.is_some() || field.is_glue() {
                1
            } else {
                -1
            };
            *example = example.or(id);
        }
        count += 1;
        if count < SAMPLE_RECORDS {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    // Another check reports an invalid batch.
    drop(sampled);
    Some(match found.iter().rfind(|it| it.0 > 0)?.1 {
        Some(id) => format!(
            "its records seem to need a schema registry, such as for ID {id}; keep the registry \
             or its IDs, and pass both registries to verify"
        ),
        None => "its records seem to need the schema registry of AWS Glue".to_owned(),
    })
}
