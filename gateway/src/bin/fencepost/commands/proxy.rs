//! `fencepost proxy`: relays clients to any Kafka cluster, lists them, and injects faults.

use clap::Args;
use gateway::StartError;
use gateway::config::{Config, Origin, Settings};
use gateway::inspector::lacks_token;
use gateway::proxy::Mode;
use gateway_client::ConnectOptions;
use gateway_client::security::Security;
use gateway_commands::output::Failure;
use gateway_commands::signals::Signals;
use tokio_util::sync::CancellationToken;

use super::service::{self, ServiceArgs};
use crate::serve::raise_open_file_limit;

#[derive(Debug, Clone, Args)]
pub(crate) struct Proxy {
    /// Comma-separated list of the cluster's brokers
    #[arg(long, value_name = "HOST:PORT", value_parser = addresses)]
    to: String,
    /// Bootstrap address for clients, after SSL:// for TLS. The brokers get the following ports
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9192")]
    #[arg(value_parser = listener)]
    listen: Listener,
    /// Host that clients reach the proxy at [default: that of --listen]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Java or librdkafka properties file with TLS and SASL settings for the cluster
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    command_config: Option<Security>,
    /// Let every client act as the principal of --command-config
    #[arg(long, requires = "command_config")]
    share_credentials: bool,
    /// Allow injecting faults through the admin API
    #[arg(long)]
    enable_faults: bool,
    #[command(flatten)]
    service: ServiceArgs,
}

#[derive(Debug, Clone)]
struct Listener {
    protocol: String,
    host: String,
    port: u16,
}

fn host_and_port(text: &str) -> Result<(&str, u16), &'static str> {
    let parsed = text
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parsed.ok_or("must be HOST:PORT")
}

fn addresses(text: &str) -> Result<String, &'static str> {
    text.trim_end_matches(',')
        .split(',')
        .try_for_each(|it| host_and_port(it.trim()).map(drop))?;
    Ok(text.to_owned())
}

fn listener(text: &str) -> Result<Listener, &'static str> {
    let (protocol, address) = text.split_once("://").unwrap_or(("PLAINTEXT", text));
    let (protocol, (host, port)) = (protocol.to_ascii_uppercase(), host_and_port(address)?);
    if !["PLAINTEXT", "SSL"].contains(&&*protocol) || host.contains(',') {
        return Err("must be HOST:PORT or SSL://HOST:PORT; SASL passes through on both");
    }
    Ok(Listener {
        protocol,
        host: host.to_owned(),
        port,
    })
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(format!("failed to start the proxy: {error}"))
}

impl Proxy {
    pub(crate) fn run(self) -> Result<String, Failure> {
        let config = self.service.configure(|it| self.apply_flags(it));
        let config = self
            .check_flags()
            .and(config.map_err(|it| it.to_string()))
            .map_err(Failure::Usage)?;
        let connect = ConnectOptions {
            bootstrap: Some(self.to.clone()),
            security: self.command_config.clone(),
            timeout: None,
        };
        if self.share_credentials {
            tracing::warn!("every client of the proxy acts as the principal of --command-config");
        }
        if self.enable_faults && lacks_token(&connect, &config) {
            tracing::warn!("every local user can inject faults; pass --admin-token-file");
        }
        raise_open_file_limit();
        service::run(None, Box::pin(self.serve(&connect, &config)))
    }

    fn advertised_host(&self) -> &str {
        self.advertise
            .as_ref()
            .unwrap_or(&self.listen.host)
            .trim_matches(['[', ']'])
    }

    fn check_flags(&self) -> Result<(), String> {
        let host = self.advertised_host();
        if ["0.0.0.0", "::"].contains(&host) || host.matches(':').count() == 1 {
            return Err(
                "pass the host that clients connect to, without a port, as --advertise".into(),
            );
        }
        if self
            .command_config
            .as_ref()
            .is_some_and(Security::has_certificate)
            && !self.share_credentials
        {
            return Err(
                "every client would act under the certificate of --command-config; pass \
                        --share-credentials to allow that"
                    .into(),
            );
        }
        Ok(())
    }

    /// Sets these keys in any case, because the environment may be that of a broker.
    fn apply_flags(&self, settings: &mut Settings) {
        let Listener {
            protocol,
            host,
            port,
        } = &self.listen;
        let advertised = match self.advertised_host() {
            ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
            other => other.to_owned(),
        };
        for (key, value, flag) in [
            (
                "listeners",
                format!("{protocol}://{host}:{port}"),
                "--listen",
            ),
            (
                "listener.security.protocol.map",
                format!("{protocol}:{protocol}"),
                "--listen",
            ),
            (
                "advertised.listeners",
                format!("{protocol}://{advertised}:{port}"),
                "--advertise",
            ),
            (
                "enable.faults",
                self.enable_faults.to_string(),
                "--enable-faults",
            ),
        ] {
            settings.set(key, &value, Origin::Flag(flag));
        }
    }

    async fn serve(&self, connect: &ConnectOptions, config: &Config) -> Result<(), Failure> {
        let mut signals = Signals::new().map_err(failed)?;
        let mode = if self.share_credentials {
            Mode::SharedCredentials
        } else {
            Mode::PassThrough
        };
        let (kafka, admin) =
            gateway::start_proxy((connect, config, mode), CancellationToken::new()).map_err(
                |error| match error {
                    StartError::Bind {
                        key,
                        address,
                        source,
                    } => {
                        let flag = if key == "listeners" {
                            "--listen"
                        } else {
                            "--admin-listen"
                        };
                        failed(format!(
                            "failed to listen on {address}: {source}; change {flag}"
                        ))
                    }
                    other => failed(other),
                },
            )?;
        self.service
            .announce(config, admin, Some(kafka))
            .map_err(failed)?;
        signals.next().await;
        Ok(())
    }
}
