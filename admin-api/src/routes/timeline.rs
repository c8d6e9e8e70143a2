//! The route for the timeline of one transaction, with a swimlane ([`Lane`]) per partition and
//! group. The state transitions come from the coordinator's history, and each lane's write times (a
//! [`Trace`]) from its leader or group coordinator.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use coordinator::machine::txn::{Trace, TxnEntry, TxnState, view_of};
use coordinator::volume::format::HistoryLine;

use crate::app::App;
use crate::model::{HistoryEntry, Lane, Source, Timeline, is_active};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::detail::find;
use crate::queries::remote::Query;
use crate::queries::traces::TraceQuery;

/// Maximum lanes for partitions, and separately for groups.
const LANES_MAX: usize = 100;

/// The lanes up to the limit, and the total number of partitions and groups.
fn lanes<'a>(
    partitions: impl Iterator<Item = (&'a str, i32)>,
    groups: impl Iterator<Item = &'a str>,
) -> (Vec<Lane>, usize) {
    let lane = |name: &str, partition| Lane {
        name: name.to_owned(),
        partition,
        ..Lane::default()
    };
    let (mut partitions, mut groups) = (partitions.fuse(), groups.fuse());
    let first = partitions.by_ref().take(LANES_MAX);
    let mut lanes: Vec<_> = first.map(|(topic, n)| lane(topic, Some(n))).collect();
    lanes.extend(groups.by_ref().take(LANES_MAX).map(|it| lane(it, None)));
    let count = lanes.len() + partitions.count() + groups.count();
    (lanes, count)
}

/// The timeline without the times of its lanes, and the producer ID. `txn_seq` numbers the
/// transactions of one transactional ID. `entry` is set if `txn_seq` is the ID's latest
/// transaction; `lines` are the transitions of `txn_seq`.
fn coordinator_timeline(
    source: Source,
    txn_seq: u64,
    entry: Option<&TxnEntry>,
    lines: &[&HistoryLine],
) -> Option<(Timeline, i64)> {
    let last =
        |predicate: fn(&HistoryLine) -> bool| lines.iter().copied().rfind(|line| predicate(line));
    let begin = last(|it| it.to == TxnState::Ongoing);
    // `prepared` and `completed` return `Some(is_commit)` in Prepare* and Complete* respectively.
    let decision = last(|it| it.to.prepared().is_some());
    let completion = last(|it| it.from.prepared().is_some() && it.to.completed().is_some());
    let current = entry.map(view_of);
    // Polls of an external cluster usually miss the decision, and can miss the end too.
    let end = decision.or(completion).or(last(|it| {
        it.cause == "observed" && it.to.completed().is_some()
    }));
    let observed =
        begin.filter(|it| it.cause == "observed" && !entry.is_some_and(|it| is_active(it.state)));
    let (pid, (lanes, lane_count)) = match (decision.or(observed).or(end), &current) {
        (Some(line), _) => {
            let topics = line.partitions.iter();
            let all = topics.flat_map(|it| it.partitions.iter().map(|n| (&*it.topic, *n)));
            (line.pid, lanes(all, line.groups.iter().map(String::as_str)))
        }
        (None, Some(current)) => {
            let topics = current.partitions.iter();
            let all = topics.flat_map(|(topic, all)| all.iter().map(move |n| (&**topic, *n)));
            (
                current.pid.0,
                lanes(all, current.groups.iter().map(|it| &**it)),
            )
        }
        (None, None) => return None,
    };
    let state = current.as_ref().map(|current| current.state);
    let mut states = end.map(|it| it.to).into_iter().chain(state);
    let start_ms = begin
        .map(|it| it.ts)
        .or(current.and_then(|current| current.start_ms));
    let timeline = Timeline {
        source,
        txn_seq,
        // A transaction stays active until other brokers have confirmed its markers.
        active: completion.is_none() && state.is_some_and(is_active)
            || entry.is_some_and(TxnEntry::awaits_markers),
        start_ms: start_ms.or(end.map(|it| it.ts))?,
        decision_ms: decision.map(|it| it.ts),
        commit: states.find_map(|it| it.prepared().or(it.completed())),
        reason: decision.map(|line| HistoryEntry::of(line, None).text),
        complete_ms: completion.map(|it| it.ts),
        lane_count,
        lanes,
    };
    Some((timeline, pid))
}

/// Get the timeline of a transaction: its decision, and its first write and marker on each
/// partition and group.
#[utoipa::path(
    get,
    path = "/api/v1/transactions/{id}/timeline",
    tag = "transactions",
    params(
        ("id" = String, Path, description = "Transactional id, percent-encoded."),
        ("txn_seq" = Option<u64>, Query, description = "The transaction. Default: the latest.")
    ),
    responses(
        (status = 200, body = Timeline),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn timeline(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> ApiResult<Timeline> {
    let txn_seq = Params::read(&uri, &["txn_seq"])?.number("txn_seq")?;
    Ok(Json(read(&app, &id, txn_seq).await?.0))
}

/// The timeline of an ID's transaction, by default the latest, and its producer ID.
pub(super) async fn read(
    app: &App,
    id: &str,
    requested_seq: Option<u64>,
) -> Result<(Timeline, i64), Problem> {
    let entry = find(app, id)?;
    let txn_seq = requested_seq.unwrap_or(entry.txn_seq);
    let history = app
        .gateway
        .history(id)
        .await
        .map_err(Problem::retry_later)?;
    // An ID that is reused after it expired numbers its transactions from the start again.
    let since_expiry = history.lines.rsplit(|line| line.cause == "expired").next();
    let lines = since_expiry
        .into_iter()
        .flatten()
        .filter(|it| it.txn_seq == txn_seq);
    let (lines, source) = (lines.collect::<Vec<_>>(), Source::owner(&*app.gateway));
    let entry = Some(&entry).filter(|entry| entry.txn_seq == txn_seq);
    let (mut timeline, pid) =
        coordinator_timeline(source, txn_seq, entry, &lines).ok_or_else(|| {
            Problem::resource_not_found(format!(
                "the history of {id:?} has no transaction {txn_seq}"
            ))
        })?;
    let query = TraceQuery {
        lanes: timeline.lanes.clone(),
        pid,
        txn_seq,
        is_active: timeline.active,
    };
    let local = query.traces(app);
    let (responses, _) = app
        .query_peers::<Vec<Option<Trace>>>(Query::Traces(query))
        .await;
    for traces in responses.into_iter().chain([local]) {
        for (lane, trace) in timeline.lanes.iter_mut().zip(traces) {
            if let Some((ms, offset)) = trace.and_then(|it| it.first) {
                (lane.first_write_ms, lane.first_offset) = (Some(ms), offset);
            }
            if let Some((ms, offset)) = trace.and_then(|it| it.marker) {
                (lane.marker_ms, lane.marker_offset) = (Some(ms), offset);
            }
        }
    }
    Ok((timeline, pid))
}
