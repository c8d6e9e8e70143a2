//! Routes that list transactional IDs, and that page through the state transitions of one ID. The
//! broker logs each transition as a [`HistoryLine`].

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use coordinator::volume::format::HistoryLine;

use crate::app::App;
use crate::model::{History, HistoryEntry, Source, TransactionList, dedup_transitions};
use crate::params::{Params, PathParams, SortKey, page_response};
use crate::problem::Problem;
use crate::queries::detail::find;
use crate::queries::transactions::merged;

/// The default number of transitions in a page of history.
const HISTORY_LIMIT: usize = 200;

/// List transactional ids.
///
/// An id must match every filter. A repeated filter matches any of its values.
#[utoipa::path(
    get,
    path = "/api/v1/transactions",
    tag = "transactions",
    params(
        ("state" = Option<Vec<String>>, Query,
            description = "State, such as `Ongoing`. Repeatable."),
        ("producer_id" = Option<Vec<u64>>, Query, description = "Producer id. Repeatable."),
        ("id_pattern" = Option<String>, Query,
            description = "Regular expression that must match the whole id."),
        ("id_prefix" = Option<String>, Query, description = "Prefix of the id."),
        ("id_contains" = Option<String>, Query, description = "Substring of the id."),
        ("topic" = Option<String>, Query, description = "A topic in the transaction."),
        ("partition" = Option<u32>, Query, description = "Partition number. Requires `topic`."),
        ("group" = Option<String>, Query, description = "A consumer group in the transaction."),
        ("coordinator" = Option<u32>, Query, description = "Id of the coordinating broker."),
        ("min_age_ms" = Option<i64>, Query,
            description = "Only ids whose transaction started more than this many ms ago, and ids \
                           that have no start time. A negative value disables the filter."),
        ("overdue" = Option<bool>, Query, description = "Only transactions past their timeout."),
        ("sort" = Option<String>, Query, pattern = "^(id|-age|-updated)$",
            description = "`id` (default), `-age` (oldest first) or `-updated` (latest first)."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = TransactionList),
        (status = 400, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn list(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let list = merged(&app, &uri).await?;
    Ok(page_response(&uri, list.next_page_token.as_ref(), &list))
}

/// Get the state transitions of a transactional id, even if the id has expired.
///
/// The first page holds the most recent transitions. Each following page holds older ones.
#[utoipa::path(
    get,
    path = "/api/v1/transactions/{id}/history",
    tag = "transactions",
    params(
        ("id" = String, Path, description = "Transactional id, percent-encoded."),
        ("since" = Option<u64>, Query, description = "Earliest time, in ms since the Unix epoch."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 200."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = History),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn history(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["since", "limit", "page_token"])?;
    let since: i64 = params.number("since")?.unwrap_or(i64::MIN);
    let limit = params.number("limit")?.unwrap_or(HISTORY_LIMIT);
    if !(1..=crate::params::PAGE_SIZE_MAX).contains(&limit) {
        return Err(Problem::invalid("limit", "must be between 1 and 1000"));
    }
    // Pages go back in time. The page token holds the index at which this page ends.
    let end_key = params.start_after("history")?;
    let mut stored_history = app
        .gateway
        .history(&id)
        .await
        .map_err(Problem::retry_later)?;
    dedup_transitions(&mut stored_history.lines);
    if stored_history.lines.is_empty() {
        // Without history, respond with 404 unless the ID exists.
        find(&app, &id)?;
    }
    let end = end_key.and_then(|key| usize::try_from(key.0).ok());
    let lines = &stored_history.lines;
    let lines = lines.get(..end.unwrap_or(lines.len())).unwrap_or(lines);
    let mut begin = lines.len().saturating_sub(limit);
    let is_recent = |line: &HistoryLine| line.ts >= since;
    begin += lines
        .iter()
        .skip(begin)
        .take_while(|line| !is_recent(line))
        .count();
    let transitions = (begin..).zip(lines.iter().skip(begin));
    let transitions = transitions.filter(|(_, line)| is_recent(line));
    let transitions = transitions
        .map(|(index, line)| {
            HistoryEntry::of(line, index.checked_sub(1).and_then(|i| lines.get(i)))
        })
        .collect();
    let truncated = lines.iter().take(begin).any(is_recent);
    let token = i64::try_from(begin).unwrap_or(i64::MAX);
    let history = History {
        source: Source::file(&*app.gateway),
        transactional_id: id,
        transitions,
        truncated,
        next_page_token: truncated.then(|| SortKey(token, String::new()).token("history")),
        unreadable: stored_history.unreadable,
        lost: stored_history.lost,
        polled_because: app
            .gateway
            .external()
            .and_then(|it| it.history_since_ms().err()),
    };
    Ok(page_response(
        &uri,
        history.next_page_token.as_ref(),
        &history,
    ))
}
