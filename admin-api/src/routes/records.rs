//! Routes that read records: those of a partition, a topic or a transaction.

#![allow(unused_qualifications, reason = "utoipa generates one for `Filters`")]

use std::collections::BTreeMap;
use std::convert::Infallible;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::Uri;
use axum::http::request::Parts;
use coordinator::machine::txn::view_of;
use utoipa::IntoParams;

use super::timeline;
use crate::app::App;
use crate::model::{MissingPartition, RecordList, RecordSearch, is_active};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, NoPartition, Problem};
use crate::queries::detail::{find, partitions_of};
use crate::queries::offsets::TopicOffsets;
use crate::queries::record_search::{Responses, covers, limit_per_partition, open_records};
use crate::queries::records::{FILTERS, RecordQuery, name_producers};
use crate::views::OFFSETS_TOPIC;

/// Maximum partitions of one search, whose cursor must fit in a URL.
const PARTITIONS_MAX: usize = 2_000;
/// The offsets at the end of each partition in which `newest` looks for matches.
const NEWEST_SEARCHED: usize = 1_000;

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "it documents `FILTERS`")]
pub(super) struct Filters {
    /// Maximum records, 1 to 500. Default 50.
    #[param(minimum = 1, maximum = 500)]
    limit: Option<usize>,
    /// `read_uncommitted` (default) shows everything. `read_committed` shows only committed records
    /// before the last stable offset.
    #[param(pattern = "^read_(un)?committed$")]
    isolation: Option<String>,
    /// Text in the key, or in its JSON if it is decoded. Case matters.
    key: Option<String>,
    /// Decode binary keys that have no schema: `integer` or `uuid`.
    #[param(pattern = "^(integer|uuid)$")]
    key_format: Option<String>,
    /// Text in the value, or in its JSON if it is decoded.
    value: Option<String>,
    /// Text in the name or value of a header, or `NAME=TEXT`.
    header: Option<String>,
    /// Only this producer's records.
    producer_id: Option<u64>,
    /// Start at the first record with this timestamp or a later one, in ms since the Unix epoch.
    from_ms: Option<u64>,
    /// Stop after this many decompressed bytes. Default 16 MiB.
    #[param(maximum = 67_108_864)]
    max_bytes: Option<usize>,
}

/// Whether the contents of records must be withheld from a request.
pub(crate) struct Hidden(pub(crate) bool);

impl FromRequestParts<App> for Hidden {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Infallible> {
        Ok(Self(app.hides_contents_from(parts)))
    }
}

/// Read records, each labelled as committed, aborted, open or marker.
///
/// Keys and values are cut after 1 KiB. A page can have fewer than `limit` records, or none, before
/// the end; continue until `nextOffset` is absent.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/records",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("offset" = Option<u64>, Query, description = "First offset. Default: the log start."),
        ("end_offset" = Option<u64>, Query, description = "Stop before this offset."),
        ("last" = Option<u64>, Query,
            description = "Read up to this many offsets at the end, and list the last matches."),
        ("count" = Option<bool>, Query, description = "Count the matches, and list none."),
        ("markers" = Option<bool>, Query, description = "Only transaction markers."),
        ("whole" = Option<bool>, Query,
            description = "Do not cut keys, values and headers. It reads at most about 1 MiB."),
        ("omit_ids" = Option<bool>, Query, description = "Do not look up transactional ids."),
        Filters
    ),
    responses(
        (status = 200, body = RecordList),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn records(
    State(app): State<App>,
    PathParams((topic, partition)): PathParams<(String, i32)>,
    Hidden(hides_contents): Hidden,
    uri: Uri,
) -> ApiResult<RecordList> {
    let own = [
        "offset",
        "end_offset",
        "last",
        "count",
        "markers",
        "omit_ids",
        "whole",
    ];
    let params = Params::read(&uri, &[&own[..], &FILTERS].concat())?;
    let mut query = RecordQuery::parse(&params, hides_contents)?;
    if params.flag("whole")? {
        query = query.whole();
    }
    let mut list = query.run_local(&app, (&topic, partition)).await?;
    list.contents_hidden = hides_contents;
    for record in &mut list.records {
        record.contents.take_if(|_| hides_contents);
    }
    if !params.flag("omit_ids")? && !app.gateway.data().is_mirror(&topic) {
        name_producers(&app, list.records.iter_mut().collect()).await?;
    }
    Ok(Json(list))
}

/// Parses `PARTITION-OFFSET` pairs that are separated by dots.
fn parse_cursor(text: &str) -> Result<BTreeMap<i32, i64>, Problem> {
    let pairs = text.split_terminator('.').map(|pair| {
        let (partition, offset) = pair.split_once('-')?;
        Some((
            partition.parse().ok()?,
            offset.parse().ok().filter(|it| *it >= 0)?,
        ))
    });
    let invalid = || Problem::invalid("cursor", "must be the cursor of an earlier response");
    pairs.collect::<Option<_>>().ok_or_else(invalid)
}

/// Search the records of all partitions of a topic.
///
/// A search stops at `limit` records or `max_bytes`. Continue with `cursor` until `complete` is
/// true, or for as long as you want to follow the topic.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records",
    tag = "topics",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = Option<u32>, Query, description = "Only this partition."),
        ("newest" = Option<bool>, Query,
            description = "List the last records. A filter then searches at most the last 1,000 \
                           offsets of each partition."),
        ("cursor" = Option<String>, Query, description = "The previous `cursor`."),
        Filters
    ),
    responses(
        (status = 200, body = RecordSearch),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn topic_records(
    State(app): State<App>,
    PathParams(name): PathParams<String>,
    Hidden(hides_contents): Hidden,
    uri: Uri,
) -> ApiResult<RecordSearch> {
    let params = Params::read(
        &uri,
        &[&["partition", "newest", "cursor"][..], &FILTERS].concat(),
    )?;
    let mut query = RecordQuery::parse(&params, hides_contents)?;
    let mut cursor = parse_cursor(params.single("cursor")?.unwrap_or_default())?;
    let is_newest = params.flag("newest")? && query.from_ms.is_none();
    let topic = app.gateway.data().topic(&name)?;
    let partitions = match params.number::<i32>("partition")? {
        Some(n) if n >= topic.partition_count => return Err(NoPartition::UnknownPartition.into()),
        Some(n) => n..n + 1,
        None => 0..topic.partition_count,
    };
    if partitions.len() > PARTITIONS_MAX {
        let reason = format!("is required for a topic with over {PARTITIONS_MAX} partitions");
        return Err(Problem::invalid("partition", reason));
    }
    let last = if query.has_filter() {
        NEWEST_SEARCHED
    } else {
        // Markers take up offsets too.
        2 * limit_per_partition(query.limit, partitions.len())
    };
    let last = i64::try_from(last).ok().filter(|_| is_newest);
    query.last = last.filter(|_| cursor.is_empty());
    let offsets = TopicOffsets::fetch(&app, [name.clone()].into()).await?;
    let mut targets = Vec::new();
    for n in partitions {
        let mut query = query.clone();
        query.offset = cursor.get(&n).copied();
        query.last = last.filter(|_| query.offset.is_none());
        if let Some(it) = offsets.get(&name, n) {
            // A partition with nothing to read gets no share of the bytes.
            let start = query.offset.unwrap_or(0).max(it.log_start_offset);
            if start >= query.end(it.last_stable_offset, it.high_watermark) {
                cursor.insert(n, start);
                continue;
            }
        }
        targets.push((name.clone(), n, query));
    }
    let responses = Responses::read(&app, targets, query.max_bytes.max(1)).await;
    let (mut page, positions) = responses.into_page(&app, &query, hides_contents).await?;
    // The producer IDs of a mirror topic are those of another cluster.
    for found in &mut page.records {
        found.record.transactional_id.take_if(|_| topic.mirror);
    }
    cursor.extend(positions);
    let pairs = cursor.iter().map(|(n, offset)| format!("{n}-{offset}"));
    page.cursor = Some(pairs.collect::<Vec<_>>().join("."));
    Ok(Json(page))
}

/// List the first records of a transaction.
///
/// Brokers know the offsets of a producer's open transaction, and of the last one that they saw
/// end. For others, the partitions are listed as missing.
#[utoipa::path(
    get,
    path = "/api/v1/transactions/{id}/records",
    tag = "transactions",
    params(
        ("id" = String, Path, description = "Transactional id, percent-encoded."),
        ("txn_seq" = Option<u64>, Query, description = "The transaction. Default: the latest."),
        ("key_format" = Option<String>, Query, pattern = "^(integer|uuid)$",
            description = "Decode binary keys that have no schema: `integer` or `uuid`."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 500,
            description = "Maximum records, 1 to 500. Default 50.")
    ),
    responses(
        (status = 200, body = RecordSearch),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn transaction_records(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    Hidden(hides_contents): Hidden,
    uri: Uri,
) -> ApiResult<RecordSearch> {
    let params = Params::read(&uri, &["txn_seq", "limit", "key_format"])?;
    let query = RecordQuery::parse(&params, hides_contents)?;
    let (txn_seq, entry) = (params.number("txn_seq")?, find(&app, &id)?);
    let txn = view_of(&entry);
    let (mut targets, mut missing) = (Vec::new(), Vec::new());
    let has_all = if is_active(txn.state) && txn_seq.is_none_or(|it| it == entry.txn_seq) {
        let states;
        (states, missing) = partitions_of(&app, &txn).await?;
        missing.retain(|it| it.topic != OFFSETS_TOPIC);
        targets = open_records(txn.pid.0, &states);
        // Once it is decided, it is no longer open where its marker has arrived.
        txn.state.prepared().is_none() && covers(&states, &txn.partitions)
    } else {
        let (timeline, pid) = timeline::read(&app, &id, txn_seq).await?;
        for lane in timeline.lanes.iter().filter(|it| it.name != OFFSETS_TOPIC) {
            let (topic, Some(partition)) = (lane.name.clone(), lane.partition) else {
                continue;
            };
            if let (Some(first), end @ Some(_)) = (lane.first_offset, lane.marker_offset) {
                targets.push((topic, partition, RecordQuery::of_producer(pid, first, end)));
            } else {
                let reason = "the transaction's offsets are not known".to_owned();
                missing.push(MissingPartition {
                    topic,
                    partition,
                    reason,
                });
            }
        }
        timeline.lanes.len() == timeline.lane_count && timeline.lane_count > 0
    };
    for (.., target) in &mut targets {
        (target.limit, target.decodes) = (query.limit, query.decodes);
        target.key_format = query.key_format;
    }
    let responses = Responses::read(&app, targets, query.max_bytes).await;
    let (mut page, _) = responses.into_page(&app, &query, hides_contents).await?;
    page.complete &= has_all && missing.is_empty();
    page.missing.extend(missing);
    Ok(Json(page))
}
