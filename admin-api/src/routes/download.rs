//! The route that returns whole records as JSON Lines, in the form of `fencepost consume --json`.

#![allow(unused_qualifications, reason = "utoipa generates one for `Filters`")]

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gateway_schemas::hex;
use serde_json::{Value, json};

use super::records::{Filters, Hidden};
use crate::app::App;
use crate::audit::{self, AuditedRequest, Effect};
use crate::params::{Params, PathParams, encode_segment};
use crate::problem::Problem;
use crate::queries::record_search::CONCURRENCY;
use crate::queries::records::{FILTERS, RecordQuery};
use crate::queries::remedy::pluralize;
use crate::views::{Payload, Record};

/// The most that `fencepost drill --records` reads.
const BYTES_MAX: usize = 16 << 20;
const RANGES_MAX: usize = 500;

fn parse_ranges(text: &str) -> Result<Vec<(i32, Range<i64>)>, Problem> {
    let ranges = text.split('.').map(|range| {
        let (partition, offsets) = range.split_once('-')?;
        let (first, last) = offsets.split_once('-')?;
        let end = last.parse::<i64>().ok()?.checked_add(1)?;
        let first = first.parse().ok().filter(|it| *it < end)?;
        Some((partition.parse().ok()?, first..end))
    });
    let ranges = ranges.collect::<Option<Vec<_>>>();
    let reason = "must be up to 500 of PARTITION-FIRST-LAST, separated by dots";
    (ranges.filter(|it| it.len() <= RANGES_MAX)).ok_or_else(|| Problem::invalid("ranges", reason))
}

fn line(topic: &str, partition: i32, record: &Record) -> Value {
    let mut line = json!({
        "topic": topic,
        "partition": partition,
        "offset": record.offset,
        "ts": record.timestamp_ms,
        "producerId": record.producer_id.unwrap_or(-1),
        "transaction": match &*record.status {
            _ if !record.transactional => "none",
            "open" | "unknown" => "pending",
            "marker" if record.marker.as_deref() == Some("abort") => "aborted",
            "marker" => "committed",
            status => status,
        },
    });
    let Some(contents) = &record.contents else {
        let marker = record.marker.as_deref().unwrap_or("control");
        line["marker"] = marker.to_uppercase().into();
        return line;
    };
    for (name, payload) in [("key", &contents.key), ("payload", &contents.value)] {
        match payload {
            Some(binary) if binary.text.is_none() => {
                line[format!("{name}Hex")] = hex(&binary.bytes()).to_string().into();
            }
            _ => line[name] = json!(payload.as_ref().map(|it| &it.text)),
        }
    }
    let text_or_hex = |it: &Payload| {
        it.text
            .as_deref()
            .map_or_else(|| json!({"hex": hex(&it.bytes()).to_string()}), Value::from)
    };
    let pairs = contents
        .headers
        .iter()
        .flat_map(|it| [Some(&it.name), it.value.as_ref()]);
    line["headers"] = pairs.map(|it| it.map(text_or_hex)).collect();
    line
}

struct Download {
    app: App,
    topic: String,
    query: RecordQuery,
    /// The number of records that the caller has seen there.
    expected: Option<usize>,
    bytes: AtomicUsize,
}

impl Download {
    async fn read(&self, partition: i32, offsets: Range<i64>) -> Result<String, Problem> {
        let Self { app, topic, .. } = self;
        let mut query = self.query.clone();
        query.offset = Some(offsets.start);
        query.end_offset = Some(offsets.end);
        let mut text = String::new();
        while query.offset.is_some() {
            let list = query.run(app, (topic, partition)).await?;
            if list.contents_hidden {
                return Err(hidden());
            }
            if query.offset < Some(list.log_start_offset) {
                let start = list.log_start_offset;
                let detail = format!("{topic}-{partition} now starts at offset {start}");
                return Err(Problem::conflict(detail));
            }
            if list.undecoded.is_some() && self.expected.is_none() {
                let detail = format!("records of {topic}-{partition} could not be decoded");
                return Err(Problem::conflict(detail + ", so matches may be missing"));
            }
            for record in &list.records {
                let line = format!("{}\n", line(topic, partition, record));
                if self.bytes.fetch_add(line.len(), Ordering::Relaxed) + line.len() > BYTES_MAX {
                    let advice = "the file would exceed 16 MiB; choose fewer records, or use \
                                  fencepost consume --json";
                    return Err(Problem::invalid("ranges", advice));
                }
                text.push_str(&line);
            }
            query.offset = list.next_offset;
        }
        Ok(text)
    }
}

fn hidden() -> Problem {
    Problem::forbidden("record contents are hidden, so they cannot be downloaded")
}

/// Download whole records, one line of JSON each, as `fencepost drill --records` reads them.
///
/// The response has every match in the ranges, or is an error. `limit` and `max_bytes` only size
/// the single reads, and `from_ms` is rejected.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records/download",
    tag = "topics",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("ranges" = String, Query, pattern = r"^\d+-\d+-\d+(\.\d+-\d+-\d+)*$",
            description = "`PARTITION-FIRST-LAST`, separated by dots."),
        ("expect" = Option<usize>, Query, description = "Fail unless this many records match."),
        Filters
    ),
    responses(
        (status = 200, body = String, content_type = "application/jsonl"),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json",
            description = "Records have been deleted, or could not be searched.")
    )
)]
pub(crate) async fn download(
    State(app): State<App>,
    PathParams(topic): PathParams<String>,
    Hidden(is_hidden): Hidden,
    request: Parts,
) -> Result<Response, Problem> {
    if is_hidden {
        return Err(hidden());
    }
    let params = Params::read(
        &request.uri,
        &[&["ranges", "expect"][..], &FILTERS].concat(),
    )?;
    if params.single("from_ms")?.is_some() {
        return Err(Problem::invalid("from_ms", "cannot be used with ranges"));
    }
    let ranges = parse_ranges(params.single("ranges")?.unwrap_or_default())?;
    let file = format!("attachment; filename=\"{}.jsonl\"", encode_segment(&topic));
    let download = Download {
        query: RecordQuery::parse(&params, false)?.whole(),
        app,
        topic,
        expected: params.number("expect")?,
        bytes: AtomicUsize::new(0),
    };
    let reads = stream::iter(ranges).map(|(partition, offsets)| download.read(partition, offsets));
    let text: String = reads.buffered(CONCURRENCY).try_collect().await?;
    let count = text.lines().count();
    if let Some(expected) = download.expected.filter(|it| *it != count) {
        let detail = format!("{count} records match now, not {expected}; search again");
        return Err(Problem::conflict(detail));
    }
    let Download { app, topic, .. } = download;
    let audited = AuditedRequest {
        caller: audit::caller(&request),
        action: "download",
        target: Some(topic),
        ..AuditedRequest::default()
    };
    let outcome = pluralize(count.try_into().unwrap_or(0), "record", "records");
    (app.audit).record(
        app.gateway.now_ms(),
        audited,
        Effect::Unchanged,
        200,
        &outcome,
    );
    let headers = [
        (CONTENT_TYPE, "application/jsonl"),
        (CONTENT_DISPOSITION, &file),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Ok((headers, text).into_response())
}
