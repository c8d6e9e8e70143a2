//! The `schema` and `payload` of Kafka Connect's JSON converter. The schema is translated to Avro,
//! which has the same types.

use serde_json::{Value, json};

use super::avro::Avro;
use super::json::Output;
use crate::decoder::Style;
use crate::error::{Error, Result};

const CACHED_MAX: usize = 16;

/// The latest schemas and their texts, which every record repeats.
#[derive(Default)]
pub struct ConnectSchemas(Vec<(String, Avro)>);

impl ConnectSchemas {
    /// Appends the payload in [`Style::Sql`].
    pub fn decode(&mut self, schema: &str, payload: &str, out: &mut Vec<u8>) -> Result<(), Error> {
        let avro = self
            .get(schema)
            .map_err(|it| it.about("invalid Kafka Connect schema"))?;
        avro.convert_connect(payload, &mut Output::new(out, Style::Sql))
            .map_err(|it| it.about("it does not match its Kafka Connect schema"))
    }

    fn get(&mut self, schema: &str) -> Result<&Avro> {
        let index = self.0.iter().position(|it| it.0 == schema);
        if index.is_none() {
            let avro = Avro::new(&[to_avro(&serde_json::from_str(schema)?)?])?;
            self.0.insert(0, (schema.to_owned(), avro));
            self.0.truncate(CACHED_MAX);
        }
        Ok(&self.0[index.unwrap_or(0)].1)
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
            let fields = fields.map(|it| Ok(json!({ "name": it["field"], "type": to_avro(it)? })));
            let fields: Value = fields.collect::<Result<_>>()?;
            json!({ "type": "record", "name": "struct", "fields": fields })
        }
        other => json!({ "type": other }),
    };
    avro["connect.name"] = schema["name"].clone();
    avro["connect.parameters"] = schema["parameters"].clone();
    Ok(json!(["null", avro]))
}
