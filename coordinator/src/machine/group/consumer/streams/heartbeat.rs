//! StreamsGroupHeartbeat: the steps of a consumer group's heartbeat, on claims.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::claims::{Claim, Task};
use super::{
    Application, Hosted, Instance, Report, Status, StreamsHeartbeat, StreamsReply, TaskOffsets,
    Tasks,
};
use crate::machine::group::GroupError;
use crate::machine::group::consumer::{
    BYTES_MAX, CallContext, ConsumerError, ConsumerGroup, Heartbeat, Member, Partitions,
};

impl Application {
    /// The claims of the tasks that a member reports.
    fn claims(&self, tasks: &Tasks, member: &Member) -> Result<Partitions, ConsumerError> {
        let process = member.instance.as_ref().map_or(1, |it| it.process);
        let mut claims = Partitions::new();
        let active = tasks.active.iter().map(|it| (it, true));
        for ((id, numbers), is_active) in active.chain(tasks.standby.iter().map(|it| (it, false))) {
            let unknown = "The member reports a task that the topology does not have.";
            let (subtopology, _) =
                (self.topology.find(id)).ok_or(ConsumerError::Invalid(unknown))?;
            let count = self.layout.tasks.get(subtopology);
            for &partition in numbers {
                let task = Task {
                    subtopology,
                    partition,
                };
                let own = if is_active {
                    Claim::active(task, process, &self.topology)
                } else {
                    vec![Claim::state(task, process).into()]
                };
                // A member may still have the tasks of a topic that was recreated.
                let is_held = own.iter().any(|it| member.owned_since(it).is_some());
                if !is_held && count.is_some_and(|it| partition.cast_unsigned() >= *it) {
                    return Err(ConsumerError::Invalid(unknown));
                }
                claims.extend(own);
            }
        }
        Ok(claims)
    }

    /// A state directory may also hold tasks of earlier topologies, which this omits.
    fn known_offsets(&self, reported: &BTreeMap<(Arc<str>, i32), i64>) -> Arc<TaskOffsets> {
        let known = reported.iter().filter_map(|((id, partition), offset)| {
            Some(((self.topology.find(id)?.0, *partition), *offset))
        });
        Arc::new(known.collect())
    }
}

impl ConsumerGroup {
    /// Handles a heartbeat of a streams group. A rejected one changes nothing.
    pub fn streams_heartbeat(
        &mut self,
        request: &StreamsHeartbeat,
        ctx: &mut CallContext<'_>,
    ) -> Result<StreamsReply, ConsumerError> {
        let application = self.application()?.clone();
        let mut base = request.member.clone();
        if base.epoch < 0 {
            self.find(base.caller())?;
            self.note_shutdown(request);
            return Ok(StreamsReply {
                epoch: self.leave(&base, ctx)?.epoch,
                ..StreamsReply::default()
            });
        }
        if let (Some(tasks), Some(member)) =
            (&request.owned, self.roster.members.get(&base.member_id))
        {
            base.owned = Some(application.claims(tasks, member)?);
        }
        if base.epoch == 0 {
            base.owned = Some(Partitions::new());
        }
        self.check_size(base.caller(), ctx)?;
        let old = self.identify(&base)?;
        if let Some(theirs) = &request.topology
            && theirs.epoch() >= application.topology.epoch()
            && *theirs != application.topology
        {
            return Err(ConsumerError::Invalid(
                "Topology updates are not supported yet. Stop the application and delete its \
                 group, or use another application.id.",
            ));
        }
        if self.roster.members.is_empty() {
            self.delayed_until = ctx.now.mono_ms + u64::from(ctx.streams.initial_delay_ms);
        }
        let member = self.updated_member(request, old.as_deref())?;
        // A new member's offsets must be known when `update` computes the targets.
        let room = ctx
            .budget_left
            .min(BYTES_MAX.saturating_sub(self.reports.bytes));
        let report = (self.reports.take(&base.member_id)).updated(request, &application, room);
        self.reports.put(base.member_id.clone(), report);
        if let Err(error) = self.update(old.as_deref(), member, (base.epoch, None), ctx) {
            self.reports.take(&base.member_id);
            return Err(error);
        }
        self.note_shutdown(request);
        let member = self.reconcile_confirmed(&base, ctx)?;
        let disagrees = (base.owned.iter()).any(|it| !it.iter().eq(member.assigned.keys()));
        let mut reply = self.reply(old.as_deref(), &member, (base.epoch, disagrees), ctx);
        let application = self.application()?;
        if matches!(
            application.layout.obstacle,
            Some(Status::MissingSourceTopics(_))
        ) {
            // The client gives up on its sources after two intervals.
            reply.interval_ms = ctx.streams.timing.heartbeat_interval_ms;
        }
        let knows_endpoints =
            base.epoch > 0 && request.endpoint_epoch == application.endpoint_epoch;
        // Until the targets are computed, the tasks of a former member are at no endpoint.
        let has_endpoints = self.roster.epoch == self.roster.assignment_epoch;
        Ok(StreamsReply {
            epoch: reply.epoch,
            interval_ms: reply.interval_ms,
            tasks: reply.assignment.map(|_| application.assigned(&member)),
            statuses: self.statuses(application, &member),
            endpoint_epoch: if has_endpoints {
                application.endpoint_epoch
            } else {
                -1
            },
            endpoints: (has_endpoints && !knows_endpoints).then(|| self.endpoints(application)),
        })
    }

    fn application(&self) -> Result<&Application, GroupError> {
        (self.roster.application.as_ref()).ok_or(GroupError::GroupIdNotFound)
    }

    /// Returns `old` updated with the fields that the request sets.
    fn updated_member(
        &self,
        request: &StreamsHeartbeat,
        old: Option<&Member>,
    ) -> Result<Member, ConsumerError> {
        let mut member = request.member.applied_to(old.unwrap_or(&Member::default()));
        let mut instance = Instance::clone(member.instance.get_or_insert_default());
        let is_join = request.member.epoch == 0;
        if is_join || request.endpoint.is_some() {
            instance.endpoint.clone_from(&request.endpoint);
        }
        if let Some(tags) = &request.client_tags {
            instance.client_tags.clone_from(tags);
        }
        // A static member's replacement is a new start.
        instance.must_shut_down &= old.is_some_and(|it| it.id == member.id);
        if let Some(topology) = &request.topology {
            instance.topology_epoch = topology.epoch();
        }
        let process_id = request.process_id.as_ref().unwrap_or(&instance.process_id);
        if old.is_none() || *process_id != instance.process_id {
            if !is_join {
                return Err(ConsumerError::Invalid("Only a join may change ProcessId."));
            }
            instance.process = self.process_number(process_id);
            instance.process_id = process_id.clone();
            // The claims of a static member's former process are void. The next assignment still
            // prefers its tasks, so it keeps them in its target.
            let moved = member.target.iter().map(|it| match Claim::from(*it) {
                claim if claim.is_run() => *it,
                claim => Claim::state(claim.task, instance.process).into(),
            });
            member.target = moved.collect();
            member.assigned.clear();
            member.revoking.clear();
        }
        member.instance = Some(Arc::new(instance));
        Ok(member)
    }

    /// The number that the process has, or else an unused one.
    fn process_number(&self, id: &str) -> u64 {
        let instances = self.roster.members.values().flat_map(|it| &it.instance);
        let known = instances.clone().find(|it| *it.process_id == *id);
        let unused = || instances.map(|it| it.process).max().unwrap_or(0) + 1;
        known.map_or_else(unused, |it| it.process)
    }

    /// Reconciles a member, except while that would revoke a claim that it has yet to confirm. It
    /// may be starting that task, and its report would then pass for a revocation.
    fn reconcile_confirmed(
        &mut self,
        request: &Heartbeat,
        ctx: &CallContext<'_>,
    ) -> Result<Arc<Member>, GroupError> {
        let before = self.find(request.caller())?.clone();
        let mut report = self.reports.take(&before.id);
        if let Some(owned) = &request.owned {
            let unconfirmed = before.assigned.keys().filter(|it| !owned.contains(it));
            report.unconfirmed = unconfirmed.copied().collect();
        }
        let is_join = request.epoch == 0;
        let must_wait = !is_join && !report.unconfirmed.is_subset(&before.target);
        let member = if must_wait {
            before.clone()
        } else {
            self.reconcile(&before.id, request.epoch, request.owned.as_ref())?
        };
        if must_wait || !member.revoking.is_empty() {
            self.start_rebalance_timeout(&member, ctx);
        }
        if !Arc::ptr_eq(&before, &member) {
            let granted = member.assigned.keys();
            let granted = granted.filter(|it| !before.assigned.contains_key(it));
            report.unconfirmed.extend(granted);
            (report.unconfirmed).retain(|it| member.assigned.contains_key(it));
        }
        self.reports.put(member.id.clone(), report);
        Ok(member)
    }

    /// Marks the present members only. They stay in the group after they have shut down, and would
    /// otherwise keep the application from starting again.
    fn note_shutdown(&mut self, request: &StreamsHeartbeat) {
        if !request.requests_shutdown {
            return;
        }
        let members = self.roster.members.values();
        let unaware = members.filter(|it| it.instance.iter().any(|it| !it.must_shut_down));
        for mut member in unaware.map(|it| Member::clone(it)).collect::<Vec<_>>() {
            Arc::make_mut(member.instance.get_or_insert_default()).must_shut_down = true;
            self.put(&member.id.clone(), member);
        }
    }

    fn statuses(&self, application: &Application, member: &Member) -> Vec<Status> {
        let epoch = application.topology.epoch();
        let is_stale = member.instance.iter().any(|it| it.topology_epoch < epoch);
        let must_shut_down = member.instance.iter().any(|it| it.must_shut_down);
        // A client that is told of a delay neither processes nor commits.
        let is_delayed =
            self.roster.epoch > self.roster.assignment_epoch && member.assigned.is_empty();
        let statuses = [
            is_stale.then_some(Status::StaleTopology(epoch)),
            is_delayed.then_some(Status::AssignmentDelayed),
            application.layout.obstacle.clone(),
            must_shut_down.then_some(Status::Shutdown),
        ];
        statuses.into_iter().flatten().collect()
    }

    /// A task that is moving is listed with its old owner or its new one. The client counts the
    /// listed partitions to find that of a key, so it would otherwise query a wrong one.
    fn endpoints(&self, application: &Application) -> Vec<Hosted> {
        let hosted = self.roster.members.values().filter_map(|member| {
            let endpoint = member.instance.as_ref()?.endpoint.clone()?;
            let due = member
                .target
                .iter()
                .filter(|it| !self.owned_partitions.contains(it));
            let active = application
                .tasks(member.owned_partitions().chain(due.copied()))
                .active;
            let partitions = Tasks {
                active: application.partitions(&active),
                standby: application.partitions(&application.assigned(member).standby),
            };
            Some(Hosted {
                endpoint,
                partitions,
            })
        });
        hosted.collect()
    }
}

impl Report {
    /// Takes a request's offsets. They are only hints, so those that do not fit are dropped.
    fn updated(&self, request: &StreamsHeartbeat, application: &Application, room: usize) -> Self {
        let choose = |new: &Option<_>, old: &Arc<TaskOffsets>| match new {
            Some(new) => application.known_offsets(new),
            None => old.clone(),
        };
        let report = Self {
            offsets: choose(&request.offsets, &self.offsets),
            end_offsets: choose(&request.end_offsets, &self.end_offsets),
            unconfirmed: self.unconfirmed.clone(),
        };
        if report.bytes().saturating_sub(self.bytes()) > room {
            return self.clone();
        }
        report
    }
}
