//! The configs of mirror topics, which `fencepost mirror` fills from another cluster until they are
//! *promoted* to ordinary topics: which hosts may manage them, and how their configs may change.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::{ConfigError, Settings};
use crate::protocol::import::{CONFIGS, HOSTS_CONFIG, PROMOTED_CONFIG, SOURCE_CONFIG};

type Configs = BTreeMap<String, String>;

/// The networks of `mirror.allowed.hosts`.
pub(crate) fn allowed_hosts(settings: &Settings) -> Result<Vec<IpNet>, ConfigError> {
    let network = |entry: &str| {
        let address = || entry.parse::<IpAddr>().map(IpNet::from);
        let allowed = "a comma-separated list of IP addresses or CIDR ranges";
        (entry.parse().or_else(|_| address()))
            .map_err(|_| settings.invalid_value(HOSTS_CONFIG, allowed))
    };
    let list = settings.get(HOSTS_CONFIG).value;
    let entries = list.split(',').map(str::trim);
    entries
        .filter(|entry| !entry.is_empty())
        .map(network)
        .collect()
}

/// Whether a topic with these configs accepts imports instead of Produce requests.
pub(crate) fn is_mirror(configs: &Configs) -> bool {
    configs.contains_key(SOURCE_CONFIG) && !configs.contains_key(PROMOTED_CONFIG)
}

pub(crate) fn is_mirror_config(name: &str) -> bool {
    CONFIGS.contains(&name)
}

/// Adds the mirror configs in `before` that `after` omits, so that a config change cannot remove
/// them. Rejects changing the source, and promoting a topic that has none.
pub(crate) fn preserve_mirror_configs(
    before: &Configs,
    mut after: Configs,
) -> Result<Configs, String> {
    let source = after.get(SOURCE_CONFIG);
    if source.is_some() && source != before.get(SOURCE_CONFIG) {
        return Err(format!(
            "{SOURCE_CONFIG} can be set only when a topic is created"
        ));
    }
    if after.contains_key(PROMOTED_CONFIG) && !before.contains_key(SOURCE_CONFIG) {
        return Err(format!(
            "{PROMOTED_CONFIG} can be set only on a mirror topic"
        ));
    }
    let mirror_configs = before.iter().filter(|(name, _)| is_mirror_config(name));
    for (name, value) in mirror_configs {
        after.entry(name.clone()).or_insert_with(|| value.clone());
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    #[test]
    fn hosts_are_addresses_or_ranges() {
        let parse = |value| {
            let mut settings = Settings::default();
            settings.set(HOSTS_CONFIG, value, Origin::Library);
            allowed_hosts(&settings)
        };
        let hosts = parse("10.0.0.7, 172.16.0.0/12,").unwrap();
        let has = |ip: &str| {
            hosts
                .iter()
                .any(|net| net.contains(&ip.parse::<IpAddr>().unwrap()))
        };
        assert!(has("10.0.0.7") && has("172.18.0.1") && !has("10.0.0.8"));
        assert!(parse("").unwrap().is_empty());
        assert!(parse("example.com").is_err());
    }
}
