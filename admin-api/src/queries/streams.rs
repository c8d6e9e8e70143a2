//! The members of a streams group, with their tasks.

use coordinator::machine::group::consumer::Member;
use coordinator::machine::group::consumer::streams::{Application, Numbers, STREAMS};

use super::groups::by_topic;
use crate::model::GroupMember;
use crate::views::TaskSet;

pub(super) fn member(member: &Member, application: &Application) -> GroupMember {
    let owned = application.owned(member);
    let partitions = |tasks: &Numbers| by_topic(application.partitions(tasks));
    let subtopologies = application.topology.subtopologies().iter();
    let tasks = subtopologies.filter_map(|it| {
        let [active, standby] = [&owned.active, &owned.standby].map(|all| all.get(&it.id));
        active.or(standby)?;
        let topics = it.inputs().chain(it.changelogs.iter().map(|it| &it.name));
        Some(TaskSet {
            subtopology: it.id.to_string(),
            active: active.cloned().unwrap_or_default(),
            standby: standby.cloned().unwrap_or_default(),
            topics: topics.map(ToString::to_string).collect(),
        })
    });
    GroupMember {
        member_id: member.id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        assignment: partitions(&owned.active),
        member_type: STREAMS.to_owned(),
        member_epoch: Some(member.epoch),
        target_assignment: Some(partitions(&application.target(member).active)),
        tasks: tasks.collect(),
    }
}
