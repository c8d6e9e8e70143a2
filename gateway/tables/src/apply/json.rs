//! Takes JSON apart without copying it, and without rounding its numbers.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

struct Parts<F>(F);

impl<'de, F: FnMut(&'de str, &'de str)> Visitor<'de> for Parts<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            self.0(name.get(), value.get());
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            self.0("", item.get());
        }
        Ok(())
    }
}

/// Visits the JSON of each name and value of an object.
pub(super) fn each_member<'a>(
    json: &'a str,
    visit: impl FnMut(&'a str, &'a str),
) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_map(Parts(visit))?;
    parser.end()
}

/// The same for a valid object or array, until `visit` fails. Elements have no names.
pub(super) fn each_part<'a>(
    json: &'a str,
    mut visit: impl FnMut(&'a str, &'a str) -> Result<(), String>,
) -> Result<(), String> {
    let mut result = Ok(());
    let parts = Parts(|name, value| {
        if result.is_ok() {
            result = visit(name, value);
        }
    });
    let parsed = serde_json::Deserializer::from_str(json).deserialize_any(parts);
    parsed.map_err(|it| it.to_string()).and(result)
}

/// The contents of a valid string, or else the JSON itself.
pub(super) fn text_of(json: &str) -> Result<Cow<'_, str>, String> {
    match json.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
        Some(escaped) if escaped.contains('\\') => {
            (serde_json::from_str(json).map(Cow::Owned)).map_err(|it| it.to_string())
        }
        contents => Ok(contents.unwrap_or(json).into()),
    }
}

pub(super) fn is_number(json: &str) -> bool {
    json.starts_with(|it: char| it == '-' || it.is_ascii_digit())
}

/// Where `part` begins, if it is a slice of `whole`.
pub(super) fn offset_in(whole: &str, part: &str) -> Option<usize> {
    let at = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    (at + part.len() <= whole.len()).then_some(at)
}

/// Decodes UTF-8, without the byte order mark that the first line of a file may have.
pub(super) fn utf8(bytes: &[u8], what: impl fmt::Display) -> Result<&str, String> {
    if bytes.starts_with(&[0]) {
        return Err(format!(
            "the {what} is binary; see --schema-registry and --key-format"
        ));
    }
    let text = str::from_utf8(bytes).map_err(|_| format!("the {what} is not UTF-8"))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}
