//! Converts JSON to an Avro value. It rejects what the type cannot hold.

use std::cell::Cell;
use std::str::FromStr;

use apache_avro::types::Value;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::value::RawValue;
use uuid::Uuid;

use super::types::{Field, Kind, Type, Types, generated_name};
use crate::error::{Invalid, Result, ensure};
use crate::formats::descend;
use crate::formats::json::{Object, mismatch, parse};
use crate::formats::logical::{Logical, parse_decimal};

/// The bytes that one conversion may examine. Nested unions and defaults can multiply its work.
const WORK_MAX: usize = 256 << 20;
const WORK_PER_VALUE: usize = 128;

/// How the JSON spells bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// In Base64, except for logical types.
    Own,
    /// In Base64, even a decimal, unless that is a number.
    Connect { skips_surplus: bool },
    /// With a character for each byte, as a default in a schema.
    Default,
}

#[derive(Clone, Copy)]
struct Converter<'a> {
    types: &'a Types,
    dialect: Dialect,
    depth: usize,
    work: &'a Cell<usize>,
}

pub(super) fn convert(types: &Types, json: &str, dialect: Dialect) -> Result<Value> {
    Converter {
        types,
        dialect,
        depth: 0,
        work: &Cell::new(0),
    }
    .value(types.root(), json)
}

fn float<T: FromStr + Into<f64> + Copy>(json: &str) -> Result<T> {
    let number = match json {
        r#""NaN""# | r#""Infinity""# | r#""-Infinity""# => json.trim_matches('"').parse().ok(),
        _ => json.parse().ok().filter(|it: &T| (*it).into().is_finite()),
    };
    number.ok_or_else(|| mismatch(json, "a floating-point number"))
}

impl Converter<'_> {
    fn child(self, index: usize, json: &str) -> Result<Value> {
        self.work.update(|it| it + json.len() + WORK_PER_VALUE);
        ensure(
            self.work.get() <= WORK_MAX,
            "it has too many values, or ambiguous unions",
        )?;
        Self {
            depth: descend(self.depth)?,
            ..self
        }
        .value(&self.types.all[index], json)
    }

    fn value(self, of: &Type, json: &str) -> Result<Value> {
        Ok(match &of.kind {
            Kind::Null => parse(json, "null").map(|()| Value::Null)?,
            Kind::Boolean => Value::Boolean(parse(json, "true or false")?),
            Kind::Int => {
                let number = of.logical.parse_integer(json)?.try_into();
                Value::Int(number.map_err(|_| mismatch(json, "a 32-bit integer"))?)
            }
            Kind::Long => Value::Long(of.logical.parse_integer(json)?),
            Kind::Float => Value::Float(float(json)?),
            Kind::Double => Value::Double(float(json)?),
            Kind::String => Value::String(parse(json, "a string")?),
            Kind::Bytes => Value::Bytes(self.bytes(of.logical, json, 0)?),
            Kind::Fixed(size) => {
                let bytes = self.bytes(of.logical, json, *size)?;
                ensure(bytes.len() == *size, format_args!("expected {size} bytes"))?;
                Value::Fixed(*size, bytes)
            }
            Kind::Enum(symbols) => {
                let symbol: String = parse(json, "a string")?;
                let index = symbols.iter().position(|it| *it == symbol);
                let index = index.ok_or_else(|| mismatch(json, &symbols.join(" or ")))?;
                Value::Enum(index.try_into()?, generated_name(index))
            }
            Kind::Array(index) => {
                let items = parse::<Vec<&RawValue>>(json, "an array")?.into_iter();
                Value::Array(
                    items
                        .map(|it| self.child(*index, it.get()))
                        .collect::<Result<_>>()?,
                )
            }
            Kind::Map(index) => {
                let entries = parse::<Object<'_>>(json, "an object")?.into_iter();
                let entries = entries.map(|(key, it)| Ok((key, self.child(*index, it.get())?)));
                Value::Map(entries.collect::<Result<_>>()?)
            }
            Kind::Union(branches) => self.union(branches, json)?,
            Kind::Record(fields)
                if of.logical == Logical::VariableDecimal && !json.starts_with('{') =>
            {
                let it = parse_decimal(json, None)?;
                let (scale, value) = (it.scale, BASE64_STANDARD.encode(it.unscaled));
                self.record(fields, &format!(r#"{{"scale":{scale},"value":"{value}"}}"#))?
            }
            Kind::Record(fields) => self.record(fields, json)?,
        })
    }

    /// A decimal is extended to `size`.
    fn bytes(self, logical: Logical, json: &str, size: usize) -> Result<Vec<u8>> {
        if let Logical::Decimal { scale, precision } = logical
            && (self.dialect == Dialect::Own || !json.starts_with('"'))
        {
            let it = parse_decimal(json, Some(scale))?;
            ensure(
                it.precision <= precision,
                format_args!("{json} has over {precision} digits"),
            )?;
            let sign = (it.unscaled[0].cast_signed() >> 7).cast_unsigned();
            let padding = u16::try_from(size.saturating_sub(it.unscaled.len()))?;
            return Ok([vec![sign; padding.into()], it.unscaled].concat());
        }
        let text: String = parse(json, "a string")?;
        Ok(match (self.dialect, logical) {
            (Dialect::Default, _) => text.chars().map(u8::try_from).collect::<Result<_, _>>()?,
            (_, Logical::Uuid) => Uuid::parse_str(&text)?.into(),
            _ => BASE64_STANDARD
                .decode(text)
                .map_err(|_| mismatch(json, "Base64"))?,
        })
    }

    fn record(self, fields: &[Field], json: &str) -> Result<Value> {
        let mut given: Object<'_> = parse(json, "an object")?;
        let is_connect = matches!(self.dialect, Dialect::Connect { .. });
        let values = fields.iter().enumerate().map(|(n, field)| {
            let is_optional = matches!(self.types.all[field.index].kind, Kind::Union(_));
            // Kafka Connect takes a required field's null for a missing one.
            let json = (given.remove(&field.name))
                .filter(|it| !is_connect || is_optional || it.get() != "null");
            let value = match (json, &field.default) {
                (Some(json), _) => self.child(field.index, json.get()),
                (_, Some(json)) if is_connect => self.child(field.index, json),
                (_, Some(json)) => Self {
                    dialect: Dialect::Default,
                    ..self
                }
                .child(field.index, json),
                _ => self
                    .child(field.index, "null")
                    .map_err(|_| "it is missing".into()),
            };
            Ok((
                generated_name(n),
                value.map_err(|it| it.within(&field.name))?,
            ))
        });
        let values = values.collect::<Result<_>>()?;
        let reason = match self.dialect {
            Dialect::Connect {
                skips_surplus: true,
            } => return Ok(Value::Record(values)),
            Dialect::Connect { .. } => "the schema has no such field; see --ignore-unknown-fields",
            _ => "the schema has no such field",
        };
        match given.keys().next() {
            Some(name) => Err(Invalid::from(reason).within(name)),
            None => Ok(Value::Record(values)),
        }
    }

    /// Takes `{"BRANCH": VALUE}`, or a value that only one branch holds best.
    fn union(self, branches: &[usize], json: &str) -> Result<Value> {
        let of = |n: usize| &self.types.all[branches[n]];
        let branch = |n: usize, json: &str| -> Result<Value> {
            Ok(Value::Union(
                n.try_into()?,
                Box::new(self.child(branches[n], json)?),
            ))
        };
        let named = || {
            let object = serde_json::from_str::<Object<'_>>(json)
                .ok()
                .filter(|it| it.len() == 1)?;
            (0..branches.len()).find_map(|n| Some(branch(n, object.get(&of(n).name)?.get())))
        };
        if self.types.is_choice(branches)
            && let Some(result) = named()
        {
            return result;
        }
        let mut order: Vec<_> = (0..branches.len()).collect();
        order.retain(|n| matches!(of(*n).kind, Kind::Null) == (json == "null"));
        // These would round a number, or take a word for Base64. A default is of the first branch.
        order.sort_by_key(|n| match of(*n).kind {
            _ if self.dialect == Dialect::Default => 0,
            Kind::Bytes | Kind::Fixed(_) | Kind::Map(_) => 1,
            Kind::Double => 2,
            Kind::Float => 3,
            _ => 0,
        });
        let mut errors = Vec::new();
        let mut fits = order
            .into_iter()
            .filter_map(|n| Some((of(n), branch(n, json).map_err(|it| errors.push(it)).ok()?)));
        let is_record =
            |it: &Type| matches!(it.kind, Kind::Record(_)) && self.dialect == Dialect::Own;
        match fits.next() {
            Some((first, _)) if is_record(first) && fits.any(|it| is_record(it.0)) => Err(format!(
                "several records fit; name one, as in {{{:?}: ...}}",
                first.name
            )
            .into()),
            Some((_, value)) => Ok(value),
            None => named().unwrap_or_else(|| {
                let deepest = errors.into_iter().max_by_key(|it| it.path.len());
                Err(deepest.unwrap_or_else(|| mismatch(json, "a branch of the union")))
            }),
        }
    }
}
