//! Reads what a promotion or a rollback would leave behind, and checks that against the links.

use std::collections::BTreeMap;

use admin_api::client::ClientList;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::PartitionId;
use gateway_commands::checks::Check;
use gateway_commands::output::Failure;

use super::{LinkArgs, Links, Move, Names};
use crate::left_out::Hidden;
use crate::select::{Selection, active_groups, is_internal};

/// What a run knows of its source before it starts.
pub(crate) struct Survey {
    pub(crate) arguments: LinkArgs,
    pub(crate) is_rollback: bool,
    pub(crate) hidden: Hidden,
    /// Whether something that is selected may be hidden.
    pub(crate) visibility: Vec<Check>,
    pub(crate) inventory: Option<ClientList>,
}

/// A group's committed offset for a partition, on both clusters.
pub(crate) struct Offset<'a> {
    pub(crate) group: &'a str,
    pub(crate) id: &'a PartitionId,
    pub(crate) source: i64,
    pub(crate) target: Option<i64>,
}

impl Survey {
    /// Checks a move of `topics`, and returns the checks and the warnings. `moved` are the topics
    /// of earlier runs. `arrives` tells whether an offset will be in effect on the target.
    pub(crate) async fn check(
        &self,
        [source, target]: [&mut ClusterClient; 2],
        topics: Names,
        moved: &Names,
        arrives: &dyn Fn(&Offset<'_>) -> bool,
    ) -> Result<(Vec<Check>, Vec<String>), Failure> {
        let mut rest: Names = source.cluster.topics.keys().cloned().collect();
        rest.extend(self.hidden.names().cloned());
        let may_hide_topics = self.hidden == Hidden::Unknown;
        let clients = self.inventory.iter().flat_map(|it| &it.clients);
        let written = clients.flat_map(|it| &it.produced_topics);
        rest.extend(written.filter(|_| may_hide_topics).cloned());
        rest.retain(|it| !topics.contains(it) && !moved.contains(it) && !is_internal(it));
        let mut step = Move {
            topics,
            rest,
            may_hide_topics,
            is_rollback: self.is_rollback,
            ..Move::default()
        };
        Box::pin(step.add_groups(source, target, arrives)).await?;
        let mut links = Links::default();
        if step.may_split() {
            let inventory = self.inventory.as_ref();
            let mut written = step.topics.clone();
            if step.is_rollback && !step.readers.is_empty() {
                written.extend(step.rest.iter().cloned());
            }
            let gather = self
                .arguments
                .gather(source, &self.hidden, inventory, &written);
            links = Box::pin(gather).await;
        }
        Ok((links.checks(&step), links.warnings(&step)))
    }
}

impl Move {
    /// Finds the readers, and the groups that could not resume on the target.
    async fn add_groups(
        &mut self,
        source: &mut ClusterClient,
        target: &mut ClusterClient,
        arrives: &dyn Fn(&Offset<'_>) -> bool,
    ) -> Result<(), Failure> {
        let every_group = Selection::default();
        let topics: Vec<_> = source.cluster.topics.keys().cloned().collect();
        let on_target = every_group.groups(target, &topics, false).await?;
        let unready = &mut self.unready_groups;
        for (group, offsets) in every_group.groups(source, &topics, false).await? {
            let mut ids = offsets.iter().flat_map(BTreeMap::keys);
            if ids.any(|it| self.topics.contains(&it.topic)) {
                self.readers.insert(group.clone());
            }
            let copies = on_target.get(&group).and_then(|it| it.as_ref().ok());
            let problem = offsets.iter().flatten().find_map(|(id, commit)| {
                let offset = Offset {
                    group: &group,
                    id,
                    source: commit.offset,
                    target: copies.and_then(|it| Some(it.get(id)?.offset)),
                };
                (!arrives(&offset)).then(|| {
                    if target.cluster.topics.contains_key(&id.topic) {
                        format!(
                            "whose offset on {id} is not on the target; copy it, or select both"
                        )
                    } else {
                        format!("which reads {}; the target lacks that topic", id.topic)
                    }
                })
            });
            let unread = offsets.err();
            let problem =
                problem.or(unread.map(|it| format!("whose offsets cannot be read: {it}")));
            unready.extend(problem.map(|it| (group, it)));
        }
        for group in active_groups(source, &|_| true).await? {
            unready.insert(group, "which still has members".to_owned());
        }
        Ok(())
    }
}
