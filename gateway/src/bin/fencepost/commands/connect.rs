//! The flags that select an admin port, and the client that they configure.

use clap::Args;
use gateway::inspector::{self, HistoryScope};
use gateway_client::admin::Admin;
use gateway_client::topics::Cluster;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::Failure;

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
        let address = self.admin.clone().unwrap_or_else(default_address);
        Ok(Admin::open(&address, self.admin_token_file.as_deref())?)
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
    let settings = crate::sources::environment_settings();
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
