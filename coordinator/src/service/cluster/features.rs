//! Changes the finalized feature levels (KIP-584) and dynamic broker configs in `cluster.json`.

use store_adapter::volume::owned::OwnedError;

use super::controller::Controller;
use super::error::NodeError;
use crate::service::metadata::settings::{Configs, Levels};
use crate::volume::format::ClusterFile;
use crate::volume::layout::StateFile;

/// Returns `cluster` with its missing feature levels taken from `initial`; `None` if it has all.
pub(super) fn with_missing_levels(cluster: &ClusterFile, initial: &Levels) -> Option<ClusterFile> {
    let mut next = cluster.clone();
    for (name, level) in initial {
        next.features.entry(name.clone()).or_insert(*level);
    }
    (next != *cluster).then_some(next)
}

impl Controller {
    /// Finalizes levels of features. They are not visible before [`Controller::commit`].
    pub(super) async fn finalize_features(&mut self, levels: Levels) -> Result<(), NodeError> {
        let change = |cluster: &mut ClusterFile| {
            let before = cluster.features.clone();
            cluster.features.extend(levels);
            if cluster.features != before {
                cluster.features_epoch += 1;
            }
        };
        self.change_cluster(change).await
    }

    /// Replaces a broker's dynamic configs, or the cluster-wide defaults if `broker` is empty. They
    /// are not visible before [`Controller::commit`].
    pub(super) async fn alter_broker(
        &mut self,
        broker: String,
        configs: Configs,
    ) -> Result<(), NodeError> {
        let change = |cluster: &mut ClusterFile| {
            if configs.is_empty() {
                cluster.broker_configs.remove(&broker);
            } else {
                cluster.broker_configs.insert(broker, configs);
            }
        };
        self.change_cluster(change).await
    }

    /// Applies `change` to `cluster.json`. After a write with an unknown outcome, rejects changes
    /// until the file has been reread.
    pub(super) async fn change_cluster(
        &mut self,
        change: impl FnOnce(&mut ClusterFile) + Send,
    ) -> Result<(), NodeError> {
        if self.cluster_uncertain {
            let reason = "the outcome of an earlier change is still unknown".to_owned();
            return Err(NodeError::Unavailable(reason));
        }
        let mut next = self.cluster.clone();
        change(&mut next);
        if next == self.cluster {
            return Ok(());
        }
        let outcome = self.files.replace(&StateFile::Cluster.path(), &next).await;
        match &outcome {
            Ok(()) => {
                self.cluster = next;
                // Makes the next `commit` write the assignment, which publishes the change.
                self.dirty = true;
            }
            Err(OwnedError::MaybeApplied(_)) => self.cluster_uncertain = true,
            Err(_) => {}
        }
        Ok(outcome?)
    }

    /// Rereads `cluster.json` if the outcome of the last write is unknown.
    pub(super) async fn reload_cluster_if_uncertain(&mut self) {
        if !self.cluster_uncertain {
            return;
        }
        match self.files.read(&StateFile::Cluster.path()).await {
            Ok(Some(cluster)) => {
                self.cluster = cluster;
                self.cluster_uncertain = false;
                self.dirty = true;
            }
            Ok(None) => tracing::error!("cluster.json is missing"),
            Err(error) => tracing::debug!(%error, "failed to reread cluster.json"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::cluster::BrokerConfigs;
    use crate::volume::format::Extra;

    #[test]
    fn finalized_levels_take_precedence_over_initial_levels() {
        let levels = |pairs: &[(&str, i16)]| -> Levels {
            let pairs = pairs.iter();
            pairs
                .map(|(name, level)| ((*name).to_owned(), *level))
                .collect()
        };
        let mut cluster = ClusterFile {
            version: 1,
            cluster_id: "c".to_owned(),
            txn_slots: 50,
            group_slots: 50,
            features: levels(&[("a", 1)]),
            features_epoch: 4,
            broker_configs: BrokerConfigs::new(),
            extra: Extra::new(),
        };
        assert_eq!(with_missing_levels(&cluster, &levels(&[("a", 2)])), None);
        let more = with_missing_levels(&cluster, &levels(&[("a", 2), ("b", 0)])).unwrap();
        cluster.features = levels(&[("a", 1), ("b", 0)]);
        assert_eq!(more, cluster);
    }
}
