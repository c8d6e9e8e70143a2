//! Detects client library bugs that make a correct application fail `fencepost drill`, so that the
//! report can suggest a workaround.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use serde_json::Value;

/// Advice for an application that hangs after a lost connection. The broker logs the software name
/// and version of each client that triggers a fault.
pub(super) fn hang_after_disconnect(broker_log: &Path) -> Option<String> {
    let lines = BufReader::new(File::open(broker_log).ok()?).lines();
    let software = lines.map_while(Result::ok).find_map(|line| {
        let line: Value = serde_json::from_str(&line).ok()?;
        let software = line["client_software"].as_str()?;
        is_librdkafka_2_16(software).then(|| software.to_owned())
    })?;
    Some(format!(
        "The client is {software}, and librdkafka 2.16 can hang after it loses its connection to a \
         cluster's only broker, also with Apache Kafka. Set metadata.recovery.strategy=none in \
         every producer and consumer"
    ))
}

/// A binding reports librdkafka's version, either alone or after its own version.
fn is_librdkafka_2_16(software: &str) -> bool {
    let (name, version) = software.split_once(' ').unwrap_or_default();
    let version = version.rsplit("rdkafka-").next().unwrap_or_default();
    (name.contains("rdkafka") || name.starts_with("confluent-kafka-"))
        && version.trim_start_matches('v').starts_with("2.16.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_librdkafka_2_16_regardless_of_binding_version() {
        for (software, expected) in [
            ("librdkafka 2.16.0", true),
            ("confluent-kafka-go v2.16.1", true),
            ("confluent-kafka-python 2.15.0-rdkafka-2.16.0", true),
            ("confluent-kafka-python 2.16.0-rdkafka-2.15.0", false),
            ("librdkafka 2.1.16", false),
            ("kafka-python 2.16.0", false),
            ("", false),
        ] {
            assert_eq!(is_librdkafka_2_16(software), expected, "{software}");
        }
    }
}
