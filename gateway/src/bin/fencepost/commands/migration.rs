//! Gives the migration commands what they need from the broker.

use std::io;
use std::process::Command;
use std::sync::Arc;

use gateway::api::api_table;
use gateway::config::keys::{self as broker_keys, Effect, kafka};
use gateway::config::{Config, Origin, Settings, TopicRules};
use gateway::proxy::{Mode, Sandbox};
use gateway::topic_config::keys::{self, Use};
use gateway::topic_config::resolve;
use gateway_client::ConnectOptions;
use gateway_client::tap::Tap;
use gateway_migration::{Addresses, Broker, ConfigKey};
use tokio_util::sync::CancellationToken;

pub(crate) struct ThisBroker;

impl Broker for ThisBroker {
    fn config_keys(&self) -> Vec<ConfigKey> {
        let used = broker_keys::all().filter(|it| it.effect == Effect::Used);
        let keys = used.map(|it| ConfigKey {
            name: it.name,
            is_kafkas: kafka::find(it.name).is_some(),
        });
        keys.collect()
    }

    fn default_config(&self, key: &str) -> String {
        Settings::default().get(key).value
    }

    fn min_version(&self, api_key: i16) -> Option<i16> {
        let api = api_table().into_iter().find(|it| it.key == api_key)?;
        Some(*api.versions.start())
    }

    fn applies_topic_config(&self, key: &str) -> bool {
        keys::find(key).is_some_and(|it| matches!(it.usage, Use::Rules(_)) && !it.needs_archive())
    }

    fn ignores_topic_config(&self, key: &str, value: &str) -> bool {
        keys::find(key).is_some_and(|it| {
            (matches!(it.usage, Use::Fixed(_)) || it.needs_archive()) && it.default != value
        })
    }

    fn check_topic_config(&self, key: &str, value: &str) -> Result<(), String> {
        let config = [(key.to_owned(), value.to_owned())].into();
        let mut resolved = resolve(&TopicRules::default(), &config);
        resolved.refused.pop().map_or(Ok(()), Err)
    }

    fn serve_command(&self) -> io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("serve");
        Ok(command)
    }

    fn start_proxy(
        &self,
        cluster: &ConnectOptions,
        sandbox: Option<Arc<Sandbox>>,
        tap: Arc<dyn Tap>,
        stop: CancellationToken,
    ) -> anyhow::Result<Addresses> {
        let mut settings = Settings::default();
        for (key, value) in [
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
            ("admin.listen", "127.0.0.1:0"),
            ("enable.faults", "true"),
        ] {
            settings.set(key, value, Origin::Flag("--against"));
        }
        let config = Config::new(&settings)?;
        let mode = Mode::Tapped(
            Box::new(sandbox.map_or(Mode::PassThrough, Mode::Sandboxed)),
            tap,
        );
        let (kafka, admin) = gateway::start_proxy((cluster, &config, mode), stop)?;
        let admin = admin.to_string();
        Ok(Addresses { kafka, admin })
    }
}
