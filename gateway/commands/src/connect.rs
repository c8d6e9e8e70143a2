//! The flags that select a cluster.

use std::time::Duration;

use clap::Args;
use gateway_client::security::Security;
use gateway_client::{Client, ConnectOptions};

use crate::output::print_diagnostic;

/// Which cluster, and how long to wait for it.
#[derive(Debug, Clone, Args)]
pub struct ConnectArgs {
    /// Comma-separated list of brokers; the first to respond is used [default: bootstrap.servers of
    /// --command-config, or 127.0.0.1:9092]
    #[arg(short = 'b', long, global = true, value_name = "HOST:PORT")]
    bootstrap_server: Option<String>,
    /// Java or librdkafka properties file with TLS and SASL settings
    #[arg(long, global = true, value_name = "FILE", value_parser = Security::read)]
    command_config: Option<Security>,
    /// Time to wait for a response, in milliseconds [default: 10000]
    #[arg(long, global = true, value_name = "MS")]
    timeout: Option<u64>,
}

impl ConnectArgs {
    /// A client that has not connected yet. Must be called on a tokio runtime.
    pub fn client(&self) -> Client {
        Client::new(&self.options())
    }

    pub fn options(&self) -> ConnectOptions {
        ConnectOptions {
            bootstrap: self.bootstrap_server.clone(),
            security: self.command_config.clone(),
            timeout: self.timeout(),
        }
    }

    /// Warns of each of these keys that `--command-config` has, and names its flag.
    pub(crate) fn warn_of_ignored_keys(&self, replacements: &[(&str, &str)]) {
        for (key, flag) in replacements {
            if self
                .command_config
                .as_ref()
                .is_some_and(|it| it.has_key(key))
            {
                print_diagnostic(&format!(
                    "warning: {key} in the client config is ignored; use {flag}"
                ));
            }
        }
    }

    /// Whether `-b` or `--command-config` is given.
    pub fn selects_cluster(&self) -> bool {
        self.bootstrap_server.is_some() || self.command_config.is_some()
    }

    /// The same options, with the default broker named if they select no cluster.
    pub fn explicit(&self) -> Self {
        Self {
            bootstrap_server: Some(self.client().bootstrap.join(",")),
            ..self.clone()
        }
    }

    /// `--timeout`, if it is given.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout.map(Duration::from_millis)
    }
}
