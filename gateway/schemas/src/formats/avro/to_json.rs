//! Writes an Avro value as JSON. Its reader has limited its depth.

use std::collections::BTreeMap;

use apache_avro::types::Value;

use super::types::{Kind, Type, Types};
use crate::error::Result;
use crate::formats::json::Output;
use crate::formats::logical::{Logical, UNCHANGED, write_decimal};
use crate::hex;
use crate::typed::Meaning;

pub(super) fn write(types: &Types, of: &Type, value: &Value, out: &mut Output<'_>) -> Result {
    let child = |index: usize, value: &Value, out: &mut Output<'_>| {
        write(types, &types.all[index], value, out)
    };
    match (&of.kind, value) {
        (_, Value::Null) => out.raw("null"),
        (_, Value::Boolean(it)) => out.value(it),
        (_, Value::Int(it)) => of.logical.write_integer((*it).into(), out),
        (_, Value::Long(it)) => of.logical.write_integer(*it, out),
        (_, Value::Float(it)) => out.float(*it),
        (_, Value::Double(it)) => out.float(*it),
        (_, Value::Bytes(it) | Value::Fixed(_, it)) => of.logical.write_bytes(it, out),
        (_, Value::String(it)) if out.is_sql && of.logical == Logical::Json => {
            out.mark(Meaning::Json);
            out.json(it.as_bytes()).or_else(|_| out.value(it))
        }
        (_, Value::String(it)) => out.value(it),
        (Kind::Enum(symbols), Value::Enum(index, _)) => out.value(&symbols[*index as usize]),
        (_, Value::Array(items))
            if out.is_sql
                && items
                    .iter()
                    .map(integer)
                    .eq(UNCHANGED.iter().map(|it| Some((*it).into()))) =>
        {
            out.value(UNCHANGED)
        }
        (Kind::Array(index), Value::Array(items)) => {
            out.array(items, |it, out| child(*index, it, out))
        }
        (Kind::Map(index), Value::Map(entries)) => {
            out.raw("{")?;
            for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                out.member(key, |out| child(*index, value, out))?;
            }
            out.raw("}")
        }
        (Kind::Union(branches), Value::Union(branch, value)) => {
            let index = branches[*branch as usize];
            if out.is_sql || matches!(**value, Value::Null) || !types.is_choice(branches) {
                return child(index, value, out);
            }
            out.raw("{")?;
            out.member(&types.all[index].name, |out| child(index, value, out))?;
            out.raw("}")
        }
        (Kind::Record(fields), Value::Record(values)) => {
            if let Some(result) = write_scalar(of.logical, values, out) {
                return result;
            }
            out.raw("{")?;
            for (field, (_, value)) in fields.iter().zip(values) {
                out.member(&field.name, |out| child(field.index, value, out))?;
            }
            out.raw("}")
        }
        _ => Err("the value has another type than its schema".into()),
    }
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Int(it) => Some((*it).into()),
        Value::Long(it) => Some(*it),
        Value::Union(_, it) => integer(it),
        _ => None,
    }
}

/// Writes one of Debezium's records that stand for a single value. `None` for other records.
fn write_scalar(
    logical: Logical,
    fields: &[(String, Value)],
    out: &mut Output<'_>,
) -> Option<Result> {
    let [first, second] = fields
        .first_chunk()?
        .each_ref()
        .map(|(_, value)| match value {
            Value::Union(_, value) => &**value,
            value => value,
        });
    Some(match (logical, first, second) {
        (Logical::VariableDecimal, scale, Value::Bytes(it)) => {
            write_decimal(it, integer(scale)?, out)
        }
        (Logical::Point, Value::Double(x), Value::Double(y)) if out.is_sql => {
            out.value(format_args!("({x},{y})"))
        }
        (Logical::Geometry, Value::Bytes(wkb), srid) if out.is_sql => out.value(format_args!(
            "SRID={};{}",
            integer(srid).unwrap_or(0),
            hex(wkb)
        )),
        _ => return None,
    })
}
