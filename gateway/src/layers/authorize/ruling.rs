//! Helpers for the authorization rules. Most are macros, because the messages of different APIs
//! share field names but no trait.

use coordinator::machine::acl::{CLUSTER, Operation, Resource};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::config::mirror::is_mirror_config;
use crate::handlers::shared::config_resource::{GROUP, TOPIC};
use crate::protocol::api::AnyResponse;
use crate::security::Access;

/// An edit of the handler's response.
pub(super) type Amend = Box<dyn FnOnce(AnyResponse) -> AnyResponse + Send>;

/// The authorization decision for a request.
pub(super) enum Ruling {
    Pass,
    /// The handler runs, and this function then edits its response.
    Amend(Amend),
    /// The handler is skipped, and this response is sent.
    Respond(AnyResponse),
}

impl Ruling {
    /// Applies `first` to the handler's response before any other edit, if the handler runs.
    pub(super) fn amend_first(self, first: Amend) -> Self {
        match self {
            Self::Pass => Self::Amend(first),
            Self::Amend(second) => Self::Amend(Box::new(|response| second(first(response)))),
            Self::Respond(_) => self,
        }
    }
}

/// The context in which a rule checks a request.
pub(super) struct Check<'a> {
    pub(super) broker: &'a Broker,
    pub(super) access: Access,
    pub(super) version: i16,
}

pub(super) type AclResult = Result<(), ResponseError>;

impl Check<'_> {
    /// Requires a permission. A denial returns the resource type's authorization error.
    pub(super) fn need(&self, operation: Operation, resource: Resource, name: &str) -> AclResult {
        let is_allowed = self.access.authorize(operation, resource, name);
        is_allowed.then_some(()).ok_or(match resource {
            Resource::Topic => ResponseError::TopicAuthorizationFailed,
            Resource::Group => ResponseError::GroupAuthorizationFailed,
            Resource::TransactionalId => ResponseError::TransactionalIdAuthorizationFailed,
            _ => ResponseError::ClusterAuthorizationFailed,
        })
    }

    pub(super) fn need_on_cluster(&self, operation: Operation) -> AclResult {
        self.need(operation, Resource::Cluster, CLUSTER)
    }

    /// For a resource of the config APIs.
    pub(super) fn need_on_configs(&self, operation: Operation, kind: i8, name: &str) -> AclResult {
        match kind {
            TOPIC => self.need(operation, Resource::Topic, name),
            GROUP => self.need(operation, Resource::Group, name),
            _ => self.need_on_cluster(operation),
        }
    }

    /// A config that makes a topic a mirror of another cluster's, or promotes one, requires the
    /// same permission as importing records into it.
    pub(super) fn need_to_set<'a>(
        &self,
        mut names: impl Iterator<Item = &'a StrBytes>,
    ) -> AclResult {
        let is_allowed = !names.any(|name| is_mirror_config(name)) || self.access.authorize_admin();
        (is_allowed.then_some(())).ok_or(ResponseError::ClusterAuthorizationFailed)
    }
}

/// Removes the denied items, and returns each with its error code.
pub(super) fn take_denied<T>(
    items: &mut Vec<T>,
    authorize: impl Fn(&T) -> AclResult,
) -> Vec<(T, i16)> {
    let mut codes = Vec::new();
    let is_denied = |item: &mut T| authorize(item).map_err(|it| codes.push(it.code())).is_err();
    let denied: Vec<T> = items.extract_if(.., is_denied).collect();
    denied.into_iter().zip(codes).collect()
}

/// An [`Amend`] for the body of a response.
macro_rules! amend {
    ($api:ident, |$body:ident| $change:expr) => {{
        use crate::protocol::api::AnyResponse;
        let amend = move |mut response: AnyResponse| {
            if let AnyResponse::$api($body) = &mut response {
                $change;
            }
            response
        };
        Box::new(amend) as crate::layers::authorize::ruling::Amend
    }};
}

/// Responds with a default body that is then filled in.
macro_rules! respond {
    ($api:ident, |$body:ident| $fill:expr) => {{
        use crate::protocol::api::AnyResponse;
        let mut response = AnyResponse::$api(Box::default());
        if let AnyResponse::$api($body) = &mut response {
            $fill;
        }
        Ruling::Respond(response)
    }};
}

/// Authorizes each item of a request. Denied items are removed from it and get an error entry in
/// the response. If all are denied, the handler is skipped.
macro_rules! authorize_each {
    ($items:expr, |$item:ident| $authorize:expr, $api:ident . $list:ident,
     |$result:ident, $code:ident| $fill:expr) => {{
        let denied = crate::layers::authorize::ruling::take_denied(&mut $items, |$item| $authorize);
        if denied.is_empty() {
            Ruling::Pass
        } else {
            let amend = amend!($api, |body| for ($item, $code) in denied {
                let $result = body.$list.push_mut(Default::default());
                $fill;
            });
            if $items.is_empty() {
                Ruling::Respond(amend(crate::protocol::api::AnyResponse::$api(
                    Box::default(),
                )))
            } else {
                Ruling::Amend(amend)
            }
        }
    }};
}

/// Adds a response entry with an error code for each of the given partitions.
macro_rules! partitions {
    ($list:expr, $field:ident = $indexes:expr, $code:expr) => {
        for index in $indexes {
            let result = $list.push_mut(Default::default());
            (result.$field, result.error_code) = (index, $code);
        }
    };
}

/// Changing a group's offsets needs Read on their topics.
macro_rules! offsets {
    ($check:ident, $api:ident, $request:ident) => {{
        use coordinator::machine::acl::{Operation, Resource};
        authorize_each!(
            $request.topics,
            |it| $check.need(Operation::Read, Resource::Topic, &it.name),
            $api.topics,
            |result, code| {
                let indexes = it.partitions.iter().map(|it| it.partition_index);
                partitions!(result.partitions, partition_index = indexes, code);
                result.name = it.name;
            }
        )
    }};
}

macro_rules! alter_configs {
    ($check:ident, $api:ident, $request:ident) => {{
        let operation = coordinator::machine::acl::Operation::AlterConfigs;
        authorize_each!(
            $request.resources,
            |it| ($check.need_on_configs(operation, it.resource_type, &it.resource_name))
                .and_then(|()| $check.need_to_set(it.configs.iter().map(|it| &it.name))),
            $api.responses,
            |result, code| {
                (result.resource_type, result.resource_name) = (it.resource_type, it.resource_name);
                (result.error_code, result.error_message) = (code, None);
            }
        )
    }};
}

/// The rule for an API that requires a cluster operation and has a top-level error code.
macro_rules! on_cluster {
    ($check:ident, $operation:ident, $api:ident) => {
        match $check.need_on_cluster(coordinator::machine::acl::Operation::$operation) {
            Ok(()) => Ruling::Pass,
            Err(error) => respond!($api, |body| body.error_code = error.code()),
        }
    };
}
