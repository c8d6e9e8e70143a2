//! SASL and ACLs. Tests that need certificates or real clients are in `clients/security`.

mod acls;
mod admin_port;
mod sasl;
mod secrets;
mod share;
mod state;
mod table;

use blackbox::raw::RawClient;
use blackbox::secured::Secured;
use blackbox::wallclock::{await_eq, eventually};
use kafka_protocol::messages::{CreateAclsRequest, DescribeAclsRequest};
use kafka_protocol::protocol::StrBytes;

use crate::kit::{Target, text};

/// A resource type, a name and an operation, by Kafka's codes.
pub(crate) type Permission = (i8, &'static str, i8);

pub(crate) const TOPIC: i8 = 2;
pub(crate) const GROUP: i8 = 3;
const TXN: i8 = 5;
pub(crate) const READ: i8 = 3;
const WRITE: i8 = 4;
pub(crate) const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
pub(crate) const DESCRIBE: i8 = 8;

/// Converts a name to any of the protocol's string types.
pub(crate) fn n<T: From<StrBytes>>(name: &str) -> T {
    text(name).into()
}

pub(crate) fn start(users: &[impl AsRef<str>], settings: &[(&str, &str)]) -> (Target, Secured) {
    let secured = Secured::new(&["SASL_PLAINTEXT"], users);
    let secured = settings
        .iter()
        .fold(secured, |all, (key, value)| all.with(key, value));
    let target = Target::start(&secured.pairs());
    // Kafka opens its listeners one after the other.
    let is_open = || std::net::TcpStream::connect(secured.address("SASL_PLAINTEXT")).is_ok();
    eventually("the listener is open", is_open);
    (target, secured)
}

fn every_acl() -> DescribeAclsRequest {
    request!(DescribeAclsRequest: resource_type_filter = 1, resource_name_filter = None,
        pattern_type_filter = 1, principal_filter = None, host_filter = None, operation = 1,
        permission_type = 1)
}

async fn acl_count(admin: &mut RawClient) -> usize {
    let found = admin.call(&every_acl(), 3).await.unwrap().resources;
    found.iter().map(|it| it.acls.len()).sum()
}

/// Adds new ACLs, and waits until they are in effect: Kafka responds earlier.
pub(crate) async fn allow(admin: &mut RawClient, grants: &[(&str, Permission)]) {
    let (mut request, before) = (CreateAclsRequest::default(), acl_count(admin).await);
    for (user, (resource, name, operation)) in grants {
        fill!(request; creations[resource_type = *resource, resource_name = n(name),
            resource_pattern_type = 3, principal = n(&format!("User:{user}")), host = n("*"),
            operation = *operation, permission_type = 3]);
    }
    let results = admin.call(&request, 3).await.unwrap().results;
    assert!(results.iter().all(|it| it.error_code == 0), "{results:?}");
    await_eq(async || acl_count(admin).await, before + grants.len()).await;
}

/// The distinct error codes anywhere in a response, without 0.
pub(crate) fn codes(response: &impl std::fmt::Debug) -> Vec<i16> {
    let text = format!("{response:?}");
    let after = text.split("error_code: ").skip(1);
    let codes = after.map(|it| it.split([',', ' ']).next().unwrap().parse().unwrap());
    let codes: std::collections::BTreeSet<i16> = codes.filter(|code| *code != 0).collect();
    codes.into_iter().collect()
}
