//! The checks of `fencepost assess` that concern the whole cluster: access and broker defaults.

use std::collections::BTreeMap;
use std::fmt::Display;

use gateway_client::configs::{ConfigMap, Source};
use gateway_client::error::ClientError;
use gateway_client::{Client, quotas};

use crate::access::{Kind, read_acls};
use crate::assess::{Findings, or_pass};
use crate::broker::Broker;
use crate::pluralize;
use crate::report::Level;

/// These describe one broker or its host, and not what applications get.
const OWN_KEYS: [&str; 9] = [
    "advertised.listeners",
    "broker.rack",
    "controller.listener.names",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "log.dirs",
    "node.id",
    "security.inter.broker.protocol",
];

fn unchecked(items: &str, error: &dyn Display) -> Vec<(Level, String)> {
    vec![(
        Level::Note,
        format!("the {items} were not checked: {error}"),
    )]
}

pub(super) async fn acls(client: &mut Client) -> Findings {
    let count = match read_acls(client).await {
        Err(error @ ClientError::NotFound(_)) => return Ok(unchecked("ACLs", &error)),
        all => all?.len(),
    };
    let advice = "set authorizer.class.name, and run mirror with --acls";
    let finding = (count > 0).then(|| format!("{}: {advice}", pluralize(count, "ACL")));
    let findings = finding.into_iter().map(|it| (Level::Note, it));
    Ok(or_pass(findings.collect(), "there are no ACLs"))
}

pub(super) async fn quotas(client: &mut Client) -> Findings {
    let all = match quotas::list(client).await {
        Err(error @ ClientError::NotFound(_)) => return Ok(unchecked("quotas", &error)),
        all => all?,
    };
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for quota in all.iter().flat_map(|it| &it.values) {
        *counts.entry(quota.key.as_str()).or_default() += 1;
    }
    let findings = counts.into_iter().map(|(key, count)| {
        let effect = match key {
            "producer_byte_rate" | "consumer_byte_rate" => "supported; run mirror with --quotas",
            _ => "no effect on Fencepost",
        };
        let detail = format!("{} of {key}: {effect}", pluralize(count, "quota"));
        (Level::Note, detail)
    });
    Ok(or_pass(findings.collect(), "there are no quotas"))
}

pub(super) async fn users(client: &mut Client) -> Vec<(Level, String)> {
    let advice = "a password cannot be copied, so set it again with `fencepost user set`";
    let users = match Kind::Users.read(client).await {
        Ok(users) => users,
        Err(reason) => return unchecked("SCRAM users", &reason),
    };
    let findings = users
        .iter()
        .map(|it| (Level::Note, format!("{it}: {advice}")));
    or_pass(findings.collect(), "there are no SCRAM users")
}

/// Compares every config that takes effect on Fencepost.
pub(super) fn broker_configs(fencepost: &dyn Broker, source: &ConfigMap) -> Vec<(Level, String)> {
    if source.is_empty() {
        return unchecked("broker configs", &"the source reports none");
    }
    let keys = fencepost.config_keys().into_iter();
    let differing = keys.filter_map(|key| {
        let name = key.name;
        let default = fencepost.default_config(key.name);
        let ours = if default.is_empty() {
            "empty"
        } else {
            &default
        };
        let reason = match source.get(name).map(|it| (it.value.as_deref(), it.source)) {
            _ if OWN_KEYS.contains(&name) => return None,
            Some((Some(value), _)) if is_same(value, &default) => return None,
            Some((Some(value), Source::Default)) => {
                format!("{name} is {value} by default; Fencepost's default is {ours}")
            }
            Some((Some(value), _)) => {
                format!("{name} is {value}; set it on Fencepost, whose default is {ours}")
            }
            Some((None, Source::Default)) => return None,
            // Kafka hides secrets, and the values of keys that only a plug-in defines.
            Some((None, _)) => {
                format!("{name} is set to a hidden value; Fencepost's default is {ours}")
            }
            // Older brokers do not have these group types.
            None if ["group.consumer.", "group.share.", "group.streams."]
                .iter()
                .any(|it| name.starts_with(it)) =>
            {
                return None;
            }
            None if key.is_kafkas => {
                format!("{name} is not reported; Fencepost's default is {ours}")
            }
            None => return None,
        };
        Some((Level::Note, reason))
    });
    or_pass(differing.collect(), "timeouts and defaults are the same")
}

fn is_same(left: &str, right: &str) -> bool {
    // A float cannot tell large integers apart, which then act alike.
    let numbers = left.parse::<f64>().ok().zip(right.parse::<f64>().ok());
    left.eq_ignore_ascii_case(right) || numbers.is_some_and(|it| it.0.total_cmp(&it.1).is_eq())
}
