//! Reads the records that `fencepost consume --json` writes.

use std::collections::BTreeMap;

use gateway_client::batch_builder::Header;
use gateway_commands::output::bytes::from_hex;
use serde_json::Value;

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<Header>,
    pub(super) timestamp: Option<i64>,
    /// The partition that it was read from.
    pub(super) partition: Option<u32>,
}

/// The numbered lines that are not blank. In concatenated files, any can have a byte order mark.
pub(super) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().flat_map(|it| it.split('\r'));
    (1..)
        .zip(lines.map(|it| it.trim_start_matches('\u{feff}')))
        .filter(|it| !it.1.trim().is_empty())
}

fn bytes(text: &Value, hex: &Value) -> Result<Option<Vec<u8>>, &'static str> {
    match (text, hex) {
        (_, Value::String(hex)) => from_hex(hex).map(Some).ok_or("invalid hexadecimal digits"),
        (Value::String(text), Value::Null) => Ok(Some(text.clone().into())),
        (Value::Null, Value::Null) => Ok(None),
        _ => Err("a key, payload or header is neither a string nor null"),
    }
}

fn header(pair: &[Value]) -> Result<Header, &'static str> {
    let [name, value] = pair else {
        return Err("a header has no value");
    };
    Ok((
        bytes(name, &name["hex"])?.ok_or("a header has no name")?,
        bytes(value, &value["hex"])?,
    ))
}

fn record(json: &Value) -> Result<(String, Record), &'static str> {
    let topic = json["topic"].as_str().ok_or("the topic is missing")?;
    json.get("payload")
        .or(json.get("payloadHex"))
        .ok_or("the payload is missing")?;
    let headers = json
        .get("headers")
        .map(|it| it.as_array().ok_or("the headers are not an array"));
    let timestamp = json.get("ts").map(|it| {
        it.as_i64()
            .filter(|it| *it >= -1)
            .ok_or("ts is not a time in ms")
    });
    let record = Record {
        key: bytes(&json["key"], &json["keyHex"])?,
        value: bytes(&json["payload"], &json["payloadHex"])?,
        headers: headers
            .transpose()?
            .into_iter()
            .flat_map(|it| it.chunks(2))
            .map(header)
            .collect::<Result<_, _>>()?,
        timestamp: timestamp.transpose()?.filter(|it| *it >= 0),
        partition: json["partition"].as_u64().and_then(|it| it.try_into().ok()),
    };
    Ok((topic.to_owned(), record))
}

/// The committed records and their topics. A file can have one partition after another, which would
/// make records late in event time, so partitions are merged by time. Each keeps its own order.
pub(super) fn parse(text: &str) -> Result<Vec<(String, Record)>, String> {
    let (mut records, mut times) = (Vec::new(), BTreeMap::new());
    for (number, line) in lines(text) {
        let invalid = |reason| {
            format!("line {number}: {reason}; write the file with `fencepost consume --json`")
        };
        let json: Value = serde_json::from_str(line).map_err(|_| invalid("invalid JSON"))?;
        if json["marker"].is_string()
            || matches!(json["transaction"].as_str(), Some("aborted" | "pending"))
        {
            continue;
        }
        let (topic, record) = record(&json).map_err(invalid)?;
        let time = times.entry((topic.clone(), record.partition)).or_default();
        *time = record.timestamp.max(*time);
        records.push((*time, (topic, record)));
    }
    if records.is_empty() {
        return Err("the file has no records".to_owned());
    }
    records.sort_by_key(|it| it.0);
    Ok(records.into_iter().map(|it| it.1).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn partitions_are_merged_by_time_and_keep_their_order() {
        let line = |(n, ts)| format!(r#"{{"topic":"t","partition":{n},"ts":{ts},"payload":""}}"#);
        let text = [(0, 1), (0, 5), (0, 2), (1, 3), (1, 6)]
            .map(line)
            .join("\n");
        let records = super::parse(&text).unwrap();
        let times: Vec<_> = records.iter().filter_map(|it| it.1.timestamp).collect();
        assert_eq!(times, [1, 3, 5, 2, 6]);
    }
}
