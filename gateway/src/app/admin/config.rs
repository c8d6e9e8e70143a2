//! The configuration as the admin API shows it: without secrets.

use std::collections::BTreeMap;

use admin_api::views::ConfigEntry;

use crate::config::keys::{self, Effect, kafka};
use crate::config::topic_config::keys::ConfigType;
use crate::config::{Settings, UnusedReason};

/// Every key that has an effect, and the names of Kafka's keys that are set but ignored. Unknown
/// keys are left out, because a stray line of a secret can end up as a key's name.
pub(super) fn entries(settings: &Settings, dynamic: &BTreeMap<String, String>) -> Vec<ConfigEntry> {
    let used = keys::all().filter(|key| key.effect == Effect::Used);
    let used = used.map(|key| {
        let (value, origin) = dynamic.get(key.name).map_or_else(
            || {
                let setting = settings.get(key.name);
                (setting.value, setting.origin.to_string())
            },
            |value| (value.clone(), "dynamic broker config".to_owned()),
        );
        let kafka_key = kafka::find(key.name);
        let is_secret = kafka_key.is_some_and(|it| it.config_type == ConfigType::Password);
        let mut entry = ConfigEntry::default();
        key.name.clone_into(&mut entry.key);
        entry.value = (!is_secret).then_some(value);
        entry.origin = origin;
        entry.default = Some(key.default.to_owned());
        key.doc.clone_into(&mut entry.description);
        entry
    });
    let mut entries: Vec<_> = used.collect();
    for unused in settings.unused() {
        let is_listed = entries.iter().any(|entry| entry.key == unused.name);
        if let (UnusedReason::Ignored(reason), false) = (unused.why, is_listed) {
            let mut entry = ConfigEntry::default();
            entry.key.clone_from(&unused.name);
            entry.origin = unused.origin.to_string();
            entry.ignored = true;
            entry.description = format!("Ignored because {reason}.");
            entries.push(entry);
        }
    }
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    entries
}
