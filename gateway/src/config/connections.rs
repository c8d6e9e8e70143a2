//! The settings of client connections that [`Limits`] does not hold.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::topic_config::entries;
use super::{Limits, Settings};

pub(super) const TOTAL: &str = "max.connections";
pub(super) const PER_IP: &str = "max.connections.per.ip";
pub(super) const OVERRIDES: &str = "max.connections.per.ip.overrides";

/// Kafka's default of `socket.receive.buffer.bytes`.
pub(crate) const KAFKA_RECEIVE_BUFFER: usize = 102_400;

/// `socket.receive.buffer.bytes`; `None` leaves the size to the OS and to quotas. Kafka's sample
/// files repeat its default, which would slow distant producers, so that counts as unset.
pub(crate) fn receive_buffer(settings: &Settings) -> Option<usize> {
    let bytes = settings.number::<usize>("socket.receive.buffer.bytes");
    bytes
        .ok()
        .filter(|it| ![0, KAFKA_RECEIVE_BUFFER].contains(it))
}

/// The connection limits that replace those of [`Limits`]: dynamic ones, and those of an address.
#[derive(Debug, Default)]
pub(crate) struct LimitOverrides {
    total: Option<usize>,
    per_ip: Option<usize>,
    by_ip: BTreeMap<IpAddr, usize>,
    /// One for each value that does not apply.
    pub(crate) warnings: Vec<String>,
}

impl LimitOverrides {
    pub(crate) fn new(settings: &Settings, dynamic: &BTreeMap<String, String>) -> Self {
        let (mut by_ip, mut warnings) = (BTreeMap::new(), Vec::new());
        let configured = settings.get(OVERRIDES).value;
        for entry in entries(dynamic.get(OVERRIDES).unwrap_or(&configured)) {
            let parsed = parse_override(entry);
            if parsed.is_none() {
                warnings.push(format!(
                    "{OVERRIDES}: {entry} is ignored because it is not IP:COUNT"
                ));
            }
            by_ip.extend(parsed);
        }
        // The limit could lock out the very host whose override is skipped.
        let skips_per_ip = !warnings.is_empty() && dynamic.contains_key(PER_IP);
        if skips_per_ip {
            warnings.push(format!(
                "the dynamic {PER_IP} is ignored until every override applies"
            ));
        }
        let mut limit = |key: &str, allows_zero: bool| {
            let limit: usize = dynamic.get(key)?.trim().parse().ok()?;
            if limit == 0 && !allows_zero {
                let reason = "no client could connect to change it";
                warnings.push(format!("{key}=0 is ignored because {reason}"));
                return None;
            }
            Some(limit)
        };
        Self {
            total: limit(TOTAL, false),
            per_ip: limit(PER_IP, by_ip.values().any(|it| *it > 0)).filter(|_| !skips_per_ip),
            by_ip,
            warnings,
        }
    }

    /// The limits for a connection from `ip`.
    pub(crate) fn apply(&self, limits: &Limits, ip: IpAddr) -> Limits {
        let per_ip = self.by_ip.get(&ip).copied().or(self.per_ip);
        Limits {
            connections: self.total.unwrap_or(limits.connections),
            connections_per_ip: per_ip.unwrap_or(limits.connections_per_ip),
            ..*limits
        }
    }
}

fn parse_override(entry: &str) -> Option<(IpAddr, usize)> {
    let (host, count) = entry.rsplit_once(':')?;
    let ip: IpAddr = host.trim_matches([' ', '[', ']']).parse().ok()?;
    Some((ip.to_canonical(), count.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    #[test]
    fn kafkas_sample_buffer_size_keeps_automatic_sizing() {
        for (value, expected) in [("102400", None), ("65536", Some(65_536))] {
            let mut settings = Settings::default();
            settings.set("socket.receive.buffer.bytes", value, Origin::Library);
            assert_eq!(receive_buffer(&settings), expected);
        }
    }

    #[test]
    fn a_skipped_override_locks_no_host_out() {
        for (overrides, expected) in [("localhost:9,127.0.0.9:9", None), ("127.0.0.9:9", Some(0))] {
            let dynamic = [(PER_IP, "0"), (OVERRIDES, overrides)];
            let dynamic = dynamic.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let limits = LimitOverrides::new(&Settings::default(), &dynamic.into());
            assert_eq!(limits.per_ip, expected);
        }
    }
}
