//! Changes topic configs, dynamic broker configs, partition counts and feature levels for admin
//! requests. Each change is stored in the cluster metadata (the catalogue) before this broker
//! applies it.

use std::net::IpAddr;
use std::sync::Arc;

use coordinator::service::cluster::{
    BrokerConfigs, CONFIGS_LEN_MAX, Configs, DEAD_LETTERS_PEER_VERSION, Levels,
    STREAMS_PEER_VERSION, STREAMS_VERSION,
};
use store_adapter::compression::Compression;
use uuid::Uuid;

use super::{Broker, BrokerConfig, CatalogueTopic, TopicError};
use crate::config::connections::LimitOverrides;
use crate::config::keys::ranges::PARTITION_VERIFICATION;
use crate::config::topic_config::keys::{find, find_dynamic};
use crate::config::topic_config::{self, ResolvedRules};
use crate::config::{Limits, groups, mirror};
use crate::partition::validate::TopicRules;
use crate::protocol::features::{
    Features, GROUP_VERSION, SHARE_VERSION, level, transaction_version,
};

/// The defaults for configs that a topic does not override.
#[derive(Debug, Default)]
pub(super) struct TopicDefaults {
    pub(super) rules: TopicRules,
    /// Errors of the dynamic broker configs that are invalid and not in effect.
    pub(super) config_errors: Vec<String>,
    /// The dynamic configs of all brokers.
    pub(super) configs: Arc<BrokerConfigs>,
    /// Those of them that apply to this broker.
    pub(super) local_configs: Configs,
    connections: LimitOverrides,
}

impl TopicDefaults {
    /// Resolves the defaults for broker `id` from its static and dynamic configs.
    pub(super) fn new(config: &BrokerConfig, id: i32, configs: Arc<BrokerConfigs>) -> Self {
        let ResolvedRules {
            rules,
            refused: config_errors,
        } = resolve_defaults(config, id, &configs);
        let local_configs = configs_for_broker(id, &configs);
        Self {
            rules,
            config_errors,
            connections: LimitOverrides::new(&config.settings, &local_configs),
            local_configs,
            configs,
        }
    }

    /// Logs invalid configs, and those without effect that `before` did not have.
    pub(super) fn log_problems(&self, before: &Self) {
        for (config, value) in &self.local_configs {
            let key = find_dynamic(config);
            let no_effect = key.is_none_or(|key| topic_config::has_no_effect(key, value))
                && !topic_config::is_dynamic_in_effect(config);
            if no_effect && before.local_configs.get(config) != Some(value) {
                tracing::warn!(config, "dynamic broker config is stored but has no effect");
            }
        }
        if self.local_configs != before.local_configs {
            let warnings = self.connections.warnings.iter();
            for warning in warnings.filter(|it| !before.connections.warnings.contains(it)) {
                tracing::warn!("{warning}");
            }
        }
        for reason in &self.config_errors {
            tracing::error!(why = reason, "{INVALID_BROKER_CONFIG}");
        }
    }
}

/// The message for an invalid stored broker config.
pub(super) const INVALID_BROKER_CONFIG: &str = "a stored broker config is invalid; retention and \
    compaction are paused for all topics until the config is corrected";

fn resolve_defaults(config: &BrokerConfig, id: i32, configs: &BrokerConfigs) -> ResolvedRules {
    topic_config::resolve_defaults(&config.topic_defaults, &configs_for_broker(id, configs))
}

/// The cluster-wide dynamic configs (stored under the empty name), overridden by those of broker
/// `id`.
fn configs_for_broker(id: i32, configs: &BrokerConfigs) -> Configs {
    let mut merged = configs.get("").cloned().unwrap_or_default();
    merged.extend(configs.get(&id.to_string()).cloned().unwrap_or_default());
    merged
}

impl Broker {
    /// Validates topic configs.
    ///
    /// # Errors
    /// [`TopicError::InvalidConfig`] for the first that is unknown or invalid.
    pub(crate) fn check_topic_configs(&self, configs: &Configs) -> Result<(), TopicError> {
        topic_config::rules(&self.topic_defaults().rules, configs).map(|_| ())
    }

    /// Applies `change` to a topic's configs. Unless `validate_only` is set, the result is durable
    /// and in effect on return.
    pub(crate) async fn alter_topic_configs(
        &self,
        id: Uuid,
        change: impl FnOnce(&Configs) -> Result<Configs, TopicError> + Send,
        validate_only: bool,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.registry.change_lock.lock().await;
        let current = self.topic_by_id(id).ok_or(TopicError::Unknown)?;
        // If the topic is a copy made by `fencepost mirror`, the configs that record this must
        // stay.
        let configs = mirror::preserve_mirror_configs(&current.configs, change(&current.configs)?);
        let configs = configs.map_err(TopicError::InvalidConfig)?;
        let rules = &self.topic_defaults().rules;
        let resolve = |configs| topic_config::resolve(rules, configs);
        // Only errors that this change introduces are rejected.
        topic_config::check_change(&resolve(&current.configs), &resolve(&configs))
            .map_err(TopicError::InvalidConfig)?;
        if resolve(&configs).rules.compact && !current.rules.compact {
            self.check_not_archived(id).await?;
        }
        if validate_only || configs == current.configs {
            return Ok(());
        }
        // On a full disk, use the reserved space: this change may lead to reclaiming more.
        self.release_disk_reserve().await;
        let topic = self.catalogue.alter_configs(id, configs).await?;
        self.refresh_topic(topic).await;
        Ok(())
    }

    /// Applies `change` to one broker's dynamic configs, or with `None` to the cluster-wide ones.
    /// Unless `validate_only` is set, the result is durable and in effect on return. Invalid
    /// configs fail with `NotDynamic`, which clients see as `INVALID_REQUEST (42)`.
    pub(crate) async fn alter_broker_configs(
        &self,
        broker: Option<i32>,
        change: impl FnOnce(&Configs) -> Result<Configs, TopicError> + Send,
        validate_only: bool,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.registry.change_lock.lock().await;
        let (before, id) = (self.catalogue.broker_configs(), broker.unwrap_or(self.id.0));
        let name = broker.map(|id| id.to_string()).unwrap_or_default();
        let current = before.get(&name).cloned().unwrap_or_default();
        let mut configs = change(&current)?;
        let sizes = configs.iter().map(|(key, value)| key.len() + value.len());
        if sizes.sum::<usize>() > CONFIGS_LEN_MAX {
            let reason = format!("the configs of a broker must not exceed {CONFIGS_LEN_MAX} bytes");
            return Err(TopicError::NotDynamic(reason));
        }
        // Erase the values of unknown configs, because they may be secrets.
        topic_config::hide_unknown(&mut configs);
        // Also validate them in isolation: a per-broker override can mask an invalid default.
        let isolated =
            |configs| topic_config::resolve_defaults(&self.config.topic_defaults, configs);
        let mut after = BrokerConfigs::clone(&before);
        after.insert(name.clone(), configs.clone());
        let effective = |configs| resolve_defaults(&self.config, id, configs);
        topic_config::check_change(&effective(&before), &effective(&after))
            .and_then(|()| topic_config::check_change(&isolated(&current), &isolated(&configs)))
            .map_err(TopicError::NotDynamic)?;
        if validate_only || configs == current {
            return Ok(());
        }
        // On a full disk, use the reserved space: this change may lead to reclaiming more.
        self.release_disk_reserve().await;
        self.catalogue.alter_broker_configs(name, configs).await?;
        self.apply_broker_configs().await;
        Ok(())
    }

    /// Increases a topic's partition count to `total`. Unless `validate_only` is set, the new
    /// partitions are durable and hosted on return.
    pub(crate) async fn add_partitions(
        &self,
        id: Uuid,
        total: u32,
        validate_only: bool,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.registry.change_lock.lock().await;
        self.catalogue.check_more_partitions(id, total)?;
        if validate_only {
            return Ok(());
        }
        let topic = self.catalogue.add_partitions(id, total).await?;
        self.refresh_topic(topic).await;
        Ok(())
    }

    /// The controller epoch, and the version of the assignment.
    pub(crate) fn assignment_version(&self) -> (u64, u64) {
        self.catalogue.assignment_version()
    }

    /// The features that the cluster offers, and their levels.
    pub fn features(&self) -> Features {
        let group_max = groups::version_max(&self.config.settings);
        let limits = [
            group_max,
            self.share_version_max(),
            self.streams_version_max(),
        ];
        Features::limited(&self.catalogue.features(), limits)
    }

    /// Whether the cluster has stored a level for a feature.
    pub(crate) fn has_finalized(&self, feature: &str) -> bool {
        self.catalogue.features().levels.contains_key(feature)
    }

    fn all_brokers_know(&self, peer_version: u16) -> bool {
        (self.node()).is_none_or(|it| it.broker_older_than(peer_version).is_none())
    }

    fn streams_version_max(&self) -> i16 {
        // Once the feature is on, an older broker exits. Running applications must not notice it.
        let is_on = self.catalogue.features().levels.get(STREAMS_VERSION) > Some(&0);
        let is_known = is_on || self.all_brokers_know(STREAMS_PEER_VERSION);
        i16::from(is_known && groups::allows_protocol(&self.config.settings, "streams"))
    }

    pub(crate) fn has_streams_groups(&self) -> bool {
        level(
            &self.catalogue.features(),
            STREAMS_VERSION,
            self.streams_version_max(),
        ) > 0
    }

    /// Whether the consumer group protocol is on.
    pub(crate) fn has_consumer_groups(&self) -> bool {
        level(
            &self.catalogue.features(),
            GROUP_VERSION,
            groups::version_max(&self.config.settings),
        ) > 0
    }

    /// Each level needs its requests on every broker.
    fn share_version_max(&self) -> i16 {
        let known = [2, DEAD_LETTERS_PEER_VERSION].map(|it| i16::from(self.all_brokers_know(it)));
        self.groups
            .consumer_config()
            .share
            .version_max
            .min(known.iter().sum())
    }

    pub(super) fn share_version(&self) -> i16 {
        level(
            &self.catalogue.features(),
            SHARE_VERSION,
            self.share_version_max(),
        )
    }

    pub(crate) fn has_share_groups(&self) -> bool {
        self.share_version() > 0
    }

    /// The value in effect of a broker config that can be changed at run time.
    pub(super) fn dynamic_config(&self, name: &str) -> String {
        let dynamic = self
            .topic_defaults()
            .local_configs
            .get(name)
            .map(|it| it.trim().to_owned());
        dynamic.unwrap_or_else(|| self.config.settings.get(name).value)
    }

    /// Finalizes feature levels that the caller validated. They are durable and in effect on
    /// return.
    pub(crate) async fn finalize_features(&self, levels: Levels) -> Result<(), TopicError> {
        self.catalogue.finalize(levels).await?;
        self.apply_features();
        Ok(())
    }

    /// The codec in which a topic with these configs stores batches.
    pub(super) fn compression(&self, configs: &Configs) -> Option<Compression> {
        let defaults = self.topic_defaults();
        topic_config::compression(|name| {
            let dynamic = configs
                .get(name)
                .or_else(|| defaults.local_configs.get(name));
            let static_value = || self.config.settings.configured(name);
            dynamic.map(String::as_str).or_else(static_value)
        })
    }

    /// Logs each topic config without effect once, with the first topic that has it.
    pub(super) fn warn_of_no_effect(&self, topic: &CatalogueTopic) {
        for (config, value) in &topic.configs {
            let key = find(config).filter(|key| {
                topic_config::has_no_effect(key, value)
                    || (key.needs_archive() && !self.has_archive() && !key.is_default(value))
            });
            if key.is_some_and(|key| self.registry.warned_configs.lock().insert(key.name)) {
                let topic = topic.name.as_str();
                tracing::warn!(topic, config, "topic config is stored but has no effect");
            }
        }
    }

    /// The defaults for configs that a topic does not override.
    pub(super) fn topic_defaults(&self) -> Arc<TopicDefaults> {
        self.topic_defaults.read().clone()
    }

    /// The dynamic configs that apply to this broker.
    pub(crate) fn dynamic_configs(&self) -> Configs {
        self.topic_defaults().local_configs.clone()
    }

    /// The limits in effect for a new connection from `ip`.
    pub(crate) fn connection_limits(&self, configured: &Limits, ip: IpAddr) -> Limits {
        self.topic_defaults().connections.apply(configured, ip)
    }

    /// `transaction.partition.verification.enable`, as in effect.
    pub(crate) fn verifies_partitions(&self) -> bool {
        match self
            .topic_defaults()
            .local_configs
            .get(PARTITION_VERIFICATION)
        {
            Some(value) => !value.trim().eq_ignore_ascii_case("false"),
            None => self.config.txn_partition_verification,
        }
    }

    /// The dynamic configs of all brokers, as last applied here.
    pub(crate) fn broker_configs(&self) -> Arc<BrokerConfigs> {
        self.topic_defaults().configs.clone()
    }

    /// Applies the catalogue's dynamic broker configs. The caller holds the registry's
    /// `change_lock`.
    pub(super) async fn apply_broker_configs(&self) {
        let configs = self.catalogue.broker_configs();
        if configs == self.broker_configs() {
            return;
        }
        let defaults = TopicDefaults::new(&self.config, self.id.0, configs);
        defaults.log_problems(&self.topic_defaults());
        *self.topic_defaults.write() = Arc::new(defaults);
        for topic in self.catalogue.topics() {
            if self.topic_by_id(topic.id).is_some() {
                self.refresh_topic(topic).await;
            }
        }
    }

    /// Applies the finalized transaction version to the coordinator.
    pub(super) fn apply_features(&self) {
        let version = transaction_version(&self.catalogue.features());
        self.txns().set_version(i8::try_from(version).unwrap_or(0));
    }
}
