//! Per-API accessors, called *facts*, that let metrics, authorization and fault injection handle
//! every API alike: list a response's error codes, read a request's IDs, or reject the request.
//!
//! Each row of `all_apis!` needs a constant of the same name in [`Table`], or the crate does not
//! compile. The files of this folder hold those constants, by API family.

#![allow(non_upper_case_globals, reason = "the constants are Kafka's API names")]
#![allow(clippy::default_trait_access, reason = "the types have long paths")]

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{self as kp, GroupId, TopicName, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::protocol::api::all_apis;
use crate::protocol::api::{AnyRequest, AnyResponse};
use crate::protocol::wire::fetch::FetchReply;
use crate::protocol::wire::wide::Wide;

/// Builds [`Facts::errors`] from field paths. Every field of a path but the last is a list.
macro_rules! codes {
    (@ $visit:ident, $of:ident, $code:ident) => { $visit($of.$code) };
    (@ $visit:ident, $of:ident, $list:ident $(.$rest:ident)+) => {
        for item in &$of.$list { codes!(@ $visit, item, $($rest).+); }
    };
    () => { |_, _| {} };
    ($($($field:ident).+),+) => { |body, visit| { $(codes!(@ visit, body, $($field).+);)+ } };
}

/// Builds [`Facts::reject`] for an offset commit: echoes each partition with the error.
macro_rules! reject_commit {
    () => {
        Some(|request, body, _, error| {
            for requested in &request.topics {
                let topic = body.topics.push_mut(Default::default());
                topic.name = requested.name.clone();
                for partition in &requested.partitions {
                    let result = topic.partitions.push_mut(Default::default());
                    result.partition_index = partition.partition_index;
                    result.error_code = error.code();
                }
            }
        })
    };
}

mod admin;
mod groups;
mod records;
mod transactions;

/// Tests a topic by its name and, where the API's facts pass one, its ID.
type TopicFilter<'a> = &'a dyn Fn(&TopicName, Option<Uuid>) -> bool;

/// Finds the names of topics that requests identify by ID.
pub(crate) trait TopicNames {
    fn topic_name(&self, id: Uuid) -> Option<StrBytes>;
}

/// The facts of one API. No field has a default, so that a new API must specify each.
struct Facts<Request, Response> {
    /// Visits the error codes that the error metric counts.
    errors: fn(&Response, &mut dyn FnMut(i16)),
    /// The transactional ID that fault rules match on.
    transactional_id: fn(&Request) -> Option<&TransactionalId>,
    /// The group that fault rules match on.
    group: fn(&Request) -> Option<&GroupId>,
    /// Whether the request names a topic that passes a fault rule's filter.
    any_topic: fn(&Request, TopicFilter<'_>) -> bool,
    /// Fills an empty response of the given version so that it rejects the whole request.
    reject: Option<fn(&Request, &mut Response, i16, ResponseError)>,
}

/// Holds one [`Facts`] constant for each API.
struct Table;

macro_rules! define_dispatch {
    ($($name:ident, $key:literal, $versions:expr, $min:literal, $request:ty, $response:ty,
       $notes:literal;)*) => {
        $(type $name = Facts<$request, $response>;)*

        /// Whether [`AnyRequest::rejection`] returns a response for API `key`.
        pub(crate) fn is_rejectable(key: i16) -> bool {
            match key { $($key => Table::$name.reject.is_some(),)* _ => false }
        }

        impl AnyRequest {
            pub(crate) fn transactional_id(&self) -> Option<&TransactionalId> {
                match self { $(Self::$name(it) => (Table::$name.transactional_id)(it),)* }
            }

            pub(crate) fn group(&self) -> Option<&GroupId> {
                match self { $(Self::$name(it) => (Table::$name.group)(it),)* }
            }

            /// Whether a topic of the request passes `test`. An unknown ID has the empty name.
            pub(crate) fn any_topic_name(&self, names: &dyn TopicNames, test: &dyn Fn(&str) -> bool)
                -> bool
            {
                let filter: TopicFilter<'_> = &|name, id| match id {
                    Some(id) if name.is_empty() => test(&names.topic_name(id).unwrap_or_default()),
                    _ => test(name),
                };
                match self { $(Self::$name(it) => (Table::$name.any_topic)(it, filter),)* }
            }

            /// The response that rejects the whole request with `error`, if the API has one.
            pub(crate) fn rejection(&self, version: i16, error: ResponseError)
                -> Option<AnyResponse>
            {
                match self {
                    $(Self::$name(it) => Table::$name.reject.map(|fill| {
                        let mut body = Box::<$response>::default();
                        fill(it, &mut body, version, error);
                        AnyResponse::$name(body)
                    }),)*
                }
            }
        }

        impl AnyResponse {
            /// Calls `visit` with each error code, including 0.
            pub(crate) fn for_each_error_code(&self, visit: &mut dyn FnMut(i16)) {
                match self { $(Self::$name(it) => (Table::$name.errors)(it, visit),)* }
            }
        }
    };
}

all_apis!(define_dispatch);
