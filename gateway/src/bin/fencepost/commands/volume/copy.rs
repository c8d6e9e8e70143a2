//! `fencepost volume copy`: moves a stopped cluster's state between a directory and PostgreSQL.

use clap::Args;
use coordinator::service::cluster::{AuditError, StartError, audit, copy_volume, read_cluster_id};
use gateway_commands::output::Failure;
use store_adapter::offline::layouts;
use store_adapter::runtime::Env;
use store_adapter::volume::VolumeStatus;

use crate::commands::store::location::{Location, host_for};

#[derive(Debug, Clone, Args)]
pub(super) struct CopyState {
    /// The data directory, or the postgres:// URL of the state. It is not changed
    #[arg(long, value_name = "DIR|URL")]
    from: String,
    /// A directory, or a postgres:// URL, that holds no state
    #[arg(long, value_name = "DIR|URL")]
    to: String,
}

fn location(flag: &'static str, text: &str) -> Result<Location, Failure> {
    if text.contains(":/") || text.is_empty() {
        Location::server(flag, text)
    } else if text
        .split('/')
        .next()
        .is_some_and(|it| it.contains(['@', '=']))
    {
        let advice = "begin a URL with postgres://, or such a directory with ./";
        Err(Failure::Usage(format!("{flag} is ambiguous; {advice}")))
    } else {
        Ok(Location::Dir(text.into()))
    }
}

impl CopyState {
    /// Blocks its thread.
    pub(super) async fn run(self, env: &Env) -> Result<String, Failure> {
        let (from, to) = (location("--from", &self.from)?, location("--to", &self.to)?);
        let reject = |reason: &dyn std::fmt::Display| {
            Failure::Rejected(format!("failed to copy {from} to {to}: {reason}"))
        };
        let (source, status) = from.read(env).await?;
        let cluster = match status {
            VolumeStatus::NeedsRecovery(message) => return Err(reject(&message)),
            VolumeStatus::Missing => None,
            _ => read_cluster_id(&*source).await.map_err(|it| reject(&it))?,
        };
        let cluster = cluster.ok_or_else(|| reject(&"the source holds no cluster"))?;
        if !layouts(&source).await.map_err(|it| reject(&it))?.is_empty() {
            return Err(reject(
                &"its store needs a local volume; move such a cluster with `fencepost mirror`",
            ));
        }
        let found = audit(env, &source, host_for(&*source)).await;
        let errors = found.errors.iter().map(|error| match error {
            AuditError::Start(
                StartError::RunsAlready { broker, host, .. }
                | StartError::NotAlone { broker, host, .. },
            ) => format!("broker {} is running on {host}; stop it", broker.0),
            error => error.to_string(),
        });
        let corrupt = (found.damage.iter()).map(|it| format!("{} is corrupt: {}", it.path, it.why));
        if let Some(problem) = errors.chain(corrupt).next() {
            return Err(reject(&problem));
        }
        // Opening it for writing would add a session.
        if let Location::Server(_) = to
            && let (target, VolumeStatus::Usable | VolumeStatus::NeedsRecovery(_)) =
                to.read(env).await?
            && read_cluster_id(&*target)
                .await
                .map_err(|it| reject(&it))?
                .is_some()
        {
            return Err(reject(&"the target already holds a cluster"));
        }
        let (target, _) = to.write(env, false).await?;
        let count = copy_volume(&*source, &*target)
            .await
            .map_err(|it| reject(&it))?;
        Ok(format!(
            "Copied and checked {count} files of cluster {cluster}.\n\
             Start the brokers on {to}. One that starts on {from} would disrupt them.\n"
        ))
    }
}
