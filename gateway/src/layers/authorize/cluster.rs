//! ACL checks for the cluster and config APIs. Each returns a [`Ruling`]: pass the request on, edit
//! the handler's response, or respond without calling the handler.

use coordinator::machine::acl::Operation::{Alter, Describe, DescribeConfigs};
use coordinator::machine::acl::{CLUSTER, Operation, Resource};
use kafka_protocol::messages as kp;

use super::ruling::{Check, Ruling};
use crate::handlers::shared::failed::failed;
use crate::protocol::api::AnyRequest;

/// Removes denied resources from the request, and adds an error entry for each to the response.
pub(super) fn describe_configs(c: &Check<'_>, request: &mut kp::DescribeConfigsRequest) -> Ruling {
    authorize_each!(
        request.resources,
        |it| c.need_on_configs(DescribeConfigs, it.resource_type, &it.resource_name),
        DescribeConfigs.results,
        |result, code| {
            (result.error_code, result.error_message) = (code, None);
            (result.resource_name, result.resource_type) = (it.resource_name, it.resource_type);
        }
    )
}

/// DescribeCluster needs no permission, but reports only the client's own authorized operations.
pub(super) fn describe(c: &Check<'_>) -> Ruling {
    let access = c.access.clone();
    Ruling::Amend(amend!(DescribeCluster, |body| {
        let bits = &mut body.cluster_authorized_operations;
        *bits = access.operations(*bits, Resource::Cluster, CLUSTER);
    }))
}

/// Before v3 the response has no error code, and is just empty.
pub(super) fn log_dirs(c: &Check<'_>) -> Ruling {
    match c.need_on_cluster(Describe) {
        Ok(()) => Ruling::Pass,
        Err(error) => respond!(DescribeLogDirs, |body| if c.version >= 3 {
            body.error_code = error.code();
        }),
    }
}

pub(super) fn elect_leaders(c: &Check<'_>, request: &kp::ElectLeadersRequest) -> Ruling {
    let Err(error) = c.need_on_cluster(Alter) else {
        return Ruling::Pass;
    };
    respond!(ElectLeaders, |body| {
        body.error_code = if c.version >= 1 { error.code() } else { 0 };
        for it in request.topic_partitions.iter().flatten() {
            let result = body.replica_election_results.push_mut(Default::default());
            let indexes = it.partitions.iter().copied();
            partitions!(
                result.partition_result,
                partition_id = indexes,
                error.code()
            );
            result.topic = it.topic.clone();
        }
    })
}

pub(super) fn alter(c: &Check<'_>, operation: Operation, request: &AnyRequest) -> Ruling {
    match c.need_on_cluster(operation) {
        Ok(()) => Ruling::Pass,
        Err(error) => Ruling::Respond(failed(request, error, "Cluster authorization failed.")),
    }
}
