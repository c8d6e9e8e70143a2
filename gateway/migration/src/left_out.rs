//! Accounts for what a migration command does not assess, copy or compare.

use std::fmt;

use admin_api::views::OFFSETS_TOPIC;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::Cluster;
use gateway_client::visibility::{Visibility, hidden_topics};
use gateway_commands::checks::{Check, Verdict};
use gateway_commands::output::Failure;
use kafka_protocol::messages::DescribeAclsRequest;
use serde::Serialize;

use crate::listed;
use crate::select::{Selection, Unselected, is_internal};

/// The topics that a cluster hides from this client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Hidden {
    Known(Vec<String>),
    /// It may also hide groups.
    Unknown,
}

impl Hidden {
    pub(super) async fn find(remote: &mut ClusterClient) -> Result<Self, Failure> {
        let cluster = &remote.cluster.clone();
        let find = remote.with_retries(async |client| {
            if let Some(names) = hidden_topics(client, cluster).await? {
                return Ok(Self::Known(names));
            }
            // A managed cluster may have rules that no Kafka API shows.
            let shows_all = client.supports::<DescribeAclsRequest>(None, 0).await?
                && !Visibility::test(client, cluster).await?.may_hide_topics;
            Ok(if shows_all {
                Self::Known(Vec::new())
            } else {
                Self::Unknown
            })
        });
        Ok(find.await?)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        match self {
            Self::Known(names) => names.iter(),
            Self::Unknown => [].iter(),
        }
    }

    pub(super) fn has_topics(&self) -> bool {
        *self == Self::Unknown || self.names().any(|it| !is_internal(it))
    }
}

/// ListGroups succeeds without the groups of a partition that has no leader.
fn unlisted_groups(cluster: &Cluster) -> Option<Omission> {
    let mut offline = cluster.partitions_of(OFFSETS_TOPIC);
    let (id, _) = offline.find(|it| cluster.leader(it.0).is_err())?;
    let detail = format!("{id} has no leader; retry when it has one");
    Some(Omission {
        inconclusive: true,
        ..Omission::all(Reason::Offline, "any groups without a coordinator", &detail)
    })
}

/// The check that a selection has all the topics and groups that the user means.
pub(super) fn visibility_checks(omissions: &[Omission]) -> Vec<Check> {
    const NAME: &str = "all-visible";
    let checks = omissions.iter().filter_map(|it| match it.reason {
        Reason::Offline => Some(Check::unreachable(NAME, it.to_string())),
        Reason::Hidden if it.names.is_empty() => {
            Some(Check::new(NAME, Verdict::Unknown, it.to_string()))
        }
        Reason::Hidden => Some(Check::new(NAME, Verdict::Fails, it.to_string())),
        _ => None,
    });
    let mut checks: Vec<_> = checks.collect();
    if checks.is_empty() {
        checks.push(Check::new(
            NAME,
            Verdict::Holds,
            "no selected topic or group is hidden",
        ));
    }
    checks
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reason {
    Filter,
    Default,
    Hidden,
    Offline,
    Unsupported,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Omission {
    reason: Reason,
    /// Such as `topics`.
    kind: &'static str,
    /// Empty if they are unknown, or if all of that kind are meant.
    names: Vec<String>,
    detail: String,
    /// Whether the user did not exclude it, so that the command cannot succeed.
    pub(super) inconclusive: bool,
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Filter => "by a filter",
            Reason::Default => "by default",
            Reason::Hidden => "as hidden by ACLs",
            Reason::Offline => "as offline",
            Reason::Unsupported => "as unsupported",
        };
        write!(f, "left out {reason}: {}", self.kind)?;
        if !self.names.is_empty() {
            write!(f, " {}", listed(&self.names))?;
        }
        write!(f, " ({})", self.detail)
    }
}

impl Omission {
    /// Everything of a kind.
    pub(super) fn all(reason: Reason, kind: &'static str, detail: &str) -> Self {
        Self {
            reason,
            kind,
            names: Vec::new(),
            detail: detail.to_owned(),
            inconclusive: false,
        }
    }

    /// `None` if there are no names.
    pub(super) fn of(
        reason: Reason,
        kind: &'static str,
        mut names: Vec<String>,
        detail: &str,
    ) -> Option<Self> {
        names.sort_unstable();
        (!names.is_empty()).then(|| Self {
            names,
            ..Self::all(reason, kind, detail)
        })
    }
}

impl Selection {
    /// With `is_strict`, topics and groups that may be hidden make the result inconclusive.
    pub(super) fn omitted_topics(
        &self,
        cluster: &Cluster,
        hidden: &Hidden,
        is_strict: bool,
    ) -> Vec<Omission> {
        let mut omissions = Vec::new();
        for (why, reason, detail) in [
            (
                Unselected::Filter,
                Reason::Filter,
                "see --topics and --exclude-topics",
            ),
            (
                Unselected::Underscores,
                Reason::Default,
                "name one to include it: --topics '.*,__NAME'",
            ),
            (
                Unselected::Internal,
                Reason::Unsupported,
                "each cluster keeps its own",
            ),
        ] {
            let all = cluster.topics.keys().chain(hidden.names());
            let names = all
                .filter(|it| self.why_unselected(it) == Some(why))
                .cloned()
                .collect();
            omissions.extend(Omission::of(reason, "topics", names, detail));
        }
        let selected = hidden
            .names()
            .filter(|it| self.why_unselected(it).is_none());
        let detail = "allow Describe, DescribeConfigs and Read on them, or pass --exclude-topics";
        let known = Omission::of(
            Reason::Hidden,
            "topics",
            selected.cloned().collect(),
            detail,
        );
        omissions.extend(known.map(|it| Omission {
            inconclusive: true,
            ..it
        }));
        if *hidden == Hidden::Unknown {
            let kind = "any topics and groups that this client may not describe";
            let detail = "to find them, allow Describe on the cluster";
            omissions.push(Omission {
                inconclusive: is_strict,
                ..Omission::all(Reason::Hidden, kind, detail)
            });
        }
        omissions.extend(unlisted_groups(cluster).filter(|_| !self.skips_groups(cluster)));
        omissions
    }

    /// `is_covered` tells whether the command has dealt with a selected group.
    pub(super) async fn omitted_groups(
        &self,
        remote: &mut ClusterClient,
        is_covered: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Omission>, Failure> {
        let listed = self.listed(remote).await?.into_iter().map(|it| it.group);
        let (mut selected, filtered): (Vec<_>, _) = listed.partition(|it| self.has_group(it));
        selected.retain(|it| !is_covered(it));
        let omissions = [
            Omission::of(
                Reason::Filter,
                "groups",
                filtered,
                "see --groups and --exclude-groups",
            ),
            Omission::of(
                Reason::Default,
                "groups",
                selected,
                "no offsets on the selected topics",
            ),
        ];
        Ok(omissions.into_iter().flatten().collect())
    }
}
