//! The flags that select a cluster or an admin port, and the clients that they configure.

use std::time::Duration;

use clap::Args;
use gateway::client::admin::Admin;
use gateway::client::security::Security;
use gateway::client::topics::Cluster;
use gateway::client::{Client, ConnectOptions};
use gateway::inspector::{self, HistoryScope};

use crate::output::Failure;

/// Which cluster, and how long to wait for it.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectArgs {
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
    pub(crate) fn client(&self) -> Client {
        Client::new(&self.options())
    }

    pub(crate) fn options(&self) -> ConnectOptions {
        ConnectOptions {
            bootstrap: self.bootstrap_server.clone(),
            security: self.command_config.clone(),
            timeout: self.timeout(),
        }
    }

    /// Whether `-b` or `--command-config` is given.
    pub(crate) fn selects_cluster(&self) -> bool {
        self.bootstrap_server.is_some() || self.command_config.is_some()
    }

    /// `--timeout`, if it is given.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout.map(Duration::from_millis)
    }
}

/// Which admin port, and its token.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    /// Admin address of a broker or proxy, with https:// if it uses TLS [default: admin.listen from
    /// the environment, or 127.0.0.1:9644]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub(super) admin: Option<String>,
    /// File containing the admin API token
    // clap hands a global flag to the top-level flag of the same name, so their types must match.
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) admin_token_file: Option<String>,
}

impl AdminArgs {
    /// Creates the admin API client, with the token if a file (of at most 1 MiB) is given.
    pub(crate) fn open(&self) -> Result<Admin, Failure> {
        let admin = Admin::new(&self.admin.clone().unwrap_or_else(default_address));
        let Some(path) = &self.admin_token_file else {
            return Ok(admin);
        };
        let admin = admin.with_token_file(path.into());
        admin.map_err(|error| Failure::Usage(format!("{path}: {error}")))
    }

    /// Like [`Self::open_for`], but a cluster without an admin port is read through the Kafka
    /// protocol, with this much of its `history`.
    pub(crate) async fn open_or_inspect(
        &self,
        connect: &ConnectArgs,
        history: Option<HistoryScope>,
    ) -> Result<Admin, Failure> {
        if !connect.selects_cluster() || self.admin.is_some() || self.admin_token_file.is_some() {
            return self.open_for(connect).await;
        }
        let cluster = Cluster::load(&mut connect.client(), Some(&[]), false).await?;
        let mut admin = self.open()?;
        admin.timeout = connect.timeout().unwrap_or(admin.timeout);
        // A broker at the default address knows more than its Kafka port tells.
        let local = admin.cluster().await;
        if local.is_ok_and(|it| !it.is_console() && it.differs_from(&cluster).is_none()) {
            return Ok(admin);
        }
        Ok(Box::pin(inspector::open(&connect.options(), history)).await?)
    }

    /// Opens the admin client for a command that also accepts Kafka client flags. If they name a
    /// cluster, the admin port must belong to it.
    pub(crate) async fn open_for(&self, connect: &ConnectArgs) -> Result<Admin, Failure> {
        let mut admin = self.open()?;
        admin.timeout = connect.timeout().unwrap_or(admin.timeout);
        if connect.selects_cluster() {
            // Metadata for no topics, and without automatic topic creation.
            let cluster = Cluster::load(&mut connect.client(), Some(&[]), false).await?;
            if let Some(reason) = admin.cluster().await?.differs_from(&cluster) {
                return Err(Failure::Usage(format!(
                    "this command uses the admin port {}, which does not belong to the cluster of \
                     -b or --command-config: {reason}. Pass that cluster's admin port with --admin",
                    admin.address
                )));
            }
        }
        Ok(admin)
    }
}

/// The admin address that a broker would take from this process's environment.
pub(crate) fn default_address() -> String {
    let settings = crate::arguments::environment_settings();
    let bind_address = settings.get("admin.listen").value;
    let is_https = (settings.get("admin.tls.enable").value).eq_ignore_ascii_case("true");
    let scheme = if is_https { "https://" } else { "" };
    // Replace a wildcard bind address with the loopback address.
    for (any, loopback) in [("0.0.0.0:", "127.0.0.1:"), ("[::]:", "[::1]:")] {
        if let Some(port) = bind_address.strip_prefix(any) {
            return format!("{scheme}{loopback}{port}");
        }
    }
    format!("{scheme}{bind_address}")
}
