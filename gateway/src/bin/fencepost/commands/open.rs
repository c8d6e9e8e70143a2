//! `fencepost open`: serves Apache Kafka's log directories, or an archive, read-only.

use std::path::PathBuf;

use clap::Args;
use gateway::config::{Config, Origin};
use gateway::open::{self, Opened, Options};
use gateway_commands::output::Failure;
use gateway_commands::signals::Signals;
use store_adapter::runtime::Env;
use tokio_util::sync::CancellationToken;

use super::service::{self, ServiceArgs};
use super::store::shard::parse_server;
use crate::serve::raise_open_file_limit;

#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub(crate) struct Open {
    /// Kafka's log directories, of one broker or of several, or a directory above them; or the
    /// s3://BUCKET/PREFIX of an archive
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
    /// Port for Kafka clients: that of the first of the listeners; 0 picks a free one [default:
    /// 9092]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// A topic's number of partitions, if there is no metadata log; can be repeated
    #[arg(long, value_name = "TOPIC=N", value_parser = partition_count)]
    partitions: Vec<(String, i32)>,
    /// Take missing offsets for the work of compaction, in every topic
    #[arg(long)]
    allow_gaps: bool,
    /// Start each log at its first segment, even if earlier ones are lost or in tiered storage
    #[arg(long)]
    allow_late_start: bool,
    /// Do without the metadata log
    #[arg(long)]
    ignore_metadata: bool,
    /// Report unlimited retention for every topic, so that an import deletes nothing
    #[arg(long)]
    ignore_retention: bool,
    /// Leave out the records past each saved high watermark
    #[arg(long)]
    stop_at_high_watermark: bool,
    /// Decode records with this schema registry
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    #[command(flatten)]
    service: ServiceArgs,
}

fn partition_count(text: &str) -> Result<(String, i32), &'static str> {
    let parsed = text.split_once('=').and_then(|(topic, count)| {
        let count = count.parse().ok().filter(|it| (1..=100_000).contains(it))?;
        Some((topic.to_owned(), count))
    });
    parsed.ok_or("must be TOPIC=N, with N from 1 to 100000")
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(format!("failed to open {error}"))
}

fn failed_to_serve(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(format!("failed to serve the directories: {error}"))
}

impl Open {
    pub(crate) fn run(self) -> Result<String, Failure> {
        let config = self.service.configure_with_port(self.port, |settings| {
            if let Some(url) = &self.schema_registry {
                let origin = Origin::Flag("--schema-registry");
                settings.set("admin.schema.registry.url", url, origin);
            }
        });
        let config = config.map_err(|it| Failure::Usage(it.to_string()))?;
        let mut options = Options::default();
        options.dirs.clone_from(&self.dirs);
        options.partitions.clone_from(&self.partitions);
        options.allows_gaps = self.allow_gaps;
        options.stops_at_high_watermark = self.stop_at_high_watermark;
        options.allows_late_start = self.allow_late_start;
        options.ignores_metadata = self.ignore_metadata;
        options.ignores_retention = self.ignore_retention;
        options.inherit(&config.broker.settings);
        raise_open_file_limit();
        service::run(None, Box::pin(self.serve(&options, &config)))
    }

    async fn read(&self, options: &Options) -> Result<Opened, Failure> {
        let mut names = self.dirs.iter().filter_map(|it| it.to_str());
        let Some(url) = names.find(|it| it.starts_with("s3://")) else {
            // No other task runs yet.
            return Opened::new(options).map_err(failed);
        };
        if self.dirs.len() > 1 {
            return Err(Failure::Usage(
                "an archive can only be opened alone".to_owned(),
            ));
        }
        let server = parse_server(url, None)
            .map_err(|it| Failure::Usage(it.to_string().replace("--store", "the archive")))?;
        let prefix = url.split('?').next().unwrap_or(url);
        let opened = async {
            let catalog = server.catalog(Env::real()).await?;
            Opened::from_archive(catalog, prefix, options).await
        };
        (Box::pin(opened).await).map_err(|it| failed(format!("{prefix}: {}", it.into_reason())))
    }

    async fn serve(&self, options: &Options, config: &Config) -> Result<(), Failure> {
        let opened = self.read(options).await?;
        let mut signals = Signals::new().map_err(failed_to_serve)?;
        let started = Box::pin(open::start(opened, config, CancellationToken::new())).await;
        let (started, serving) = started.map_err(failed_to_serve)?;
        let kafka = Some(started.kafka.clone());
        (self.service.announce(config, started.admin, kafka)).map_err(failed_to_serve)?;
        tokio::select! {
            () = serving => {}
            _ = signals.next() => {}
        }
        Ok(())
    }
}
