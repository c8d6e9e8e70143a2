//! Reading and creating ACLs.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{CreateAclsRequest, DescribeAclsRequest};

use super::Client;
use super::error::{ClientError, check_with_message};

/// The filter value that matches anything.
pub const ANY: i8 = 1;

/// The filter that matches every ACL.
pub fn match_all() -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

/// The ACLs that match `filter`, in the form that [`create`] takes.
pub async fn list(
    client: &mut Client,
    filter: DescribeAclsRequest,
) -> Result<Vec<AclCreation>, ClientError> {
    // `None` selects a bootstrap broker. The closure gets the negotiated API version.
    let response = client.call(None, |_| filter).await?;
    let context = || "DescribeAcls".to_owned();
    check_with_message(
        response.error_code,
        response.error_message.as_ref(),
        context,
    )?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_resource_pattern_type(resource.pattern_type)
                .with_principal(acl.principal.clone())
                .with_host(acl.host.clone())
                .with_operation(acl.operation)
                .with_permission_type(acl.permission_type)
        })
    });
    Ok(acls.collect())
}

/// Creates ACLs. Existing ones are unchanged.
pub async fn create(client: &mut Client, acls: &[AclCreation]) -> Result<(), ClientError> {
    // Kafka takes at most 10,000 in a request.
    for acls in acls.chunks(5000) {
        let request = CreateAclsRequest::default().with_creations(acls.to_vec());
        let response = client.call(None, |_| request).await?;
        for (acl, result) in acls.iter().zip(response.results) {
            let context = || format!("the ACL of {} on {}", acl.principal, acl.resource_name);
            check_with_message(result.error_code, result.error_message.as_ref(), context)?;
        }
    }
    Ok(())
}
