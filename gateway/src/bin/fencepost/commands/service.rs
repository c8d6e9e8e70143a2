//! What `console`, `open` and `proxy` share: the flags of the admin port, the log and the runtime.

use std::io::{self, Write as _};
use std::net::SocketAddr;

use clap::Args;
use futures_util::future::LocalBoxFuture;
use gateway::config::{Config, ConfigError, Origin, Settings};
use gateway_commands::output::Failure;

use crate::serve::{logging, start_runtime, token};
use crate::sources::{environment, environment_settings, key_and_value, move_first_listener};

#[derive(Debug, Clone, Args)]
pub(super) struct ServiceArgs {
    /// Address of the console and the admin API (admin.listen) [default: 127.0.0.1:9644]
    #[arg(long, value_name = "HOST:PORT")]
    admin_listen: Option<String>,
    /// File containing the token that users sign in with (admin.token.file)
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<String>,
    /// Write a random token to the file of --admin-token-file if that file does not exist
    #[arg(long)]
    generate_admin_token: bool,
    /// Set a key of the ports or the log, as on a broker; can be repeated
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = key_and_value)]
    overrides: Vec<(String, String)>,
    /// Print the addresses as one line of JSON (useful with port 0)
    #[arg(long)]
    print_addresses: bool,
}

impl ServiceArgs {
    /// Builds the configuration, and starts the log.
    pub(super) fn configure(
        &self,
        apply_flags: impl FnOnce(&mut Settings),
    ) -> Result<Config, ConfigError> {
        self.configure_with_port(None, apply_flags)
    }

    pub(super) fn configure_with_port(
        &self,
        port: Option<u16>,
        apply_flags: impl FnOnce(&mut Settings),
    ) -> Result<Config, ConfigError> {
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
        apply_flags(&mut settings);
        settings.complete(&environment().collect::<Vec<_>>());
        port.and_then(|it| move_first_listener(&mut settings, it));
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

    /// Reports that the ports are open.
    pub(super) fn announce(
        &self,
        config: &Config,
        admin: SocketAddr,
        kafka: Option<String>,
    ) -> io::Result<()> {
        let tls = config.broker.settings.get("admin.tls.enable").value;
        let scheme = if tls.eq_ignore_ascii_case("true") {
            "https"
        } else {
            "http"
        };
        tracing::info!("the console is at {scheme}://{admin}/");
        let mut addresses = serde_json::json!({ "admin": admin });
        if let Some(kafka) = kafka {
            tracing::info!("clients bootstrap at {kafka}");
            addresses["kafka"] = kafka.into();
        }
        if self.print_addresses {
            writeln!(io::stdout(), "{addresses}")?;
        }
        Ok(())
    }
}

/// Runs a service on `threads` workers, or on one for each core.
pub(super) fn run(
    threads: Option<usize>,
    service: LocalBoxFuture<'_, Result<(), Failure>>,
) -> Result<String, Failure> {
    let failed = |error| Failure::Rejected(format!("failed to start the async runtime: {error}"));
    let runtime = start_runtime(threads).map_err(failed)?;
    let result = runtime.block_on(service);
    // The thread that reloads tokens would panic without the runtime's timers.
    std::mem::forget(runtime);
    result.map(|()| String::new())
}
