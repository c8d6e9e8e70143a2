//! `fencepost console`: serves the console and the admin API for any Kafka cluster.

use std::io::{self, Write as _};
use std::time::Duration;

use clap::Args;
use gateway::config::{Config, ConfigError, Origin};
use gateway::inspector;
use tokio_util::sync::CancellationToken;

use super::connect::ConnectArgs;
use crate::arguments::{environment, environment_settings, key_and_value};
use crate::output::Failure;
use crate::serve::{logging, token};
use crate::signals::Signals;

#[derive(Debug, Clone, Args)]
pub(crate) struct Console {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Address to serve on (admin.listen) [default: 127.0.0.1:9644]
    #[arg(long, value_name = "HOST:PORT")]
    admin_listen: Option<String>,
    /// File containing the token that users sign in with (admin.token.file)
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<String>,
    /// Write a random token to the file of --admin-token-file if that file does not exist
    #[arg(long)]
    generate_admin_token: bool,
    /// Allow aborting transactions and resetting offsets
    #[arg(long)]
    allow_actions: bool,
    /// Time between polls, at least 100 [default: 2000 to 60000, by the size of the cluster]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(100..=3_600_000))]
    poll_interval_ms: Option<u64>,
    /// Set a key of the admin port or the log, as on a broker; can be repeated
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = key_and_value)]
    overrides: Vec<(String, String)>,
    /// Print the address as one line of JSON (useful with port 0)
    #[arg(long)]
    print_addresses: bool,
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(format!("failed to start the console: {error}"))
}

impl Console {
    /// Builds the configuration, and starts the log.
    fn configure(&self) -> Result<Config, ConfigError> {
        let mut settings = environment_settings();
        for (key, value) in &self.overrides {
            settings.set(key, value, Origin::Flag("--override"));
        }
        if let Some(address) = &self.admin_listen {
            settings.set("admin.listen", address, Origin::Flag("--admin-listen"));
        }
        if let Some(file) = &self.admin_token_file {
            settings.set("admin.token.file", file, Origin::Flag("--admin-token-file"));
        }
        settings.complete(&environment().collect::<Vec<_>>());
        if self.generate_admin_token {
            token::generate(&settings)?;
        }
        let config = Config::new(&settings)?;
        logging::start(&config, &settings)?;
        for key in settings.unused() {
            tracing::warn!("{key}");
        }
        Ok(config)
    }

    pub(crate) fn run(self) -> Result<String, Failure> {
        let config = self
            .configure()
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
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // One for polls, one for the transaction log and one for viewers.
        let runtime = builder
            .worker_threads(3)
            .enable_all()
            .build()
            .map_err(failed)?;
        let result = runtime.block_on(Box::pin(self.serve(&config)));
        // The thread that reloads tokens would panic without the runtime's timers.
        std::mem::forget(runtime);
        result.map(|()| String::new())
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
        let tls = config.broker.settings.get("admin.tls.enable").value;
        let scheme = if tls.eq_ignore_ascii_case("true") {
            "https"
        } else {
            "http"
        };
        tracing::info!(
            read_only = !self.allow_actions,
            "the console is at {scheme}://{address}/"
        );
        if self.print_addresses {
            writeln!(io::stdout(), "{}", serde_json::json!({ "admin": address }))
                .map_err(failed)?;
        }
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
