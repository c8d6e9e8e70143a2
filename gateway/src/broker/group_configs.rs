//! Per-group configs (Kafka's `GROUP` config resource). They are stored in the cluster metadata
//! among the dynamic broker configs, under prefixed names, and so reach every broker the same way.

use coordinator::machine::group::share::DeadLetterRules;
use coordinator::service::cluster::Configs;
use coordinator::service::groups::GROUP_CONFIGS_PREFIX;

use super::{Broker, TopicError};
use crate::config::groups::{IGNORED_CONFIGS, check_group};

/// Maximum total size of all group configs: half the size limit of `cluster.json`, which holds
/// them.
const BYTES_MAX: usize = 512 << 10;

impl Broker {
    /// The groups that have configs.
    pub(crate) fn configured_groups(&self) -> Vec<String> {
        let all = self.catalogue.broker_configs();
        let groups = all
            .keys()
            .filter_map(|it| it.strip_prefix(GROUP_CONFIGS_PREFIX));
        groups.map(str::to_owned).collect()
    }

    pub(crate) fn group_configs(&self, group: &str) -> Configs {
        let all = self.catalogue.broker_configs();
        (all.get(&format!("{GROUP_CONFIGS_PREFIX}{group}")).cloned()).unwrap_or_default()
    }

    /// Applies `change` to the configs of a group, which need not exist. Unless `validate_only` is
    /// set, the result is durable and in effect on return.
    pub(crate) async fn alter_group_configs(
        &self,
        group: &str,
        change: impl FnOnce(&Configs) -> Result<Configs, TopicError> + Send,
        validate_only: bool,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.registry.change_lock.lock().await;
        let current = self.group_configs(group);
        let configs = change(&current)?;
        check_group(self.groups().consumer_config(), &configs)
            .map_err(TopicError::InvalidConfig)?;
        let [before, after] = [&current, &configs].map(DeadLetterRules::of);
        if before.is_none() && after.is_some() && self.share_version() < DeadLetterRules::LEVEL {
            let reason =
                "Dead letters need share.version=2, and a release with them on every broker.";
            return Err(TopicError::InvalidConfig(reason.to_owned()));
        }
        let name = format!("{GROUP_CONFIGS_PREFIX}{group}");
        let all = self.catalogue.broker_configs();
        let others = all
            .iter()
            .filter(|it| it.0.starts_with(GROUP_CONFIGS_PREFIX) && *it.0 != name);
        let after: Vec<_> = others.chain([(&name, &configs)]).collect();
        if !configs.is_empty() && serde_json::to_vec(&after).is_ok_and(|it| it.len() > BYTES_MAX) {
            let reason = format!("The configs of all groups must not exceed {BYTES_MAX} bytes.");
            return Err(TopicError::InvalidConfig(reason));
        }
        if validate_only || configs == current {
            return Ok(());
        }
        for config in IGNORED_CONFIGS {
            if configs.contains_key(config) && configs.get(config) != current.get(config) {
                tracing::warn!(group, config, "group config is stored but has no effect");
            }
        }
        // On a full disk, free the reserved space so that the change can be written.
        self.release_disk_reserve().await;
        self.catalogue.alter_broker_configs(name, configs).await
    }
}
