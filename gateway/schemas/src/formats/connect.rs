//! The `schema` and `payload` of Kafka Connect's JSON converter. The schema is translated to Avro,
//! which has the same types.

use serde_json::{Value, json};

use super::avro::Avro;
use super::json::Output;
use crate::error::{Error, Result};
use crate::typed::Typed;

const CACHED_MAX: usize = 16;

pub struct ConnectSchemas {
    /// The latest schemas and their texts, which every record repeats.
    cached: Vec<(String, Avro)>,
    skips_surplus: bool,
}

impl ConnectSchemas {
    /// With `skips_surplus`, a payload may have fields that its schema lacks.
    pub fn new(skips_surplus: bool) -> Self {
        Self {
            cached: Vec::new(),
            skips_surplus,
        }
    }

    /// Replaces the contents of `out` with the payload.
    pub fn decode(&mut self, schema: &str, payload: &str, out: &mut Typed) -> Result<(), Error> {
        let skips_surplus = self.skips_surplus;
        out.json.clear();
        out.marks.clear();
        let out = &mut Output::new(&mut out.json, Some(&mut out.marks));
        let avro = self
            .get(schema)
            .map_err(|it| it.about("invalid Kafka Connect schema"))?;
        avro.convert_connect(payload, skips_surplus, out)
            .map_err(|it| it.about("it does not match its Kafka Connect schema"))
    }

    fn get(&mut self, schema: &str) -> Result<&Avro> {
        let index = self.cached.iter().position(|it| it.0 == schema);
        if index.is_none() {
            let avro = Avro::new(&[to_avro(&serde_json::from_str(schema)?)?])?;
            self.cached.insert(0, (schema.to_owned(), avro));
            self.cached.truncate(CACHED_MAX);
        }
        Ok(&self.cached[index.unwrap_or(0)].1)
    }
}

fn to_avro(schema: &Value) -> Result<Value> {
    let mut avro = match schema["type"].as_str().ok_or("a type is missing")? {
        "int8" | "int16" | "int32" | "int64" => json!({ "type": "long" }),
        "array" => json!({ "type": "array", "items": to_avro(&schema["items"])? }),
        "map" if schema["keys"]["type"] == "string" => {
            json!({ "type": "map", "values": to_avro(&schema["values"])? })
        }
        "map" => Err("only maps with string keys are supported")?,
        "struct" => {
            let fields = schema["fields"].as_array().into_iter().flatten();
            let fields: Value = fields.map(to_field).collect::<Result<_>>()?;
            json!({ "type": "record", "name": "struct", "fields": fields })
        }
        other => json!({ "type": other }),
    };
    avro["connect.name"] = schema["name"].clone();
    avro["connect.parameters"] = schema["parameters"].clone();
    Ok(if schema["optional"] == true {
        json!(["null", avro])
    } else {
        avro
    })
}

fn to_field(schema: &Value) -> Result<Value> {
    let mut field = json!({ "name": schema["field"], "type": to_avro(schema)? });
    if !schema["default"].is_null() {
        field["default"] = schema["default"].clone();
    }
    Ok(field)
}
