//! Starts the listeners and the console of `fencepost open`. **Internal: it is public only for the
//! `fencepost` binary.**

use std::net::SocketAddr;
use std::sync::Arc;

use store_adapter::runtime::Env;
use tokio_util::sync::CancellationToken;

use super::gateway::{StartError, connection_state};
use super::inspector::start_console;
use super::security::start_reloading;
use super::sockets::{bind, host_and_port};
use crate::client::ConnectOptions;
use crate::client::security::Security as ClientSecurity;
use crate::config::admin::ANONYMOUS_ACCESS;
use crate::config::security::{ListenerSecurity, SecurityConfig};
use crate::config::{Config, Origin, Settings};
use crate::metrics::{Metrics, Sources};
use crate::net::server::Server;
use crate::opened::Service;
pub use crate::opened::{Opened, Options, parse_anything};
use crate::protocol::response_budget::ResponseBudget;
use crate::security::Security;
use crate::stack::compose_reader;

/// The listener through which the console reads.
const CONSOLE: &str = "FENCEPOST_CONSOLE";
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// What [`start`] has started.
#[derive(Debug)]
#[non_exhaustive]
pub struct Started {
    /// The address of the first listener.
    pub kafka: String,
    /// The address of the console.
    pub admin: SocketAddr,
    _server: Server,
}

/// Adds a last listener on loopback, whose password only this process knows. The others may need
/// credentials that it lacks, or advertise an address that it cannot reach.
fn add_console_listener(config: &Config, password: &str) -> Result<Config, StartError> {
    let mut settings = Settings::clone(&config.broker.settings);
    let origin = || Origin::Library;
    let advertised = config.listeners.iter().map(|it| {
        let address = host_and_port(&it.advertised.host, it.advertised.port);
        format!("{}://{address},", it.name)
    });
    let own = format!("{CONSOLE}://127.0.0.1:0");
    let advertised = advertised.chain([own.clone()]).collect::<String>();
    settings.set("advertised.listeners", &advertised, origin());
    let protocol = format!("{CONSOLE}:SASL_PLAINTEXT");
    for (key, entry) in [
        ("listeners", own),
        ("listener.security.protocol.map", protocol),
    ] {
        settings.set(
            key,
            &format!("{},{entry}", settings.get(key).value),
            origin(),
        );
    }
    for (key, value) in [
        ("sasl.enabled.mechanisms", "PLAIN"),
        (
            "plain.sasl.jaas.config",
            &format!("{PLAIN_MODULE} user_console=\"{password}\";"),
        ),
    ] {
        let key = format!("listener.name.{}.{key}", CONSOLE.to_lowercase());
        settings.set(&key, value, origin());
    }
    Ok(Config::new(&settings)?)
}

/// Serves `opened`, and begins to check its records. The future serves the console until `stop`.
pub async fn start(
    opened: Opened,
    given: &Config,
    stop: CancellationToken,
) -> Result<(Started, impl Future<Output = ()> + use<>), StartError> {
    let env = Env::real();
    let settings = &given.broker.settings;
    let secured = SecurityConfig::new(settings, &given.listeners)?;
    if secured.authorizer.is_some() {
        let allowed = "empty, because `open` has no ACLs";
        return Err(settings
            .invalid_value("authorizer.class.name", allowed)
            .into());
    }
    let needs_token = secured.listeners.iter().any(ListenerSecurity::is_secured)
        && !given.has_sign_in()
        && !settings.is_true(ANONYMOUS_ACCESS);

    let password = uuid::Uuid::new_v4().simple().to_string();
    let config = add_console_listener(given, &password)?;
    let secured = SecurityConfig::new(&config.broker.settings, &config.listeners)?;
    let security = Arc::new(Security::new(secured, None, None, Arc::clone(&env.clock)));
    for issuer in security.issuers.values() {
        (issuer.start().await).map_err(|it| issuer.config.load_error(&it))?;
    }
    start_reloading(&env, &security, stop.clone());
    let (sockets, listeners) = bind(&config.listeners)?;
    let addresses: Vec<_> = listeners.into_iter().map(|it| it.advertised).collect();
    let address = |index: usize| host_and_port(&addresses[index].host, addresses[index].port);
    let kafka = address(0);
    let credentials = ClientSecurity::parse(&format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
         sasl.jaas.config={PLAIN_MODULE} username=\"console\" password=\"{password}\";"
    ));
    let connect = ConnectOptions {
        bootstrap: Some(address(addresses.len() - 1)),
        security: credentials.ok(),
        timeout: None,
    };

    let budget = ResponseBudget::new(config.broker.queued_response_bytes);
    let metrics = Arc::new(Metrics::new(&Sources::none()));
    let shared = connection_state(&env, &config, budget.clone(), &metrics);
    let service = Arc::new(Service {
        env: env.clone(),
        opened,
        addresses,
        budget,
        reported: parking_lot::Mutex::default(),
    });
    let stack = compose_reader(&service, &security, &metrics);
    let guards = (&stack, None, Some(security));
    let server = Server::start_secured(sockets, guards, &env, shared, config.limits);
    let (admin, serving) = start_console((&connect, given), needs_token, false, None, stop)?;
    service.opened.log_contents();
    if needs_token {
        tracing::warn!("the console hides record contents; pass --admin-token-file");
    }
    let check = async move { service.opened.check_records() };
    drop(env.runtime.spawn_io("check", Box::pin(check)));
    let started = Started {
        kafka,
        admin,
        _server: server,
    };
    Ok((started, serving))
}
