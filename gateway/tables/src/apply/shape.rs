//! Recognizes a value that has another shape than its table.

use std::borrow::Cow;

use serde::Deserialize;

use super::columns::Column;

const DEBEZIUM_ADVICE: &str = "use Debezium's ExtractNewRecordState transformation with \
    delete.tombstone.handling.mode=tombstone, or in older versions drop.tombstones=false";

/// Whether Debezium's `rewrite` mode has turned a deletion into this value.
fn is_rewritten_deletion(value: &str) -> bool {
    #[derive(Deserialize)]
    struct Rewritten<'a> {
        #[serde(rename = "__deleted")]
        deleted: &'a str,
    }
    serde_json::from_str(value).is_ok_and(|it: Rewritten<'_>| it.deleted == "true")
}

/// Why skipping a value's `unknown` fields would drop the row's own data, if it would.
pub(super) fn wrong_form<'a>(
    value: &str,
    columns: &[Column],
    fields: &[bool],
    unknown: &(impl Iterator<Item = Cow<'a, str>> + Clone),
) -> Option<String> {
    fn lower(name: &str) -> impl Iterator<Item = char> {
        name.chars().flat_map(char::to_lowercase)
    }
    let first = unknown.clone().next()?;
    let columns_with = |has_field: bool| {
        let all = columns.iter().zip(fields);
        all.filter_map(move |(column, it)| (*it == has_field).then_some(column))
    };
    let is_unknown = |name: &str| unknown.clone().any(|it| it == name);
    if is_unknown("__deleted") && is_rewritten_deletion(value) {
        return Some(format!(
            "the value is a deletion, not a row; {DEBEZIUM_ADVICE}"
        ));
    }
    for Column { name, .. } in columns_with(false).filter(|it| !it.is_generated && !it.is_key) {
        if let Some(field) = unknown.clone().find(|it| lower(it).eq(lower(name))) {
            return Some(format!(
                "the field {field:?} differs in case from the column {name:?}; rename one of them"
            ));
        }
    }
    if fields.contains(&true) && columns_with(true).all(|it| it.is_key) {
        let object: serde_json::Value = serde_json::from_str(value).ok()?;
        let holds_row = |name: &Cow<'_, str>| {
            columns_with(false).any(|it| object[&**name].get(&it.name).is_some())
        };
        return unknown.clone().find(holds_row).map(|name| {
            format!("the value is an envelope with the row in {name:?}; send a flat object")
        });
    }
    (!fields.contains(&true)).then(|| {
        format!(
            "none of the value's fields, such as {first:?}, is a column; add the columns, or send \
             the row as a flat object with their exact names"
        )
    })
}
