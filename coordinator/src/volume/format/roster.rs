//! The field `consumerGroup` of a group's offsets file: the *roster*, meaning the epochs, members
//! and assignments of a KIP-848 consumer group. The next coordinator resumes from it. The field
//! `streamsGroup` has the same form, with an `application`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use crate::machine::group::classic::Protocol;
use crate::machine::group::consumer::streams::{Application, Instance};
use crate::machine::group::consumer::{
    Assignor, ClassicMember, Member, PartitionEpochs, Roster, Subscription, TopicNames, by_topic,
};

/// The name of the field. Earlier releases must not take a streams group for a consumer group.
pub(super) fn field(is_streams: bool) -> &'static str {
    if is_streams {
        "streamsGroup"
    } else {
        "consumerGroup"
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RosterEntry {
    epoch: i32,
    assignment_epoch: i32,
    assignor: String,
    /// The id and partition count of each topic.
    topics: Arc<BTreeMap<Arc<str>, (Uuid, u32)>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    regexes: BTreeMap<Arc<str>, Arc<TopicNames>>,
    subscriptions: Vec<SubscriptionEntry>,
    members: Vec<MemberEntry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    application: Option<Application>,
}

#[derive(Serialize, Deserialize)]
struct SubscriptionEntry {
    topics: TopicNames,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    regex: Option<Arc<str>>,
}

/// By topic id, pairs of a partition and the epoch at which the member received it.
type PartitionEpochsEntry = BTreeMap<Uuid, Vec<(i32, i32)>>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberEntry {
    member_id: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group_instance_id: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rack_id: Option<Arc<str>>,
    client_id: Arc<str>,
    client_host: Arc<str>,
    rebalance_timeout_ms: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    assignor: Option<String>,
    /// An index into `subscriptions`.
    subscription: usize,
    epoch: i32,
    previous_epoch: i32,
    target: BTreeMap<Uuid, Vec<i32>>,
    assigned: PartitionEpochsEntry,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    revoking: PartitionEpochsEntry,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    classic: Option<ClassicEntry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<Arc<Instance>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClassicEntry {
    session_timeout_ms: u32,
    /// Pairs of a name and its metadata in Base64.
    protocols: Vec<(Arc<str>, String)>,
}

pub(super) fn to_value(roster: &Roster) -> Value {
    let (mut subscriptions, mut indexes) = (Vec::new(), BTreeMap::new());
    let members = roster.members.values().map(|member| {
        // Equal subscriptions share one `Arc`, and are stored once.
        let index = indexes.entry(Arc::as_ptr(&member.subscription));
        let index = index.or_insert_with(|| {
            let Subscription { names, regex } = Subscription::clone(&member.subscription);
            subscriptions.push(SubscriptionEntry {
                topics: names,
                regex,
            });
            subscriptions.len() - 1
        });
        MemberEntry::of(member, *index)
    });
    let entry = RosterEntry {
        epoch: roster.epoch,
        assignment_epoch: roster.assignment_epoch,
        assignor: roster.assignor.name().to_owned(),
        topics: roster.topics.clone(),
        regexes: roster.regexes.clone(),
        members: members.collect(),
        subscriptions,
        application: roster.application.clone(),
    };
    // Structs of strings and numbers always convert.
    serde_json::to_value(entry).unwrap_or_default()
}

/// `None` if the value is malformed. The offsets are still served.
pub(super) fn from_value(value: &Value) -> Option<Roster> {
    let entry = RosterEntry::deserialize(value).ok()?;
    let subscriptions = entry.subscriptions.into_iter();
    let subscriptions: Vec<_> = subscriptions
        .map(
            |SubscriptionEntry {
                 topics: names,
                 regex,
             }| Arc::new(Subscription { names, regex }),
        )
        .collect();
    let members = entry.members.into_iter();
    let members =
        members.map(|it| Some((it.member_id.clone(), it.into_member(&subscriptions)?.into())));
    let mut roster = Roster {
        epoch: entry.epoch,
        assignment_epoch: entry.assignment_epoch,
        assignor: Assignor::named(&entry.assignor)?,
        members: members.collect::<Option<_>>()?,
        topics: entry.topics,
        regexes: entry.regexes,
        application: entry.application,
    };
    roster.update_layout();
    Some(roster)
}

impl MemberEntry {
    fn of(member: &Member, subscription: usize) -> Self {
        let held = |held: &PartitionEpochs| {
            let mut entry = PartitionEpochsEntry::new();
            for ((topic, number), epoch) in held {
                entry.entry(*topic).or_default().push((*number, *epoch));
            }
            entry
        };
        let protocol = |it: &Protocol| (it.name.clone(), STANDARD.encode(&it.metadata));
        Self {
            member_id: member.id.clone(),
            group_instance_id: member.instance_id.clone(),
            rack_id: member.rack_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            assignor: member.assignor.map(|it| it.name().to_owned()),
            subscription,
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            target: by_topic(member.target.iter().copied()),
            assigned: held(&member.assigned),
            revoking: held(&member.revoking),
            instance: member.instance.clone(),
            classic: member.classic.as_ref().map(|it| ClassicEntry {
                session_timeout_ms: it.session_timeout_ms,
                protocols: it.protocols.iter().map(protocol).collect(),
            }),
        }
    }

    fn into_member(self, subscriptions: &[Arc<Subscription>]) -> Option<Member> {
        let from_entry = |entry| {
            flat(entry)
                .map(|(topic, (n, epoch))| ((topic, n), epoch))
                .collect()
        };
        let protocol = |(name, metadata)| {
            let metadata = STANDARD.decode::<String>(metadata).ok()?.into();
            Some(Protocol { name, metadata })
        };
        let classic = match self.classic {
            Some(classic) => Some(ClassicMember {
                session_timeout_ms: classic.session_timeout_ms,
                protocols: classic
                    .protocols
                    .into_iter()
                    .map(protocol)
                    .collect::<Option<_>>()?,
            }),
            None => None,
        };
        Some(Member {
            id: self.member_id,
            instance_id: self.group_instance_id,
            rack_id: self.rack_id,
            client_id: self.client_id,
            client_host: self.client_host,
            subscription: subscriptions.get(self.subscription)?.clone(),
            epoch: self.epoch,
            target: flat(self.target).collect(),
            previous_epoch: self.previous_epoch,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            assignor: self.assignor.and_then(|it| Assignor::named(&it)),
            assigned: from_entry(self.assigned),
            revoking: from_entry(self.revoking),
            classic,
            instance: self.instance,
        })
    }
}

fn flat<T>(topics: BTreeMap<Uuid, Vec<T>>) -> impl Iterator<Item = (Uuid, T)> {
    (topics.into_iter()).flat_map(|(topic, all)| all.into_iter().map(move |it| (topic, it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_round_trips() {
        let id = "0c5f0a52-3a4e-4b7e-9d55-6f1f3c1b2a01";
        let stored = serde_json::json!({
            "epoch": 5, "assignmentEpoch": 4, "assignor": "range",
            "topics": {"t": [id, 3]},
            "regexes": {"t.*": ["t"]},
            "subscriptions": [{"topics": ["u"], "regex": "t.*"}, {"topics": ["t"]}],
            "members": [
                {
                    "memberId": "a", "groupInstanceId": "i", "rackId": "r", "clientId": "c",
                    "clientHost": "/h", "rebalanceTimeoutMs": 9, "assignor": "range",
                    "subscription": 0, "epoch": 3, "previousEpoch": 2, "target": {id: [0]},
                    "assigned": {id: [[0, 2]]}, "revoking": {id: [[1, 2], [2, 3]]},
                },
                {
                    "memberId": "b", "clientId": "", "clientHost": "", "rebalanceTimeoutMs": 9,
                    "subscription": 1, "epoch": 4, "previousEpoch": 0, "target": {id: [1, 2]},
                    "assigned": {},
                    "classic": {"sessionTimeoutMs": 8, "protocols": [["range", "AAE="]]},
                },
            ],
        });
        let roster = from_value(&stored).unwrap();
        assert_eq!(
            (
                roster.state(),
                roster.members["a"].owned_partitions().count()
            ),
            ("Assigning", 3)
        );
        assert_eq!(to_value(&roster), stored);
    }
}
