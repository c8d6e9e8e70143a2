//! The settings of client connections that [`Limits`] does not hold.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::topic_config::entries;
use super::{Limits, Settings};

pub(super) const TOTAL: &str = "max.connections";
pub(super) const PER_IP: &str = "max.connections.per.ip";
pub(super) const OVERRIDES: &str = "max.connections.per.ip.overrides";

/// `socket.receive.buffer.bytes`; `None` leaves the size to the OS and to quotas.
pub(crate) fn receive_buffer(settings: &Settings) -> Option<usize> {
    let bytes = settings.number::<usize>("socket.receive.buffer.bytes");
    bytes.ok().filter(|it| *it > 0)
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
            per_ip: limit(PER_IP, by_ip.values().any(|it| *it > 0)),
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
