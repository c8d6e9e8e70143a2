//! Starts the inspector with a broker's configuration and rules. **Internal: it is public only for
//! the `fencepost` binary.**

use std::net::SocketAddr;
use std::time::Duration;

use admin_api::views::{IdPattern, KafkaCode};
use coordinator::machine::txn::TxnError;
pub use gateway_inspector::HistoryScope;
use gateway_inspector::{BrokerRules, Setup};
use store_adapter::runtime::Env;
use tokio_util::sync::CancellationToken;

use super::admin;
use super::gateway::StartError;
use super::security::reload_periodically;
use crate::client::ConnectOptions;
use crate::client::admin::Admin;
use crate::client::error::ClientError;
use crate::client::security::Security;
use crate::config::admin::{ANONYMOUS_ACCESS, TokenFiles, schema_registry};
use crate::config::security::SecurityConfig;
use crate::config::{Config, Settings};

impl BrokerRules for Settings {
    fn setting(&self, key: &str) -> String {
        self.get(key).value
    }

    fn kafka_code(&self, error: TxnError) -> KafkaCode {
        admin::transactions::kafka_code(error)
    }

    fn id_pattern(&self, pattern: &str) -> Result<IdPattern, String> {
        admin::transactions::id_pattern(pattern)
    }
}

/// Whether a console would lend its credentials to every local user. It then hides record contents
/// and must not allow actions.
pub fn lacks_token(connect: &ConnectOptions, config: &Config) -> bool {
    connect.security.as_ref().is_some_and(Security::is_secured)
        && !config.has_sign_in()
        && !config.broker.settings.is_true(ANONYMOUS_ACCESS)
}

/// Starts a console with the `admin.*` settings of `config`. The future serves it until `stop`.
pub fn console(
    (connect, config): (&ConnectOptions, &Config),
    allows_actions: bool,
    poll_interval: Option<Duration>,
    stop: CancellationToken,
) -> Result<(SocketAddr, impl Future<Output = ()> + use<>), StartError> {
    let needs_token = lacks_token(connect, config);
    start_console(
        (connect, config),
        needs_token,
        allows_actions,
        poll_interval,
        stop,
    )
}

/// With `needs_token`, it hides record contents.
pub(super) fn start_console(
    (connect, config): (&ConnectOptions, &Config),
    needs_token: bool,
    allows_actions: bool,
    poll_interval: Option<Duration>,
    stop: CancellationToken,
) -> Result<(SocketAddr, impl Future<Output = ()> + use<>), StartError> {
    let settings = Settings::clone(&config.broker.settings);
    let security = SecurityConfig::new(&settings, &config.listeners)?;
    let tokens = TokenFiles::new(config, &security.read_tokens);
    let mut options = admin::options(&security, tokens.as_ref());
    options.registry = schema_registry(&settings, connect.security.as_ref())?;
    options.needs_token = needs_token;
    let (listener, address) = admin::bind(config.admin)?;
    let setup = Setup {
        rules: Box::new(settings),
        allows_actions,
        poll_interval,
        stop: stop.clone(),
    };
    let serving = gateway_inspector::serve(connect, setup, listener, options);
    reload_periodically(&Env::real(), stop, move || {
        security.reload();
        tokens.iter().for_each(TokenFiles::reload);
    });
    Ok((address, serving))
}

/// Reads a cluster, and returns a client of a read-only admin API for it.
pub async fn open(
    connect: &ConnectOptions,
    history: Option<HistoryScope>,
) -> Result<Admin, ClientError> {
    gateway_inspector::open(connect, history, Box::new(Settings::default())).await
}
