//! `fencepost console`: serves the console and the admin API for any Kafka cluster.

use std::time::Duration;

use clap::Args;
use gateway::config::{Config, Origin};
use gateway::inspector;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::Failure;
use gateway_commands::signals::Signals;
use tokio_util::sync::CancellationToken;

use super::service::{self, ServiceArgs};

#[derive(Debug, Clone, Args)]
pub(crate) struct Console {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    service: ServiceArgs,
    /// Decode records with this schema registry; none turns that off [default:
    /// schema.registry.url of --command-config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Allow aborting and committing transactions and resetting offsets
    #[arg(long)]
    allow_actions: bool,
    /// Time between polls, at least 100 [default: 2000 to 60000, by the size of the cluster]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(100..=3_600_000))]
    poll_interval_ms: Option<u64>,
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(format!("failed to start the console: {error}"))
}

impl Console {
    pub(crate) fn run(self) -> Result<String, Failure> {
        let config = self
            .service
            .configure(|settings| {
                if let Some(url) = &self.schema_registry {
                    let origin = Origin::Flag("--schema-registry");
                    settings.set("admin.schema.registry.url", url, origin);
                }
            })
            .map_err(|it| Failure::Usage(it.to_string()))?;
        if inspector::lacks_token(&self.connect.options(), &config) {
            let advice =
                "pass --admin-token-file, or --override admin.anonymous.access.enable=true";
            if self.allow_actions {
                return Err(Failure::Usage(format!(
                    "--allow-actions would let every local user use these credentials; {advice}"
                )));
            }
            tracing::warn!(
                "record contents are hidden, because the console has no token; {advice}"
            );
        }
        // One for polls, one for the transaction log and one for viewers.
        service::run(Some(3), Box::pin(self.serve(&config)))
    }

    async fn serve(&self, config: &Config) -> Result<(), Failure> {
        let (mut signals, stop) = (Signals::new().map_err(failed)?, CancellationToken::new());
        let interval = self.poll_interval_ms.map(Duration::from_millis);
        let started = inspector::console(
            (&self.connect.options(), config),
            self.allow_actions,
            interval,
            stop.clone(),
        );
        let (address, serving) = started.map_err(failed)?;
        self.service
            .announce(config, address, None)
            .map_err(failed)?;
        // Requests that have begun are finished, unless a second signal arrives.
        let interrupted = async {
            signals.next().await;
            stop.cancel();
            signals.next().await;
        };
        tokio::select! {
            () = serving => Ok(()),
            () = interrupted => Err(Failure::Rejected("stopped during a request".to_owned())),
        }
    }
}
