//! The director's part in runs with a share group.

use std::sync::atomic::Ordering;

use store_adapter::testing::NodeId;

use super::super::clients::Target;
use super::super::shares::ShareGroup;
use super::Director;

impl Director {
    /// The share group on the main topics that exist, if the plan has one.
    pub(super) fn share_group(&self, node: NodeId) -> Option<ShareGroup> {
        let topics = self.cluster.history.topics().into_iter();
        let main = topics.filter(|it| it.1.name.starts_with("main-"));
        let targets = main.map(|(id, it)| Target {
            id,
            name: it.name,
            partitions: i32::try_from(it.partitions).unwrap_or(1),
        });
        (self.cluster.plan.share_members > 0).then(|| ShareGroup {
            client: self.client(node),
            ledger: self.cluster.shares.clone(),
            txns: self.cluster.txns.clone(),
            targets: targets.collect(),
            has_dead_letters: self.cluster.plan.dead_letters,
        })
    }

    /// Starts the members, and a last worker that is done once they have drained the group.
    pub(super) fn start_share_group(&self) {
        let Some(group) = self.share_group(self.clients) else {
            return;
        };
        for _ in 0..self.cluster.plan.share_members {
            let member = Box::pin(group.clone().run_member());
            drop(group.client.env.runtime.spawn("share-member", member));
        }
        let working = self.working.clone();
        self.spawn_worker("share-lag", async move {
            while !group.client.net.faults_stopped()
                || working.load(Ordering::Relaxed) > 1
                || group.is_drained().await != Some(true)
            {
                group.client.pause(100, 100).await;
            }
        });
    }
}
