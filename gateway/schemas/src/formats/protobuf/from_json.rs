//! Converts JSON to a message. `prost_reflect` reads Protobuf's JSON mapping, so this only expands
//! decimals, and checks what that would let pass.

use prost_reflect::{Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::value::RawValue;

use super::{DECIMAL, is_well_known};
use crate::error::{Result, ensure};
use crate::formats::descend;
use crate::formats::json::{Object, Output, parse};
use crate::formats::logical::parse_decimal;

pub(super) fn convert(descriptor: &MessageDescriptor, json: &str) -> Result<DynamicMessage> {
    let mut standard = Vec::with_capacity(json.len());
    let kind = Kind::Message(descriptor.clone());
    expand(&kind, json, 0, &mut Output::new(&mut standard, None))?;
    read(descriptor, str::from_utf8(&standard)?)
}

/// The library's errors name no field, so this finds the one that fails alone.
fn read(descriptor: &MessageDescriptor, json: &str) -> Result<DynamicMessage> {
    let read_whole = |json: &str| {
        let mut parser = serde_json::Deserializer::from_str(json);
        DynamicMessage::deserialize(descriptor.clone(), &mut parser)
    };
    let error = match read_whole(json) {
        Ok(message) => return Ok(message),
        Err(error) => error.to_string(),
    };
    for (name, value) in serde_json::from_str::<Object<'_>>(json).unwrap_or_default() {
        if read_whole(&format!("{{{}:{value}}}", serde_json::to_string(&name)?)).is_ok() {
            continue;
        }
        let field = descriptor.get_field_by_name(&name);
        let inner = field
            .filter(|it| !it.is_list() && !it.is_map())
            .and_then(|it| {
                let kind = it.kind();
                read(
                    kind.as_message().filter(|it| !is_well_known(it))?,
                    value.get(),
                )
                .err()
            });
        // The position refers to the expanded JSON.
        let reason = error.rsplit_once(" at line ").map_or(&*error, |it| it.0);
        return Err(inner.unwrap_or_else(|| reason.into()).within(&name));
    }
    Err(error.into())
}

fn expand(kind: &Kind, json: &str, depth: usize, out: &mut Output<'_>) -> Result {
    let Some(message) = kind
        .as_message()
        .filter(|it| !is_well_known(it) && json != "null")
    else {
        // As text, a number does not pass through a double, which would round it.
        let is_number = json.starts_with(|it: char| it == '-' || it.is_ascii_digit());
        return match kind {
            Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64
                if is_number =>
            {
                out.value(json)
            }
            Kind::Float if json.parse().is_ok_and(f32::is_finite) => out.value(json),
            _ => out.raw(json),
        };
    };
    out.raw("{")?;
    if message.full_name() == DECIMAL && !json.starts_with('{') {
        let it = parse_decimal(json, None)?;
        out.member("value", |out| out.bytes(&it.unscaled))?;
        out.member("precision", |out| out.value(it.precision))?;
        out.member("scale", |out| out.value(it.scale))?;
        return out.raw("}");
    }
    let (object, depth): (Object<'_>, _) = (parse(json, "an object")?, descend(depth)?);
    for field in message
        .fields()
        .filter(|it| it.cardinality() == Cardinality::Required)
    {
        let value = object.get(field.name()).or(object.get(field.json_name()));
        ensure(value.is_some_and(|it| it.get() != "null"), "it is missing")
            .map_err(|it| it.within(field.name()))?;
    }
    for (name, value) in &object {
        let field = if message.is_map_entry() {
            message.get_field(2)
        } else {
            message
                .get_field_by_name(name)
                .or_else(|| message.get_field_by_json_name(name))
        };
        out.member(name, |out| expand_field(field, value.get(), depth, out))?;
    }
    out.raw("}")
}

fn expand_field(
    field: Option<FieldDescriptor>,
    json: &str,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    match field {
        Some(field) if field.is_list() && json != "null" => {
            let items: Vec<&RawValue> = parse(json, "an array")?;
            out.array(&items, |it, out| {
                expand(&field.kind(), it.get(), depth, out)
            })
        }
        Some(field) => expand(&field.kind(), json, depth, out),
        None => out.raw(json),
    }
}
