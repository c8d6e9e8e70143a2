//! Writes a message in Protobuf's JSON mapping, but with the schema's field names, with zero
//! values, and with 64-bit integers and decimals as numbers.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::bytes::Bytes;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor,
    ReflectMessage as _, UnknownField, Value,
};

use super::{DECIMAL, budget, is_well_known};
use crate::error::Result;
use crate::formats::descend;
use crate::formats::json::Output;
use crate::formats::logical::write_decimal;
use crate::typed::Meaning;

/// Whether it is written as an object of its fields in every style.
pub(super) fn is_plain(message: &MessageDescriptor) -> bool {
    !["google.protobuf", "google.type", "confluent.type"].contains(&message.package_name())
}

pub(super) fn write(
    pool: &DescriptorPool,
    message: &DynamicMessage,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    let (descriptor, depth) = (message.descriptor(), descend(depth)?);
    let field = |number| {
        message
            .get_field_by_number(number)
            .ok_or("a standard type lacks a field")
    };
    let integer = |number| {
        field(number)?
            .as_i32()
            .ok_or("a standard type was redefined")
    };
    let bytes = |number| {
        field(number)?
            .as_bytes()
            .cloned()
            .ok_or("a standard type was redefined")
    };
    let name = descriptor.full_name();
    match name
        .strip_prefix("google.protobuf.")
        .filter(|_| is_well_known(&descriptor))
    {
        Some("Timestamp" | "Duration" | "FieldMask" | "Struct" | "ListValue") => out.value(message),
        Some("Value") => {
            out.mark(Meaning::Json);
            out.value(message)
        }
        Some(
            "BoolValue" | "BytesValue" | "StringValue" | "FloatValue" | "DoubleValue"
            | "Int32Value" | "Int64Value" | "UInt32Value" | "UInt64Value",
        ) => write_value(pool, &Kind::Bytes, &*field(1)?, depth, out),
        Some("Any") => write_any(
            pool,
            field(1)?.as_str().unwrap_or_default(),
            &bytes(2)?,
            depth,
            out,
        ),
        _ => match name {
            DECIMAL => write_decimal(&bytes(1)?, integer(3)?.into(), out),
            "google.type.Decimal" if out.is_sql => out.value(field(1)?.as_str()),
            "google.type.Date" if out.is_sql => out.value(format_args!(
                "{:04}-{:02}-{:02}",
                integer(1)?,
                integer(2)?,
                integer(3)?
            )),
            "google.type.TimeOfDay" if out.is_sql => {
                let [hours, minutes, seconds, nanos] = [1, 2, 3, 4].map(integer);
                out.value(format_args!(
                    "{:02}:{:02}:{:02}.{:09}",
                    hours?, minutes?, seconds?, nanos?
                ))
            }
            _ => {
                out.raw("{")?;
                write_fields(pool, message, depth, out)?;
                out.raw("}")
            }
        },
    }
}

/// A type that the schema lacks stays bytes.
fn write_any(
    pool: &DescriptorPool,
    url: &str,
    bytes: &Bytes,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    let known = url
        .rsplit('/')
        .next()
        .and_then(|it| pool.get_message_by_name(it));
    out.raw("{")?;
    out.member("@type", |out| out.value(url))?;
    match known
        .map(|it| budget::decode(it, bytes.clone(), depth))
        .transpose()?
    {
        None => out.member("value", |out| out.bytes(bytes))?,
        Some(it) if is_well_known(&it.descriptor()) => {
            out.member("value", |out| write(pool, &it, depth, out))?;
        }
        Some(it) => write_fields(pool, &it, depth, out)?,
    }
    out.raw("}")
}

fn write_fields(
    pool: &DescriptorPool,
    message: &DynamicMessage,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    for field in message.descriptor().fields() {
        write_field(pool, message, &field, depth, out)?;
    }
    for (field, value) in message.extensions() {
        out.member(field.json_name(), |out| {
            write_value(pool, &field.kind(), value, depth, out)
        })?;
    }
    let unknown: BTreeSet<_> = message.unknown_fields().map(UnknownField::number).collect();
    if !unknown.is_empty() {
        out.member("@unknownFields", |out| out.value(unknown))?;
    }
    Ok(())
}

pub(super) fn write_field(
    pool: &DescriptorPool,
    message: &DynamicMessage,
    field: &FieldDescriptor,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    let has_default = || field.field_descriptor_proto().default_value.is_some();
    if !field.supports_presence() || message.has_field(field) || (out.is_sql && has_default()) {
        let value = message.get_field(field);
        out.member(field.name(), |out| {
            write_value(pool, &field.kind(), &value, depth, out)
        })
    } else if out.is_sql {
        // A column without a field would keep its old value.
        out.member(field.name(), |out| out.raw("null"))
    } else {
        Ok(())
    }
}

fn write_value(
    pool: &DescriptorPool,
    kind: &Kind,
    value: &Value,
    depth: usize,
    out: &mut Output<'_>,
) -> Result {
    match value {
        Value::Bool(it) => out.value(it),
        Value::I32(it) => out.value(it),
        Value::I64(it) => out.value(it),
        Value::U32(it) => out.value(it),
        Value::U64(it) => out.value(it),
        Value::F32(it) => out.float(*it),
        Value::F64(it) => out.float(*it),
        Value::String(it) => out.value(it),
        Value::Bytes(it) => out.bytes(it),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(symbol) => out.value(symbol.name()),
            None => out.value(number),
        },
        Value::Message(it) => write(pool, it, depth, out),
        Value::List(items) => out.array(items, |it, out| write_value(pool, kind, it, depth, out)),
        Value::Map(entries) => {
            let field = kind.as_message().and_then(|it| it.get_field(2));
            let kind = field.ok_or("a map has no value type")?.kind();
            out.raw("{")?;
            for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                let key = match key {
                    MapKey::String(it) => it,
                    MapKey::Bool(it) => &it.to_string(),
                    MapKey::I32(it) => &it.to_string(),
                    MapKey::I64(it) => &it.to_string(),
                    MapKey::U32(it) => &it.to_string(),
                    MapKey::U64(it) => &it.to_string(),
                };
                out.member(key, |out| write_value(pool, &kind, value, depth, out))?;
            }
            out.raw("}")
        }
    }
}
