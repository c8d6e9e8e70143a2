//! Converts JSON to a message. `prost_reflect` reads Protobuf's JSON mapping, so this only expands
//! decimals, and checks what that would let pass.

use prost_reflect::{Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::value::RawValue;

use super::{DECIMAL, is_well_known};
use crate::decoder::Style;
use crate::error::{Result, ensure};
use crate::formats::descend;
use crate::formats::json::{Object, Output, parse};
use crate::formats::logical::parse_decimal;

pub(super) fn convert(descriptor: &MessageDescriptor, json: &str) -> Result<DynamicMessage> {
    let mut standard = Vec::with_capacity(json.len());
    let kind = Kind::Message(descriptor.clone());
    expand(&kind, json, 0, &mut Output::new(&mut standard, Style::Json))?;
    let mut parser = serde_json::Deserializer::from_slice(&standard);
    Ok(DynamicMessage::deserialize(
        descriptor.clone(),
        &mut parser,
    )?)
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
