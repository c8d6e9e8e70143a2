//! `brokers/kaas-<id>.json`: a broker process's identity and heartbeat, which other brokers read to
//! see whether it is alive. The file is replaced at startup and on clean shutdown. In between, only
//! the counter is overwritten in place.

use serde::{Deserialize, Serialize};
use store_adapter::ids::BrokerId;

use super::{Extra, Format, broker_name};

/// Where clients reach a broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    /// The listener's name, as in `advertised.listeners`.
    pub name: String,
    /// Advertised host name or address.
    pub host: String,
    /// Advertised port.
    pub port: u16,
}

/// The registration of a broker process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Registration {
    /// The broker.
    #[serde(with = "broker_name")]
    pub id: BrokerId,
    /// Distinguishes successive processes with this broker ID.
    pub instance: u64,
    /// Heartbeat: grows about once a second while the process lives.
    pub counter: u64,
    /// Host name.
    pub host: String,
    /// Boot id of the host's kernel.
    pub boot_id: String,
    /// Process id on that host.
    pub pid: u32,
    /// The process's start time, clock ticks since that boot.
    pub start_time: u64,
    /// Advertised listeners.
    pub listeners: Vec<Listener>,
    /// Version of the software.
    pub version: String,
    /// Set on clean shutdown; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Format for Registration {
    const LEN_MAX: u64 = 1 << 20;
}

#[cfg(test)]
mod tests {
    use super::super::tests::{assert_golden, assert_keeps_unknown};
    use super::*;

    const SAMPLE: &str = concat!(
        r#"{"id":"kaas-0","instance":4,"counter":1234,"host":"node-a","#,
        r#""bootId":"6f1c7c2e-7a53-4ae5-8f0f-6d0f5c0f9b11","pid":4711,"startTime":889922,"#,
        r#""listeners":[{"name":"PLAINTEXT","host":"localhost","port":9092}],"version":"0.1.0"}"#
    );

    #[test]
    fn golden_sample_round_trips() {
        let mut value = Registration {
            id: BrokerId(0),
            instance: 4,
            counter: 1234,
            host: "node-a".into(),
            boot_id: "6f1c7c2e-7a53-4ae5-8f0f-6d0f5c0f9b11".into(),
            pid: 4711,
            start_time: 889_922,
            listeners: vec![Listener {
                name: "PLAINTEXT".into(),
                host: "localhost".into(),
                port: 9092,
            }],
            version: "0.1.0".into(),
            stopped: false,
            extra: Extra::new(),
        };
        assert_golden(SAMPLE, &value);
        assert_keeps_unknown::<Registration>(SAMPLE);
        value.stopped = true;
        assert_golden(&SAMPLE.replace("0\"}", "0\",\"stopped\":true}"), &value);
    }

    #[test]
    fn trailing_padding_is_not_corruption() {
        let padded = format!("{SAMPLE}          ");
        assert!(super::super::decode::<Registration>(padded.as_bytes()).is_ok());
    }
}
