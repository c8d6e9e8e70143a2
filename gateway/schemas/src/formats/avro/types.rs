//! The types of an Avro schema. `apache_avro` drops Kafka Connect's attributes, and rejects names
//! and defaults that Java accepts. It therefore gets only the layout, with generated names.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::error::{Result, ensure};
use crate::formats::descend;
use crate::formats::logical::Logical;

/// Types refer to each other by their indexes.
pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum(Vec<String>),
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Vec<Field>),
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) index: usize,
    /// In JSON.
    pub(super) default: Option<String>,
}

pub(super) struct Type {
    /// The full name, or else the name of the kind.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) logical: Logical,
}

#[derive(Default)]
pub(super) struct Types {
    pub(super) all: Vec<Type>,
    named: BTreeMap<String, usize>,
    /// The types in the order of the layout, which begins with the root.
    used: Vec<usize>,
}

/// The name of a type, field or symbol in the layout.
pub(super) fn generated_name(index: usize) -> String {
    format!("n{index}")
}

fn text<'a>(schema: &'a Value, key: &str) -> Result<&'a str> {
    Ok(schema[key]
        .as_str()
        .ok_or_else(|| format!("{key:?} is missing"))?)
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

impl Types {
    /// The types of all schemas, and the layout of the last.
    pub(super) fn parse(schemas: &[Value]) -> Result<(Self, Value)> {
        let (mut types, mut root) = (Self::default(), 0);
        for schema in schemas {
            root = types.add(schema, "")?;
        }
        let mut numbers = BTreeMap::new();
        let layout = types.layout(root, &mut numbers, 0)?;
        types.used = numbers.keys().copied().collect();
        types.used.sort_by_key(|it| numbers[it]);
        Ok((types, layout))
    }

    pub(super) fn root(&self) -> &Type {
        &self.all[self.used[0]]
    }

    /// What the layout omits, and a reader depends on.
    pub(super) fn meanings(&self) -> impl Iterator<Item = (Logical, Vec<&String>)> {
        self.used.iter().map(|index| {
            let Type {
                name,
                kind,
                logical,
            } = &self.all[*index];
            let mut names = vec![name];
            match kind {
                Kind::Enum(symbols) => names.extend(symbols),
                Kind::Record(fields) => names.extend(fields.iter().map(|it| &it.name)),
                _ => {}
            }
            (*logical, names)
        })
    }

    /// Whether a union has several branches besides null.
    pub(super) fn is_choice(&self, branches: &[usize]) -> bool {
        branches
            .iter()
            .filter(|it| !matches!(self.all[**it].kind, Kind::Null))
            .nth(1)
            .is_some()
    }

    fn push(&mut self, name: &str, kind: Kind, schema: &Value) -> usize {
        self.all.push(Type {
            name: name.to_owned(),
            kind,
            logical: Logical::of(schema),
        });
        self.all.len() - 1
    }

    /// The JSON parser has limited the depth.
    fn add(&mut self, schema: &Value, namespace: &str) -> Result<usize> {
        let name = match schema {
            Value::String(name) => name,
            Value::Array(branches) => {
                let branches = branches.iter().map(|it| self.add(it, namespace));
                let kind = Kind::Union(branches.collect::<Result<_>>()?);
                return Ok(self.push("union", kind, schema));
            }
            _ if schema["type"].is_object() || schema["type"].is_array() => {
                return self.add(&schema["type"], namespace);
            }
            _ => text(schema, "type")?,
        };
        let kind = match name {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "int" => Kind::Int,
            "long" => Kind::Long,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "bytes" => Kind::Bytes,
            "string" => Kind::String,
            "array" if schema.is_object() => Kind::Array(self.add(&schema["items"], namespace)?),
            "map" if schema.is_object() => Kind::Map(self.add(&schema["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" if schema.is_object() => {
                return self.add_named(schema, namespace);
            }
            _ => {
                let index = self
                    .named
                    .get(&full_name(name, namespace))
                    .or(self.named.get(name));
                return Ok(*index.ok_or_else(|| format!("the type {name} is not defined"))?);
            }
        };
        Ok(self.push(name, kind, schema))
    }

    fn add_named(&mut self, schema: &Value, namespace: &str) -> Result<usize> {
        let name = full_name(
            text(schema, "name")?,
            schema["namespace"].as_str().unwrap_or(namespace),
        );
        ensure(
            name.len() <= 1_000,
            "a name exceeds the limit of 1,000 bytes",
        )?;
        // Its fields may refer to it.
        let index = self.push(&name, Kind::Null, schema);
        self.named.insert(name.clone(), index);
        let namespace = name.rsplit_once('.').unwrap_or_default().0;
        self.all[index].kind = match text(schema, "type")? {
            "fixed" => Kind::Fixed(serde_json::from_value(schema["size"].clone())?),
            "enum" => Kind::Enum(serde_json::from_value(schema["symbols"].clone())?),
            _ => {
                let fields = schema["fields"]
                    .as_array()
                    .ok_or("a record has no fields")?;
                let mut names = BTreeSet::new();
                let fields = fields.iter().map(|field| {
                    let name = text(field, "name")?;
                    ensure(
                        names.insert(name),
                        format_args!("two fields are named {name}"),
                    )?;
                    Ok(Field {
                        name: name.to_owned(),
                        index: self
                            .add(&field["type"], namespace)
                            .map_err(|it| it.within(name))?,
                        default: field.get("default").map(Value::to_string),
                    })
                });
                Kind::Record(fields.collect::<Result<_>>()?)
            }
        };
        Ok(index)
    }

    /// `numbers` has the types that were written before. Only named ones occur twice.
    fn layout(
        &self,
        index: usize,
        numbers: &mut BTreeMap<usize, usize>,
        depth: usize,
    ) -> Result<Value> {
        if let Some(number) = numbers.get(&index) {
            return Ok(generated_name(*number).into());
        }
        let (name, depth) = (generated_name(numbers.len()), descend(depth)?);
        numbers.insert(index, numbers.len());
        let mut child = |index: &usize| self.layout(*index, numbers, depth);
        Ok(match &self.all[index].kind {
            Kind::Fixed(size) => json!({ "type": "fixed", "name": name, "size": size }),
            Kind::Enum(symbols) => {
                let symbols: Value = (0..symbols.len()).map(generated_name).collect();
                json!({ "type": "enum", "name": name, "symbols": symbols })
            }
            Kind::Array(items) => json!({ "type": "array", "items": child(items)? }),
            Kind::Map(values) => json!({ "type": "map", "values": child(values)? }),
            Kind::Union(branches) => branches.iter().map(child).collect::<Result<_>>()?,
            Kind::Record(fields) => {
                let fields = fields.iter().enumerate().map(|(n, it)| {
                    Ok(json!({ "name": generated_name(n), "type": child(&it.index)? }))
                });
                let fields: Value = fields.collect::<Result<_>>()?;
                json!({ "type": "record", "name": name, "fields": fields })
            }
            _ => self.all[index].name.as_str().into(),
        })
    }
}
