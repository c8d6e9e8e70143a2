//! `fencepost demo`: an in-memory broker with the traffic of a simulated online shop. One
//! transaction stays open, so that a new user can find and abort it in the web console.

mod consumer;
mod shop;

use std::io::{self, Write as _};

use clap::Args;
use futures_util::FutureExt as _;
use gateway::Gateway;
use gateway_commands::output::Failure;
use gateway_commands::signals::Signals;

/// Arguments of `fencepost demo`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Demo {
    /// Address of the console [default: a free port on 127.0.0.1]
    #[arg(long, value_name = "HOST:PORT")]
    admin_listen: Option<String>,
    /// File containing a token to sign in with; required for a non-loopback address
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<String>,
}

/// Prints a line. Ignores write errors, so the demo continues if stdout is closed.
fn print_line(text: &str) {
    writeln!(io::stdout(), "{text}").unwrap_or_default();
}

impl Demo {
    pub(crate) fn run(self) -> Result<String, Failure> {
        let failed =
            |reason| Failure::Rejected(format!("failed to start the async runtime: {reason}"));
        let runtime = tokio::runtime::Runtime::new().map_err(failed)?;
        let outcome = runtime.block_on(self.serve().boxed_local());
        // The broker's own threads may still use its timers. The process ends in a moment.
        std::mem::forget(runtime);
        outcome.map(|()| String::new())
    }

    async fn serve(self) -> Result<(), Failure> {
        let mut signals = Signals::new()
            .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
        let mut builder = Gateway::builder().ephemeral();
        for (key, value) in [
            ("num.partitions", Some("3")),
            ("group.initial.rebalance.delay.ms", Some("0")),
            ("transaction.max.timeout.ms", Some("3600000")),
            ("log.segment.bytes", Some("1048576")),
            ("log.retention.bytes", Some("8388608")),
            ("admin.listen", self.admin_listen.as_deref()),
            ("admin.token.file", self.admin_token_file.as_deref()),
        ] {
            if let Some(value) = value {
                builder = builder.set(key, value);
            }
        }
        let gateway = builder.start().await.map_err(|error| match error {
            gateway::StartError::Config(error) => Failure::Usage(error.to_string()),
            error => Failure::Rejected(error.to_string()),
        })?;
        let (kafka, admin) = (&gateway.addresses().kafka, &gateway.addresses().admin);
        let shop = shop::Shop::open(kafka).await?;
        print_line(&format!(
            "Console: http://{admin}/\nKafka:   {kafka}\n\n\
             A producer has crashed in a transaction, and the consumer group \"ledger\" is stuck \
             behind it.\nOpen the console, find the transaction and abort it.\n\
             Nothing is stored. Press Ctrl-C to stop."
        ));
        tokio::select! {
            _ = signals.next() => Ok(()),
            failed = shop.run() => failed,
        }
    }
}
