//! Reads and compares the group configs of two clusters, for `mirror` and `verify`.

use std::collections::{BTreeMap, BTreeSet};

use gateway_client::configs::{self, ConfigMap, Source};
use gateway_client::error::ClientError;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::Failure;

use super::portable::Configs;

pub(super) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// These decide which records a share group receives, and what becomes of failed ones.
pub(super) const DELIVERY_KEYS: [&str; 5] = [
    "share.isolation.level",
    "share.auto.offset.reset",
    "share.delivery.count.limit",
    DEAD_LETTER_TOPIC,
    "errors.deadletterqueue.copy.record.enable",
];

/// Each group's configs on both clusters, or why they cannot be read.
pub(super) async fn read_both(
    left: &mut ClusterClient,
    right: &mut ClusterClient,
    groups: BTreeSet<String>,
) -> Result<BTreeMap<String, Result<[ConfigMap; 2], ClientError>>, Failure> {
    let names = Vec::from_iter(groups);
    let left = left
        .with_retries(async |it| configs::by_group(it, &names).await)
        .await?;
    let mut right = right
        .with_retries(async |it| configs::by_group(it, &names).await)
        .await?;
    let pairs = left.into_iter().filter_map(|(name, left)| {
        let right = right.remove(&name)?;
        Some((name, left.and_then(|left| Ok([left, right?]))))
    });
    Ok(pairs.collect())
}

/// The value in effect. An empty one, such as Kafka's default dead-letter topic, counts as none.
pub(super) fn value<'a>(group: &'a ConfigMap, key: &str) -> Option<&'a str> {
    configs::value(group, key).filter(|it| !it.is_empty())
}

/// The value, if it was set on the group itself.
pub(super) fn own_value<'a>(group: &'a ConfigMap, key: &str) -> Option<&'a str> {
    value(group, key).filter(|_| group[key].source == Source::Group)
}

/// The keys with different values. Defaults count only for a share group's [`DELIVERY_KEYS`].
pub(super) fn differing(both: &[ConfigMap; 2], is_share: bool) -> BTreeSet<&str> {
    let keys = both.iter().flat_map(BTreeMap::keys).map(String::as_str);
    let differing = keys.filter(|key| {
        let is_set = both.iter().any(|it| own_value(it, key).is_some());
        let [left, right] = both.each_ref().map(|it| value(it, key));
        // An older broker does not report every default.
        let is_known = left.is_some() && right.is_some();
        left != right && (is_set || (is_share && is_known && DELIVERY_KEYS.contains(key)))
    });
    differing.collect()
}

/// The configs to set on the target. Those that only it has stay, unless they affect delivery.
pub(super) fn to_copy(both: &[ConfigMap; 2], is_share: bool) -> Configs {
    let ([source, target], differing) = (both, differing(both, is_share));
    let keys = source
        .keys()
        .map(String::as_str)
        .filter(|key| match own_value(source, key) {
            None => DELIVERY_KEYS.contains(key) && differing.contains(key),
            own => own != own_value(target, key),
        });
    keys.filter_map(|key| Some((key.to_owned(), value(source, key)?.to_owned())))
        .collect()
}
