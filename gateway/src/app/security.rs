//! Sets up security at startup: loads the cluster's ACLs and SCRAM credentials, creates the first
//! users, and starts the task that reloads certificates and admin tokens.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use store_adapter::runtime::Env;
use store_adapter::volume::VolumeError;
use tokio_util::sync::CancellationToken;

use super::boot::RunningBroker;
use super::gateway::StartError;
use crate::broker::Broker;
use crate::config::Config;
use crate::config::admin::TokenFiles;
use crate::config::security::{SecurityConfig, initial_users};
use crate::protocol::api::{AnyRequest, AnyResponse, RequestContext, Staged};
use crate::security::Security;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Loads the ACLs and credentials, and gives them to the broker. Stops it if that fails.
pub(super) async fn start(
    (config, security_config): (&Config, SecurityConfig),
    running: &RunningBroker,
) -> Result<Arc<Security>, StartError> {
    let (broker, node) = (&running.broker, &running.node);
    let loaded = match node.follow_security().await {
        Ok(()) if node.security().credentials.is_none() => add_users(broker, config).await,
        Ok(()) => {
            if !config
                .broker
                .settings
                .get("add.scram.file")
                .value
                .is_empty()
            {
                tracing::info!("add.scram.file is ignored because the cluster has had SCRAM users");
            }
            Ok(())
        }
        Err(reason) => Err(StartError::Volume(VolumeError::Io {
            path: format!("the security files in {}", config.volume_name()),
            what: "load",
            cause: format!("{reason}; restore the file from a backup"),
        })),
    };
    if let Err(error) = loaded {
        running.stop().await;
        return Err(error);
    }
    let mut sasl = security_config
        .listeners
        .iter()
        .filter_map(|it| it.sasl.as_ref());
    if sasl.any(|it| it.passwords.is_none() && it.oauth.is_none())
        && node.security().credentials.is_none()
    {
        tracing::warn!("there is no SCRAM user; create the first one with --add-scram-file");
    }
    let clock = Arc::clone(&broker.env().clock);
    let tokens = TokenFiles::new(config, &security_config.read_tokens);
    let security = Arc::new(Security::new(
        security_config,
        tokens,
        Some(node.clone()),
        clock,
    ));
    for issuer in security.issuers.values() {
        if let Err(error) = issuer.start().await {
            running.stop().await;
            return Err(issuer.config.load_error(&error).into());
        }
    }
    broker.set_security(Arc::clone(&security));
    Ok(security)
}

/// Creates the users of `add.scram.file`, through the controller.
async fn add_users(broker: &Arc<Broker>, config: &Config) -> Result<(), StartError> {
    let settings = &config.broker.settings;
    let users = initial_users(settings)?;
    if users.is_empty() {
        return Ok(());
    }
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(users);
    let request = AnyRequest::AlterUserScramCredentials(Box::new(request));
    let context = RequestContext::internal(None, 0, broker.env().clock.monotonic());
    // Send a version 0 request to this broker's own handler. `Later` holds the pending response.
    if let Staged::Later(response) = broker.call_any(&context, request).await
        && let AnyResponse::AlterUserScramCredentials(response) = response.await
    {
        for result in response.results {
            let user = result.user.as_str();
            if let Some(reason) = result.error_message {
                let allowed = format!("a file of users that can be created; {user}: {reason}");
                return Err(settings.invalid_value("add.scram.file", allowed).into());
            }
            tracing::info!(user, "created SCRAM credentials");
        }
    }
    Ok(())
}

/// Reloads key stores, trust stores, admin tokens and the keys of token issuers, until `stop`.
pub(super) fn start_reloading(env: &Env, security: &Arc<Security>, stop: CancellationToken) {
    for issuer in security.issuers.values() {
        let (issuer, stop) = (Arc::clone(issuer), stop.clone());
        let (is_file, runtime) = (issuer.file().is_some(), &env.runtime);
        let task = async move {
            stop.run_until_cancelled(issuer.follow()).await;
        };
        // Only an I/O task may block, and only an async worker has sockets.
        drop(if is_file {
            runtime.spawn_io("jwks", Box::pin(task))
        } else {
            runtime.spawn("jwks", Box::pin(task))
        });
    }
    if security.config.all_tls().next().is_none()
        && security.config.all_passwords().next().is_none()
        && security.tokens.is_none()
        && security.config.oidc.is_none()
    {
        return;
    }
    let security = Arc::clone(security);
    reload_periodically(env, stop, move || {
        security.config.reload();
        security
            .config
            .all_passwords()
            .for_each(|it| drop(it.reload()));
        security.tokens.iter().for_each(TokenFiles::reload);
    });
}

/// Calls `reload`, which may block, until `stop`.
pub(super) fn reload_periodically(
    env: &Env,
    stop: CancellationToken,
    reload: impl Fn() + Send + 'static,
) {
    let clock = Arc::clone(&env.clock);
    let task = async move {
        let pause = || stop.run_until_cancelled(clock.sleep(RELOAD_INTERVAL));
        while pause().await.is_some() {
            reload();
        }
    };
    drop(env.runtime.spawn_io("reload", Box::pin(task)));
}
