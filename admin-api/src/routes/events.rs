//! Transaction state transitions as server-sent events. A stream pulls from each broker's bounded
//! buffer when its client is ready for more, so no transaction waits for a reader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{ConnectInfo, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;

use crate::app::App;
use crate::audit::Caller;
use crate::listener::{ConnectionState, InFlightGuard};
use crate::model::{HistoryEntry, TransitionEvent};
use crate::problem::Problem;
use crate::queries::events::{BrokerEvents, Cursor, local_events};
use crate::queries::remote::Query;
use crate::queries::transactions::Filter;
use crate::tokens::Grant;

/// Maximum open streams. Together with other requests they must leave connections for the health
/// probes.
pub(crate) const STREAMS_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polls without an event after which a comment keeps the connection open.
const QUIET_POLLS_MAX: usize = 150;
const FILTERS: [&str; 9] = [
    "transactional_id",
    "state",
    "producer_id",
    "id_pattern",
    "id_prefix",
    "id_contains",
    "topic",
    "partition",
    "group",
];

/// Parses an event ID: a comma-separated list of `BROKER:NEXT_SEQUENCE_NUMBER`.
fn parse_cursor(id: &str) -> Option<Cursor> {
    let parse_entry = |part: &str| {
        let (broker, next) = part.split_once(':')?;
        Some((broker.parse().ok()?, next.parse().ok()?))
    };
    id.split(',').map(parse_entry).collect()
}

fn event(name: &str, cursor: &Cursor, data: &str) -> String {
    let id: Vec<_> = cursor
        .iter()
        .map(|(id, next)| format!("{id}:{next}"))
        .collect();
    format!("event: {name}\nid: {}\ndata: {data}\n\n", id.join(","))
}

struct Stream {
    app: App,
    filter: Filter,
    cursor: Cursor,
    /// Any replayed events and the `ready` event, until they are sent.
    first_chunk: Option<String>,
    is_finished: bool,
    connection: Option<Arc<ConnectionState>>,
    /// Stops the listener from closing this connection as idle.
    in_flight: Option<InFlightGuard>,
    _permit: OwnedSemaphorePermit,
}

impl Stream {
    /// The new events as text, and whether any were missed. `None` once the broker stops.
    ///
    /// A broker that the cursor does not name is read from `default_from`: 0 for its first event,
    /// `u64::MAX` for new events only.
    async fn pull(&mut self, default_from: u64) -> Option<(String, bool)> {
        let local = local_events(&self.app, &self.cursor, default_from)?;
        let query = Query::Events(self.cursor.clone(), default_from);
        let (responses, _) = self.app.query_peers::<BrokerEvents>(query).await;
        let (mut by_broker, mut has_gap) = (Vec::new(), false);
        // Each broker returns its transitions (`lines`) and the number of its next one.
        for (broker, lines, next) in responses.into_iter().chain([local]) {
            let first = next.saturating_sub(lines.len() as u64);
            has_gap |= (self.cursor.insert(broker, first)).is_some_and(|from| from != first);
            by_broker.push((broker, lines));
        }
        let mut text = String::new();
        if has_gap {
            let data = r#"{"detail":"events were missed; read the current state again"}"#;
            text = event("reset", &self.cursor, data);
        }
        for (broker, lines) in by_broker {
            for line in lines {
                self.cursor.entry(broker).and_modify(|next| *next += 1);
                if self.filter.matches_transition(&line) {
                    let data = TransitionEvent {
                        transactional_id: &line.transactional_id,
                        broker: (self.app.gateway.external())
                            .and_then(|it| it.coordinator(&line.transactional_id))
                            .unwrap_or(broker),
                        transition: HistoryEntry {
                            gap_before: false,
                            ..HistoryEntry::of(&line, None)
                        },
                    };
                    let data = serde_json::to_string(&data).ok()?;
                    text.push_str(&event("transition", &self.cursor, &data));
                }
            }
        }
        Some((text, has_gap))
    }

    async fn next(&mut self) -> Option<String> {
        if let Some(first_chunk) = self.first_chunk.take() {
            self.in_flight = self.connection.as_ref().map(ConnectionState::begin_request);
            return Some(first_chunk);
        }
        if self.is_finished {
            return None;
        }
        for _ in 0..QUIET_POLLS_MAX {
            self.app.gateway.sleep(POLL_INTERVAL).await;
            // A broker that has joined since the last pull is read from its first event.
            let (text, has_gap) = self.pull(0).await?;
            if has_gap {
                // Send only the `reset` event, whose id resumes at the oldest event still kept.
                self.is_finished = true;
                return text.split_inclusive("\n\n").next().map(str::to_owned);
            }
            if !text.is_empty() {
                return Some(text);
            }
        }
        Some(": no transitions\n\n".to_owned())
    }
}

/// Stream state transitions as server-sent events.
///
/// Each `transition` event has one transition as JSON. `ready` follows any events that
/// `Last-Event-ID` asked for. `reset` means that events were missed: a reader that falls more than
/// 4,096 transitions behind gets it and is disconnected. The filters are those of the list.
#[utoipa::path(
    get,
    path = "/api/v1/events/transactions",
    tag = "transactions",
    params(
        ("transactional_id" = Option<String>, Query, description = "The exact id."),
        ("state" = Option<Vec<String>>, Query, description = "The new state. Repeatable."),
        ("producer_id" = Option<Vec<u64>>, Query, description = "Producer id. Repeatable."),
        ("id_pattern" = Option<String>, Query,
            description = "Regular expression that must match the whole id."),
        ("id_prefix" = Option<String>, Query, description = "Prefix of the id."),
        ("id_contains" = Option<String>, Query, description = "Substring of the id."),
        ("topic" = Option<String>, Query, description = "A topic in the transaction."),
        ("partition" = Option<u32>, Query, description = "Partition number. Requires `topic`."),
        ("group" = Option<String>, Query, description = "A consumer group in the transaction."),
        ("Last-Event-ID" = Option<String>, Header, description = "Resume after this event.")
    ),
    responses(
        (status = 200, body = TransitionEvent<'_>, content_type = "text/event-stream")
    )
)]
pub(crate) async fn events(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    grant: Option<Extension<Grant>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let filter = Filter::read(&uri, &FILTERS, &*app.gateway)?;
    let cursor = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => id.to_str().ok().and_then(parse_cursor),
        None => Some(Cursor::new()),
    };
    let invalid = || Problem::invalid("Last-Event-ID", "must be the id of an earlier event");
    let permit = Arc::clone(&app.stream_permits).try_acquire_owned();
    let grant = grant.map(|it| it.0);
    let left_ms = (grant.as_ref()).and_then(|it| Some(it.until_ms? - app.gateway.now_ms()));
    let expired = left_ms.map(|it| {
        app.gateway
            .sleep(Duration::from_millis(it.max(0).unsigned_abs()))
    });
    let mut stream = Stream {
        cursor: cursor.ok_or_else(invalid)?,
        _permit: permit
            .map_err(|_| Problem::retry_later("too many open event streams; retry later"))?,
        app,
        filter,
        first_chunk: None,
        is_finished: false,
        connection: caller.map(|caller| Arc::clone(&caller.connection)),
        in_flight: None,
    };
    let backlog = stream.pull(u64::MAX).await;
    let (first_chunk, _) =
        backlog.ok_or_else(|| Problem::retry_later("the broker is shutting down"))?;
    stream.first_chunk = Some(first_chunk + &event("ready", &stream.cursor, "{}"));
    let chunks = stream::unfold(stream, async |mut stream| {
        Some((Ok::<_, Infallible>(stream.next().await?), stream))
    });
    // The stream ends with the caller's access.
    let revoked = grant.map(|it| it.revoked).unwrap_or_default();
    let expired = expired.unwrap_or_else(|| Box::pin(std::future::pending()));
    let chunks = (chunks.take_until(revoked.cancelled_owned())).take_until(expired);
    Ok((
        [(CONTENT_TYPE, "text/event-stream")],
        Body::from_stream(chunks),
    )
        .into_response())
}
