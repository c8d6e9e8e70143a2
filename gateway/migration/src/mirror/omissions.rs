//! What `fencepost mirror` leaves behind on its source.

use std::collections::BTreeSet;

use gateway_client::remote::ClusterClient;
use gateway_client::topics::Cluster;
use gateway_commands::output::Failure;

use super::Mirror;
use super::promote::fail_if_any;
use crate::access::Kind;
use crate::left_out::{Hidden, Omission, Reason};

/// Fails if something is left out that the user did not exclude.
pub(super) fn require_conclusive(omissions: &[Omission], advice: &str) -> Result<(), Failure> {
    let reasons = omissions
        .iter()
        .filter(|it| it.inconclusive)
        .map(ToString::to_string);
    fail_if_any(reasons.collect(), advice)
}

impl Mirror {
    pub(super) async fn omissions(
        &self,
        source: &mut ClusterClient,
        target: &Cluster,
        hidden: &Hidden,
    ) -> Result<Vec<Omission>, Failure> {
        let selection = &self.selection;
        let topics = selection.required_topics(source).await?;
        let mut omissions = selection.omitted_topics(&source.cluster, hidden, false);
        let share_groups = selection
            .share_groups(source, &topics)
            .await?
            .into_keys()
            .collect::<Vec<_>>();
        let mut groups = selection
            .groups(source, &topics, false)
            .await?
            .into_keys()
            .collect::<BTreeSet<_>>();
        groups.extend(share_groups.clone());
        omissions.extend(
            selection
                .omitted_groups(source, &|it| groups.contains(it))
                .await?,
        );
        let mut absent = selection.matching_topics(target);
        absent.retain(|it| !source.cluster.topics.contains_key(it));
        omissions.extend(Omission::of(
            Reason::Default,
            "topics",
            absent,
            "only the target lists them",
        ));
        let unsupported =
            |kinds| Omission::all(Reason::Unsupported, kinds, "they stay on the source");
        if self.back {
            omissions.extend(Omission::of(
                Reason::Unsupported,
                "share groups",
                share_groups,
                "not moved",
            ));
            omissions.push(unsupported(
                "ACLs, quotas, group configs, changes to topic configs, and aborted records",
            ));
        } else {
            omissions.extend((!self.acls).then(|| Kind::Acls.omission()));
            omissions.extend((!self.quotas).then(|| Kind::Quotas.omission()));
        }
        omissions.push(unsupported("users, broker configs and transactional ids"));
        Ok(omissions)
    }
}
