//! What the migration commands need from Fencepost's broker.

use std::io;
use std::process::Command;
use std::sync::Arc;

use gateway_client::ConnectOptions;
use gateway_client::sandbox::Sandbox;
use gateway_client::tap::Tap;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

/// Where a broker or proxy listens.
#[derive(Debug, Deserialize)]
pub struct Addresses {
    /// The bootstrap address.
    pub kafka: String,
    /// The address of the admin API.
    pub admin: String,
}

/// A broker config that takes effect.
#[derive(Debug)]
pub struct ConfigKey {
    /// Its name.
    pub name: &'static str,
    /// Whether Apache Kafka has it too.
    pub is_kafkas: bool,
}

/// The rules of the broker, and the means to start one.
pub trait Broker {
    /// The broker configs that take effect.
    fn config_keys(&self) -> Vec<ConfigKey>;
    /// The default value of a broker config.
    fn default_config(&self, key: &str) -> String;
    /// The oldest version of an API, if it is supported.
    fn min_version(&self, api_key: i16) -> Option<i16>;
    /// Whether a topic config has an effect. Others are only stored.
    fn applies_topic_config(&self, key: &str) -> bool;
    /// Whether a topic config is accepted with a value that the broker does not follow.
    fn ignores_topic_config(&self, key: &str, value: &str) -> bool;
    /// Fails with the reason for which a topic config would be rejected.
    fn check_topic_config(&self, key: &str, value: &str) -> Result<(), String>;
    /// `fencepost serve`, without arguments.
    fn serve_command(&self) -> io::Result<Command>;
    /// Runs a proxy with fault injection in this process, on loopback ports, until `stop`.
    fn start_proxy(
        &self,
        cluster: &ConnectOptions,
        sandbox: Option<Arc<Sandbox>>,
        tap: Arc<dyn Tap>,
        stop: CancellationToken,
    ) -> anyhow::Result<Addresses>;
}
