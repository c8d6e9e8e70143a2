//! ListTransactions (key 66), versions 0 to 2: the transactional IDs that this broker coordinates.
//! v1 adds the duration filter, and v2 a pattern that must match the whole ID (KIP-1152).
//!
//! An ID must pass all filters. An unknown state name is echoed back and matches nothing.
//!
//! Transaction state is divided into slots, one file each. A client that filters by producer ID
//! concludes that the transaction of a producer missing from the response is hanging. Such a
//! request therefore gets `COORDINATOR_NOT_AVAILABLE (15)` while a slot is corrupt. Other requests
//! list the readable slots.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::txn::{self, Outline, TxnEntry, TxnState};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use regex_automata::meta::Regex;

use super::{BUDGETED_RESPONSE_MIN, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::re2;

/// Kafka states that are valid in a filter but never occur here.
const OTHER_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// The request's filters.
struct Filters {
    states: Option<BTreeSet<TxnState>>,
    producers: BTreeSet<i64>,
    /// Matches transactions that began more than this many ms ago; negative matches all.
    longer_than_ms: i64,
    pattern: Option<Regex>,
    now_ms: i64,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> Staged<AnyResponse> {
    let (broker, version) = (Arc::clone(broker), context.version);
    Staged::Later(Box::pin(async move {
        let response = build_response(&broker, &request).await;
        let bytes = response.body_len(version);
        if bytes < BUDGETED_RESPONSE_MIN {
            return response;
        }
        // Free the response while waiting for the response budget, then rebuild it.
        drop(response);
        let reservation = broker.response_budget().reserve(bytes).await;
        let mut rebuilt = build_response(&broker, &request).await;
        rebuilt.set_reservation(reservation.into());
        rebuilt
    }))
}

async fn build_response(broker: &Broker, request: &ListTransactionsRequest) -> AnyResponse {
    let mut response = ListTransactionsResponse::default();
    match list(broker, request).await {
        Ok((unknown, transactions)) => {
            response.unknown_state_filters = unknown;
            response.transaction_states = transactions;
        }
        Err(code) => response.error_code = code.code(),
    }
    AnyResponse::ListTransactions(Box::new(response))
}

/// Returns the unknown state filters and the matching transactions.
async fn list(
    broker: &Broker,
    request: &ListTransactionsRequest,
) -> Result<(Vec<StrBytes>, Vec<TransactionState>), ResponseError> {
    let (states, unknown) = states(&request.state_filters);
    let filters = Filters {
        states,
        producers: request.producer_id_filters.iter().map(|id| id.0).collect(),
        longer_than_ms: request.duration_filter,
        pattern: pattern(request.transactional_id_pattern.as_deref().unwrap_or(""))?,
        now_ms: broker.env().clock.wall_ms(),
    };
    let select = |id: &Arc<str>, entry: &TxnEntry| {
        let summary = txn::outline(entry);
        filters.accepts(id, &summary).then(|| {
            TransactionState::default()
                .with_transactional_id(TransactionalId(text(id)))
                .with_producer_id(ProducerId(summary.pid.0))
                .with_transaction_state(text(summary.state.name()))
        })
    };
    let needs_all_slots = !filters.producers.is_empty();
    let transactions = broker.txns().list(needs_all_slots, select).await;
    let mut transactions = transactions.map_err(error_code::txn)?;
    transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok((unknown, transactions))
}

/// Parses the state filter into the known states (`None` matches all) and the unknown names.
fn states(names: &[StrBytes]) -> (Option<BTreeSet<TxnState>>, Vec<StrBytes>) {
    if names.is_empty() {
        return (None, Vec::new());
    }
    let known = names.iter().filter_map(|name| TxnState::from_name(name));
    let is_unknown =
        |name: &&StrBytes| TxnState::from_name(name).is_none() && !OTHER_STATES.contains(&&***name);
    let unknown = names.iter().filter(is_unknown).map(|name| text(name));
    (Some(known.collect()), unknown.collect())
}

/// Compiles a pattern that must match a whole ID; `None` if it is empty.
pub(crate) fn pattern(pattern: &str) -> Result<Option<Regex>, ResponseError> {
    if pattern.is_empty() {
        return Ok(None);
    }
    let compiled = re2::compile(pattern).map(Some);
    compiled.ok_or(ResponseError::InvalidRegularExpression)
}

impl Filters {
    fn accepts(&self, id: &str, summary: &Outline) -> bool {
        let has_state = |states: &BTreeSet<_>| states.contains(&summary.state);
        let age_ms = self.now_ms.saturating_sub(summary.start_ms.unwrap_or(-1));
        self.states.as_ref().is_none_or(has_state)
            && (self.producers.is_empty() || self.producers.contains(&summary.pid.0))
            && (self.longer_than_ms < 0 || age_ms > self.longer_than_ms)
            && self
                .pattern
                .as_ref()
                .is_none_or(|pattern| pattern.is_match(id))
    }
}

#[cfg(test)]
mod tests {
    use store_adapter::ids::ProducerId as Pid;

    use super::*;

    fn matches(of: &str, id: &str) -> Option<bool> {
        let pattern = pattern(of).ok()?;
        Some(pattern.is_none_or(|pattern| pattern.is_match(id)))
    }

    #[test]
    fn pattern_must_match_the_whole_id() {
        for (of, id, expected) in [
            ("", "anything", Some(true)),
            ("app", "app", Some(true)),
            ("app", "app-1", Some(false)),
            ("app.*", "app-1", Some(true)),
            ("a|ab", "ab", Some(true)),
            ("b", "abc", Some(false)),
            ("\u{e9}+", "\u{e9}\u{e9}", Some(true)),
            // Where RE2/J differs from Rust's syntax.
            (r"\w{1,32}-\d+", "app-1", Some(true)),
            (r"[\w.-]{1,64}", "a.b-c", Some(true)),
            (r"\Qapp.\E.*", "app.1", Some(true)),
            (r"\Qapp.\E.*", "app-1", Some(false)),
            (r"[\w-.]+", "a-.", Some(true)),
            ("a{b}", "a{b}", Some(true)),
            ("a[[]", "a[", Some(true)),
            (r"app\0561", "app.1", Some(true)),
            (r"\w+", "\u{e9}1", Some(false)),
            (r"a\<b\>", "a<b>", Some(true)),
            ("[a&&b]+", "a&b", Some(true)),
            (r"(?i)\bA[[:digit:]\pL]\p{Greek}", "a1\u{3b1}", Some(true)),
            ("app.*+", "app", None),
            (r"\p{Alpha}", "a", None),
            ("(?=a)a", "a", None),
            ("(", "(", None),
            ("a)|(b", "a", None),
            ("a{99999}{99999}", "a", None),
        ] {
            assert_eq!(matches(of, id), expected, "{of:?} of {id:?}");
        }
        assert_eq!(matches(&"(".repeat(100_000), "("), None);
    }

    #[test]
    fn transaction_must_pass_every_filter() {
        let entry = TxnEntry {
            state: TxnState::Ongoing,
            start_ms: Some(1_000),
            ..TxnEntry::new(Pid(7), 60_000, 0)
        };
        let summary = txn::outline(&entry);
        let all = || Filters {
            states: None,
            producers: BTreeSet::new(),
            longer_than_ms: -1,
            pattern: None,
            now_ms: 1_500,
        };
        let accepts = |filters: Filters| filters.accepts("app", &summary);
        assert!(accepts(all()));
        for (longer_than_ms, expected) in [(0, true), (499, true), (500, false)] {
            let filters = Filters {
                longer_than_ms,
                ..all()
            };
            assert_eq!(accepts(filters), expected, "{longer_than_ms}");
        }
        for (state, expected) in [(TxnState::Ongoing, true), (TxnState::Empty, false)] {
            let states = Some(BTreeSet::from([state]));
            assert_eq!(accepts(Filters { states, ..all() }), expected);
        }
        for (pid, expected) in [(7, true), (8, false)] {
            let producers = BTreeSet::from([pid]);
            assert_eq!(accepts(Filters { producers, ..all() }), expected);
        }
        let states = Some(BTreeSet::new());
        assert!(!accepts(Filters { states, ..all() }), "only unknown names");
    }

    #[test]
    fn unknown_state_filters_are_echoed_back() {
        let names = ["Ongoing", "ongoing", "Dead", "Gone"].map(text);
        let (known, unknown) = states(&names);
        assert_eq!(known, Some(BTreeSet::from([TxnState::Ongoing])));
        assert_eq!(unknown, ["ongoing", "Gone"].map(text));
        assert_eq!(states(&[]), (None, Vec::new()));
    }
}
