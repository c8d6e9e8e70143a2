//! Limits, and a seeded search for input that panics or changes in a round trip.

use std::sync::Arc;

use serde_json::json;

use crate::Field;
use crate::formats::Codec;
use crate::schema::Source;

const AVRO: &str = r#"{"type":"record","name":"a-b.T","fields":[
{"name":"n","type":"long"}, {"name":"f","type":"float","default":null},
{"name":"d","type":{"type":"fixed","name":"D","size":13,"logicalType":"decimal","scale":2}},
{"name":"t","type":{"type":"long","logicalType":"timestamp-micros"}},
{"name":"day","type":{"type":"int","connect.name":"io.debezium.time.Date"}},
{"name":"u","type":["null","string","bytes",{"type":"enum","name":"E","symbols":["a b"]}]},
{"name":"m","type":{"type":"map","values":{"type":"array","items":["null","T"]}}}]}"#;
const AVRO_VALUE: &str = concat!(
    r#"{"n":9007199254740993,"f":"NaN","d":-1234567890123456789012.30,"#,
    r#""t":"9999-12-31T23:59:59.999999Z","day":"1969-12-31","u":{"a-b.E":"a b"},"m":{"k":[null]}}"#
);
const PROTOBUF: &str = r#"syntax = "proto3"; import "confluent/type/decimal.proto";
import "google/protobuf/timestamp.proto"; import "google/protobuf/any.proto";
message T { uint64 n = 1 [(confluent.field_meta) = { doc: "x" }]; map<int32, double> m = 2;
repeated confluent.type.Decimal d = 3; google.protobuf.Timestamp t = 4; repeated bytes b = 5;
oneof o { google.protobuf.Any any = 6; T next = 7; } }"#;
const PROTOBUF_VALUE: &str = concat!(
    r#"{"n":18446744073709551615,"m":{"-1":0.1},"d":[1.50],"t":"2024-01-01T00:00:00Z","#,
    r#""b":["AP8="],"any":{"@type":"type.googleapis.com/T","n":0,"m":{},"d":[],"b":[]}}"#
);

fn codec(format: &str, schema: &str) -> Option<Codec> {
    let document = Arc::new(serde_json::from_value(json!({ "schema": schema })).unwrap());
    Codec::new(
        format,
        &[Source {
            name: String::new(),
            document,
        }],
    )
    .ok()
}

fn encode(codec: &Codec, json: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = vec![0, 0, 0, 0, 1];
    codec
        .encode(json, None, &mut out)
        .map_err(|it| it.about("").to_string())?;
    Ok(out)
}

fn decode(codec: &Codec, bytes: &[u8], is_sql: bool) -> Result<String, String> {
    let (mut out, [field, _]) = (Vec::new(), Field::pair(Some(bytes), None, [None; 2]));
    let frame = field.and_then(Field::frame).ok_or("no ID")?;
    codec
        .decode(frame, &mut out, is_sql.then_some(&mut Vec::new()))
        .map_err(|it| it.about("").to_string())?;
    serde_json::from_slice::<serde::de::IgnoredAny>(&out).unwrap();
    Ok(String::from_utf8(out).unwrap())
}

fn mutate(random: &mut fastrand::Rng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..random.u8(1..4) {
        let [at, from] = [(); 2].map(|()| random.usize(..bytes.len()));
        match random.u8(..4) {
            0 => bytes[at] = random.u8(..),
            1 => bytes[at] = bytes[from],
            2 => drop(bytes.remove(at)),
            _ => bytes.insert(at, bytes[from]),
        }
    }
    bytes
}

#[test]
fn mutated_records_and_schemas_are_rejected_or_survive_a_round_trip() {
    let seeds = std::env::var("SCHEMA_FUZZ_SEEDS").map_or(1_000, |it| it.parse().unwrap());
    for (format, schema, json) in [
        ("AVRO", AVRO, AVRO_VALUE),
        ("PROTOBUF", PROTOBUF, PROTOBUF_VALUE),
    ] {
        let valid = codec(format, schema).unwrap();
        let (bytes, mut survivors) = (encode(&valid, json.as_bytes()).unwrap(), 0);
        assert_eq!(decode(&valid, &bytes, false).unwrap(), json);
        for seed in 0..seeds {
            let random = &mut fastrand::Rng::with_seed(seed);
            let changed = codec(
                format,
                &String::from_utf8_lossy(&mutate(random, schema.as_bytes())),
            );
            for codec in changed.iter().chain([&valid]) {
                let encoded = encode(codec, &mutate(random, json.as_bytes()));
                for bytes in encoded.into_iter().chain([mutate(random, &bytes)]) {
                    drop(decode(codec, &bytes, true));
                    let Ok(first) = decode(codec, &bytes, false) else {
                        continue;
                    };
                    let second =
                        encode(codec, first.as_bytes()).and_then(|it| decode(codec, &it, false));
                    // Unknown fields and types cannot be encoded.
                    if second.is_ok() || !first.contains('@') {
                        assert_eq!(second, Ok(first), "seed {seed}");
                        survivors += 1;
                    }
                }
            }
        }
        assert!(survivors > seeds / 50, "{format}: {survivors}");
    }
}

#[test]
fn small_records_cannot_exhaust_the_stack_or_the_memory() {
    let list = r#"{"type":"record","name":"L","fields":[{"name":"n","type":["null","L"]}]}"#;
    let nulls = r#"{"type":"array","items":"null"}"#;
    let text = r#"{"type":"record","name":"T","fields":[{"name":"s","type":"string"}]}"#;
    let controls = [vec![0x80, 0x80, 0x80, 6], vec![1; 6 << 20]].concat();
    let nested = (0..300).fold(Vec::new(), |inner: Vec<u8>, _| {
        let delimited = |head: &[u8], body: &[u8]| {
            let mut out = head.to_vec();
            prost_reflect::prost::encode_length_delimiter(body.len(), &mut out).unwrap();
            [&out, body].concat()
        };
        delimited(b"\x32", &delimited(b"\x0a\x02/T\x12", &inner))
    });
    for (format, schema, payload, reason) in [
        (
            "AVRO",
            list,
            vec![2; 100_000],
            "field n: it is nested more than 48",
        ),
        (
            "AVRO",
            nulls,
            vec![0xfe, 0xff, 0xff, 0x0f, 0],
            "the limit of 64 MiB",
        ),
        ("AVRO", nulls, vec![0, 0], "bytes remain"),
        (
            "PROTOBUF",
            PROTOBUF,
            [vec![0], nested].concat(),
            "48 levels",
        ),
        (
            "PROTOBUF",
            PROTOBUF,
            [vec![0], b"\x1a\0".repeat(500_000)].concat(),
            "too many values",
        ),
        ("PROTOBUF", PROTOBUF, vec![2, 1], "indexes"),
        (
            "AVRO",
            text,
            controls.clone(),
            "field s: its JSON exceeds the limit of 32 MiB",
        ),
        ("AVRO", r#""string""#, controls.clone(), "32 MiB"),
        (
            "PROTOBUF",
            "message M { optional string s = 1; }",
            [&b"\0\x0a\x80\x80\x80\x03"[..], &controls[4..]].concat(),
            "field s: its JSON",
        ),
        ("JSON", "{}", vec![b' '; 9 << 20], "8 MiB"),
    ] {
        let bytes = [vec![0, 0, 0, 0, 1], payload].concat();
        let error = decode(&codec(format, schema).unwrap(), &bytes, false).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn schemas_that_the_protobuf_library_cannot_handle_are_rejected() {
    let map = "message M { repeated E e = 1; message E { option map_entry = true; \
               optional double key = 1; optional int32 value = 2; } }";
    // The first is a descriptor with the syntax "editions".
    for schema in [
        "YghlZGl0aW9ucw==",
        map,
        &format!("package {}a;", "a.".repeat(600)),
    ] {
        assert!(codec("PROTOBUF", schema).is_none(), "{schema}");
    }
}

#[test]
fn input_is_never_rounded_or_dropped() {
    let codec = codec("AVRO", AVRO).unwrap();
    for (old, new, reason) in [
        (
            ".30",
            ".301",
            "field d: -1234567890123456789012.301 has more than 2",
        ),
        ("9Z", "91Z", "more precise"),
        ("9Z", "9", "needs an offset"),
        ("993", "993.5", "field n: expected an integer"),
        (r#""u""#, r#""U""#, "field U: the schema has no such field"),
        (r#""NaN""#, "1e39", "field f"),
    ] {
        let error = encode(&codec, AVRO_VALUE.replace(old, new).as_bytes()).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_bad_protobuf_number_is_named_by_its_field() {
    let codec = codec("PROTOBUF", PROTOBUF).unwrap();
    for (json, path) in [
        (r#"{"d":[1],"n":-1}"#, "field n: "),
        (r#"{"next":{"m":{},"n":1.5}}"#, "field next.n: "),
        (r#"{"m":{"1":"x"}}"#, "field m: "),
    ] {
        let error = encode(&codec, json.as_bytes()).unwrap_err();
        assert!(error.contains(path) && !error.contains("line"), "{error}");
    }
}

#[test]
fn schemas_differ_by_their_meaning_only() {
    for (format, schema, old, new, is_same) in [
        (
            "AVRO",
            AVRO,
            r#""name":"n""#,
            r#""doc":"x", "name":"n""#,
            true,
        ),
        ("AVRO", AVRO, r#""name":"n""#, r#""name":"x""#, false),
        ("AVRO", AVRO, r#""scale":2"#, r#""scale":3"#, false),
        ("AVRO", AVRO, "13", "14", false),
        (
            "PROTOBUF",
            PROTOBUF,
            "message T",
            "// A comment\nmessage T",
            true,
        ),
        (
            "PROTOBUF",
            PROTOBUF,
            "message T",
            "message First {} message T",
            false,
        ),
        ("PROTOBUF", PROTOBUF, "double", "float", false),
    ] {
        let [left, right] =
            [schema, &schema.replace(old, new)].map(|it| codec(format, it).unwrap());
        assert_eq!(left == right, is_same, "{new}");
    }
}
