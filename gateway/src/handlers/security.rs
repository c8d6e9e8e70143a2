//! The APIs of ACLs, quotas and SCRAM credentials. The responses are those of a Kafka broker
//! without an authorizer, quotas or users.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::DeleteAclsFilterResult;
use kafka_protocol::messages::describe_user_scram_credentials_response as scram;

use super::text;
use crate::protocol::api::{ApiResponse, Staged};

const NO_AUTHORIZER: ResponseError = ResponseError::SecurityDisabled;

/// DescribeAcls (key 29).
pub(crate) fn describe_acls() -> Staged<ApiResponse> {
    let response = kp::DescribeAclsResponse::default()
        .with_error_code(NO_AUTHORIZER.code())
        .with_error_message(Some(text("No Authorizer is configured on the broker")));
    Staged::Now(ApiResponse::DescribeAcls(Box::new(response)))
}

/// CreateAcls (key 30).
pub(crate) fn create_acls(request: &kp::CreateAclsRequest) -> Staged<ApiResponse> {
    let result = AclCreationResult::default()
        .with_error_code(NO_AUTHORIZER.code())
        .with_error_message(Some(text("No Authorizer is configured.")));
    let results = vec![result; request.creations.len()];
    let response = kp::CreateAclsResponse::default().with_results(results);
    Staged::Now(ApiResponse::CreateAcls(Box::new(response)))
}

/// DeleteAcls (key 31).
pub(crate) fn delete_acls(request: &kp::DeleteAclsRequest) -> Staged<ApiResponse> {
    let result = DeleteAclsFilterResult::default()
        .with_error_code(NO_AUTHORIZER.code())
        .with_error_message(Some(text("No Authorizer is configured.")));
    let results = vec![result; request.filters.len()];
    let response = kp::DeleteAclsResponse::default().with_filter_results(results);
    Staged::Now(ApiResponse::DeleteAcls(Box::new(response)))
}

/// DescribeClientQuotas (key 48).
pub(crate) fn describe_quotas() -> Staged<ApiResponse> {
    let response = kp::DescribeClientQuotasResponse::default().with_entries(Some(Vec::new()));
    Staged::Now(ApiResponse::DescribeClientQuotas(Box::new(response)))
}

/// DescribeUserScramCredentials (key 50).
pub(crate) fn describe_users(
    request: kp::DescribeUserScramCredentialsRequest,
) -> Staged<ApiResponse> {
    let mut users = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        let error = users.entry(user.name);
        let error = error.and_modify(|error| *error = ResponseError::DuplicateResource);
        error.or_insert(ResponseError::ResourceNotFound);
    }
    let results = users.into_iter().map(|(user, error)| {
        let result = scram::DescribeUserScramCredentialsResult::default().with_user(user);
        result
            .with_error_code(error.code())
            .with_error_message(None)
    });
    let mut response = kp::DescribeUserScramCredentialsResponse::default();
    response.results = results.collect();
    Staged::Now(ApiResponse::DescribeUserScramCredentials(Box::new(
        response,
    )))
}
