//! Changes topic configs, dynamic broker configs, partition counts and feature levels for admin
//! requests. Each change is stored in the cluster metadata (the catalogue) before this broker
//! applies it.

use std::sync::Arc;

use coordinator::service::cluster::{BrokerConfigs, CONFIGS_LEN_MAX, Configs, Levels};
use store_adapter::compression::Compression;
use uuid::Uuid;

use super::{Broker, BrokerConfig, CatalogueTopic, TopicError};
use crate::config::topic_config::keys::{find, find_dynamic};
use crate::config::topic_config::{self, Applied};
use crate::config::{groups, mirror};
use crate::partition::validate::TopicRules;
use crate::protocol::features::{Features, group_version, transaction_version};

/// The defaults for configs that a topic does not override.
#[derive(Debug, Default)]
pub(super) struct TopicDefaults {
    pub(super) rules: TopicRules,
    /// Errors of the dynamic broker configs that are invalid and not in effect.
    pub(super) config_errors: Vec<String>,
    /// The dynamic configs of all brokers.
    pub(super) configs: Arc<BrokerConfigs>,
    /// Those of them that apply to this broker.
    pub(super) own: Configs,
}

impl TopicDefaults {
    /// Resolves the defaults for broker `id` from its static and dynamic configs.
    pub(super) fn new(config: &BrokerConfig, id: i32, configs: Arc<BrokerConfigs>) -> Self {
        let Applied {
            rules,
            refused: config_errors,
        } = applied(config, id, &configs);
        Self {
            rules,
            config_errors,
            own: own(id, &configs),
            configs,
        }
    }

    /// Logs invalid configs, and those without effect that `before` did not have.
    pub(super) fn log_problems(&self, before: &Self) {
        for (config, value) in &self.own {
            let key = find_dynamic(config);
            let no_effect = key.is_none_or(|key| topic_config::has_no_effect(key, value));
            if no_effect && !before.own.contains_key(config) {
                tracing::warn!(config, "dynamic broker config is stored but has no effect");
            }
        }
        for why in &self.config_errors {
            tracing::error!(why, "{INVALID_BROKER_CONFIG}");
        }
    }
}

/// The message for an invalid stored broker config.
pub(super) const INVALID_BROKER_CONFIG: &str = "a stored broker config is invalid; retention and \
    compaction are paused for all topics until the config is corrected";

fn applied(config: &BrokerConfig, id: i32, configs: &BrokerConfigs) -> Applied {
    topic_config::applied_to_broker(&config.topic_defaults, &own(id, configs))
}

/// The cluster-wide dynamic configs (stored under the empty name), overridden by those of broker
/// `id`.
fn own(id: i32, configs: &BrokerConfigs) -> Configs {
    let mut both = configs.get("").cloned().unwrap_or_default();
    both.extend(configs.get(&id.to_string()).cloned().unwrap_or_default());
    both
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
        let _one_at_a_time = self.hosted.changing.lock().await;
        let served = self.topic_by_id(id).ok_or(TopicError::Unknown)?;
        let configs = mirror::preserve_mirror_configs(&served.configs, change(&served.configs)?);
        let configs = configs.map_err(TopicError::InvalidConfig)?;
        let rules = &self.topic_defaults().rules;
        let applied = |configs| topic_config::applied(rules, configs);
        topic_config::check_change(&applied(&served.configs), &applied(&configs))
            .map_err(TopicError::InvalidConfig)?;
        if validate_only || configs == served.configs {
            return Ok(());
        }
        // On a full disk, use the reserved space: this change may lead to reclaiming more.
        self.release_reserve().await;
        let topic = self.catalogue.alter_configs(id, configs).await?;
        self.refresh(topic).await;
        Ok(())
    }

    /// Applies `change` to one broker's dynamic configs, or with `None` to the cluster-wide ones.
    /// Unless `validate_only` is set, the result is durable and in effect on return.
    pub(crate) async fn alter_broker_configs(
        &self,
        broker: Option<i32>,
        change: impl FnOnce(&Configs) -> Result<Configs, TopicError> + Send,
        validate_only: bool,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.hosted.changing.lock().await;
        let (before, id) = (self.catalogue.broker_configs(), broker.unwrap_or(self.id.0));
        let name = broker.map(|id| id.to_string()).unwrap_or_default();
        let current = before.get(&name).cloned().unwrap_or_default();
        let mut configs = change(&current)?;
        let sizes = configs.iter().map(|(key, value)| key.len() + value.len());
        if sizes.sum::<usize>() > CONFIGS_LEN_MAX {
            let why = format!("the configs of a broker must not exceed {CONFIGS_LEN_MAX} bytes");
            return Err(TopicError::NotDynamic(why));
        }
        // Erase the values of unknown configs, because they may be secrets.
        topic_config::hide_unknown(&mut configs);
        // Also validate them in isolation: a per-broker override can mask an invalid default.
        let isolated =
            |configs| topic_config::applied_to_broker(&self.config.topic_defaults, configs);
        let mut after = BrokerConfigs::clone(&before);
        after.insert(name.clone(), configs.clone());
        let effective = |configs| applied(&self.config, id, configs);
        topic_config::check_change(&effective(&before), &effective(&after))
            .and_then(|()| topic_config::check_change(&isolated(&current), &isolated(&configs)))
            .map_err(TopicError::NotDynamic)?;
        if validate_only || configs == current {
            return Ok(());
        }
        // On a full disk, use the reserved space: this change may lead to reclaiming more.
        self.release_reserve().await;
        self.catalogue.alter_broker_configs(name, configs).await?;
        self.follow_broker_configs().await;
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
        let _one_at_a_time = self.hosted.changing.lock().await;
        self.catalogue.check_more_partitions(id, total)?;
        if validate_only {
            return Ok(());
        }
        let topic = self.catalogue.add_partitions(id, total).await?;
        self.refresh(topic).await;
        Ok(())
    }

    /// The controller epoch, and the version of the assignment.
    pub(crate) fn assignment_version(&self) -> (u64, u64) {
        self.catalogue.assignment_version()
    }

    /// The features that the cluster offers, and their levels.
    pub fn features(&self) -> Features {
        let group_max = groups::version_max(&self.config.settings);
        Features::with_group_max(&self.catalogue.features(), group_max)
    }

    /// Whether the consumer group protocol is on.
    pub(crate) fn has_consumer_groups(&self) -> bool {
        group_version(
            &self.catalogue.features(),
            groups::version_max(&self.config.settings),
        ) > 0
    }

    /// Finalizes feature levels that the caller validated. They are durable and in effect on
    /// return.
    pub(crate) async fn finalize_features(&self, levels: Levels) -> Result<(), TopicError> {
        self.catalogue.finalize(levels).await?;
        self.follow_features();
        Ok(())
    }

    /// The codec in which a topic with these configs stores batches.
    pub(super) fn compression(&self, configs: &Configs) -> Option<Compression> {
        let defaults = self.topic_defaults();
        topic_config::compression(|name| {
            let dynamic = configs.get(name).or_else(|| defaults.own.get(name));
            let started = || self.config.settings.configured(name);
            dynamic.map(String::as_str).or_else(started)
        })
    }

    /// Logs each topic config without effect once, with the first topic that has it.
    pub(super) fn warn_of_no_effect(&self, topic: &CatalogueTopic) {
        for (config, value) in &topic.configs {
            let key = find(config).filter(|key| topic_config::has_no_effect(key, value));
            if key.is_some_and(|key| self.hosted.warned.lock().insert(key.name)) {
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
        self.topic_defaults().own.clone()
    }

    /// The dynamic configs of all brokers, as last applied here.
    pub(crate) fn broker_configs(&self) -> Arc<BrokerConfigs> {
        self.topic_defaults().configs.clone()
    }

    /// Applies the catalogue's dynamic broker configs. The caller holds the registry's
    /// `change_lock`.
    pub(super) async fn follow_broker_configs(&self) {
        let configs = self.catalogue.broker_configs();
        if configs == self.broker_configs() {
            return;
        }
        let defaults = TopicDefaults::new(&self.config, self.id.0, configs);
        defaults.log_problems(&self.topic_defaults());
        *self.topic_defaults.write() = Arc::new(defaults);
        for topic in self.catalogue.topics() {
            if self.topic_by_id(topic.id).is_some() {
                self.refresh(topic).await;
            }
        }
    }

    /// Applies the finalized transaction version to the coordinator.
    pub(super) fn follow_features(&self) {
        let version = transaction_version(&self.catalogue.features());
        self.txns().set_version(i8::try_from(version).unwrap_or(0));
    }
}
