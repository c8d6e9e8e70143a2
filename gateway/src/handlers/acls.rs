//! DescribeAcls (key 29), CreateAcls (key 30) and DeleteAcls (key 31), versions 1 to 3.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::acl::{Acl, Operation, Pattern, Permission, Resource};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::protocol::StrBytes;

use super::shared::failed::{failed, or_storage_error};
use super::text;
use crate::broker::Broker;
use crate::protocol::api::{AnyRequest, AnyResponse, Staged};

const NO_AUTHORIZER: ResponseError = ResponseError::SecurityDisabled;
const INVALID: ResponseError = ResponseError::InvalidRequest;
const INVALID_FILTER: &str = "The filter has an unknown type, operation or permission.";

/// In a filter: every value.
const ANY: i8 = 1;
/// As a filter's pattern type: every ACL that applies to the name.
const MATCH: i8 = 2;

fn is_valid(filter: &DeleteAclsFilter) -> bool {
    let (resource, pattern) = (filter.resource_type_filter, filter.pattern_type_filter);
    (resource == ANY || Resource::from_code(resource).is_some())
        && ([ANY, MATCH].contains(&pattern) || Pattern::from_code(pattern).is_some())
        && (filter.operation == ANY || Operation::from_code(filter.operation).is_some())
        && (filter.permission_type == ANY
            || Permission::from_code(filter.permission_type).is_some())
}

fn matches(filter: &DeleteAclsFilter, acl: &Acl) -> bool {
    let code = |wanted: i8, actual: i8| wanted == ANY || wanted == actual;
    let name =
        |wanted: &Option<StrBytes>, actual: &str| wanted.as_deref().is_none_or(|it| it == actual);
    let pattern = match filter.pattern_type_filter {
        MATCH => (filter.resource_name_filter.as_deref()).is_none_or(|name| acl.covers(name)),
        wanted => code(wanted, acl.pattern.code()) && name(&filter.resource_name_filter, &acl.name),
    };
    pattern
        && code(filter.resource_type_filter, acl.resource.code())
        && name(&filter.principal_filter, &acl.principal)
        && name(&filter.host_filter, &acl.host)
        && code(filter.operation, acl.operation.code())
        && code(filter.permission_type, acl.permission.code())
}

pub(crate) fn describe(broker: &Broker, request: kp::DescribeAclsRequest) -> Staged<AnyResponse> {
    // Both APIs have the same filter fields, so DeleteAcls' type serves for both.
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let mut response = kp::DescribeAclsResponse::default();
    let error = match broker.node().filter(|_| broker.has_authorizer()) {
        None => Some((NO_AUTHORIZER, "No Authorizer is configured on the broker")),
        Some(_) if !is_valid(&filter) => Some((INVALID, INVALID_FILTER)),
        Some(node) => {
            let view = node.security();
            let acls: Vec<_> = view.acls.iter().filter(|it| matches(&filter, it)).collect();
            let pattern = |it: &'_ Acl| (it.resource, it.pattern);
            let resources = acls.chunk_by(|a, b| pattern(a) == pattern(b) && a.name == b.name);
            response.resources = resources.map(describe_resource).collect();
            None
        }
    };
    response.error_code = error.map_or(0, |it| it.0.code());
    response.error_message = error.map(|it| text(it.1));
    Staged::Now(AnyResponse::DescribeAcls(Box::new(response)))
}

/// The ACLs of one pattern.
fn describe_resource(acls: &[&Acl]) -> DescribeAclsResource {
    let entries = acls.iter().map(|acl| {
        AclDescription::default()
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    });
    DescribeAclsResource::default()
        .with_resource_type(acls[0].resource.code())
        .with_resource_name(text(&acls[0].name))
        .with_pattern_type(acls[0].pattern.code())
        .with_acls(entries.collect())
}

/// Serves CreateAcls and DeleteAcls.
pub(crate) fn change(broker: &Arc<Broker>, request: AnyRequest) -> Staged<AnyResponse> {
    let Some(node) = broker.node().filter(|_| broker.has_authorizer()).cloned() else {
        return Staged::Now(failed(
            &request,
            NO_AUTHORIZER,
            "No Authorizer is configured.",
        ));
    };
    let request_copy = request.clone();
    let edit = move |acls: &mut BTreeSet<Acl>| match &request_copy {
        AnyRequest::CreateAcls(it) => {
            let results = it.creations.iter().map(|it| create(acls, it)).collect();
            let response = kp::CreateAclsResponse::default().with_results(results);
            AnyResponse::CreateAcls(Box::new(response))
        }
        AnyRequest::DeleteAcls(it) => {
            let results = it.filters.iter().map(|it| delete(acls, it)).collect();
            let response = kp::DeleteAclsResponse::default().with_filter_results(results);
            AnyResponse::DeleteAcls(Box::new(response))
        }
        other => failed(other, INVALID, "Not a change of ACLs."),
    };
    Staged::Later(Box::pin(async move {
        or_storage_error(&request, node.change_acls(edit).await)
    }))
}

fn create(acls: &mut BTreeSet<Acl>, creation: &AclCreation) -> AclCreationResult {
    let acl = Acl::new(
        (
            creation.resource_type,
            &creation.resource_name,
            creation.resource_pattern_type,
        ),
        (&creation.principal, &creation.host),
        (creation.operation, creation.permission_type),
    );
    let error = acl.map(|acl| acls.insert(acl)).err();
    AclCreationResult::default()
        .with_error_code(error.map_or(0, |_| INVALID.code()))
        .with_error_message(error.map(text))
}

fn delete(acls: &mut BTreeSet<Acl>, filter: &DeleteAclsFilter) -> DeleteAclsFilterResult {
    let result = DeleteAclsFilterResult::default();
    if !is_valid(filter) {
        let result = result.with_error_code(INVALID.code());
        return result.with_error_message(Some(text(INVALID_FILTER)));
    }
    let deleted = acls.extract_if(.., |acl| matches(filter, acl)).map(|acl| {
        DeleteAclsMatchingAcl::default()
            .with_error_message(None)
            .with_resource_type(acl.resource.code())
            .with_resource_name(acl.name.into())
            .with_pattern_type(acl.pattern.code())
            .with_principal(acl.principal.into())
            .with_host(acl.host.into())
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    });
    (result.with_error_message(None)).with_matching_acls(deleted.collect())
}
