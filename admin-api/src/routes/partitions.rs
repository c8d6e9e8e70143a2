//! Routes that inspect one partition on its leader: its last stable offset (LSO), producers,
//! aborted transactions and records.

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use axum::{Extension, Json};

use crate::app::App;
use crate::model::{AbortedList, AbortedRange, LsoView, Producer, Producers, RecordList, Source};
use crate::params::{Page, Params, PathParams, SortKey, page_response};
use crate::problem::{ApiResult, Problem};
use crate::queries::explain::explain;
use crate::queries::forwarded::HidesContents;

const RECORDS_DEFAULT: usize = 50;
const RECORDS_MAX: usize = 500;

/// Get a partition's last stable offset and the transaction that holds it back.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/lso",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number.")
    ),
    responses(
        (status = 200, body = LsoView),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn lso(
    State(app): State<App>,
    PathParams((topic, partition)): PathParams<(String, i32)>,
    uri: Uri,
) -> ApiResult<LsoView> {
    Params::read(&uri, &[])?;
    explain(&app, topic, partition).await.map(Json)
}

/// List a partition's producers and their deduplication windows.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/producers",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("producer_id" = Option<u64>, Query, description = "Only this producer."),
        ("open" = Option<bool>, Query, description = "Only producers with an open transaction."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = Producers),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn producers(
    State(app): State<App>,
    PathParams((topic, partition)): PathParams<(String, i32)>,
    uri: Uri,
) -> Result<Response, Problem> {
    let known = ["producer_id", "open", "page_size", "page_token"];
    let params = Params::read(&uri, &known)?;
    let pid_filter: Option<i64> = params.number("producer_id")?;
    let only_open = params.flag("open")?;
    let mut page = Page::new(params.page("id")?);
    app.run_blocking(move |app| {
        let view = app.gateway.partition(&topic, partition, &mut |producers| {
            for (pid, entry) in producers.producers() {
                let is_wanted = pid_filter.is_none_or(|wanted| wanted == pid.0);
                if is_wanted && (!only_open || entry.current_txn_first_offset.is_some()) {
                    page.offer(SortKey(pid.0, String::new()), || entry.clone());
                }
            }
        })?;
        let matched = page.matched;
        let (entries, next_page_token) = page.finish_keyed("id");
        let producers = entries.iter();
        let producers =
            producers.map(|(key, entry)| Producer::of(key.0, entry, view.expiration_ms));
        let producers = Producers {
            source: Source::owner(&*app.gateway),
            topic,
            partition,
            matched,
            producers: producers.collect(),
            next_page_token,
        };
        Ok(page_response(
            &uri,
            producers.next_page_token.as_ref(),
            &producers,
        ))
    })
    .await?
}

/// List the aborted transactions that a partition still holds.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/aborted",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("from" = Option<u64>, Query, description = "Only those that end at or after this offset."),
        ("to" = Option<u64>, Query, description = "Only those that start before this offset."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = AbortedList),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn aborted(
    State(app): State<App>,
    PathParams((topic, partition)): PathParams<(String, i32)>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["from", "to", "page_size", "page_token"])?;
    let from = params.number("from")?.unwrap_or(0);
    let to = params.number("to")?.unwrap_or(i64::MAX);
    let mut page = Page::new(params.page("offset")?);
    app.run_blocking(move |app| {
        let mut aborted_txns = Vec::new();
        app.gateway.partition(&topic, partition, &mut |producers| {
            let all = producers.all_aborted();
            let later = &all[all.partition_point(|it| it.last_offset < from)..];
            aborted_txns.extend(later.iter().filter(|it| it.first_offset < to).copied());
        })?;
        for txn in aborted_txns {
            page.offer(SortKey(txn.last_offset, String::new()), || AbortedRange {
                producer_id: txn.producer_id.0,
                first_offset: txn.first_offset,
                last_offset: txn.last_offset,
            });
        }
        let (matched, (aborted, next_page_token)) = (page.matched, page.finish("offset"));
        let list = AbortedList {
            source: Source::owner(&*app.gateway),
            matched,
            aborted,
            next_page_token,
        };
        Ok(page_response(&uri, list.next_page_token.as_ref(), &list))
    })
    .await?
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
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 500,
            description = "Maximum records, 1 to 500. Default 50."),
        ("isolation" = Option<String>, Query, pattern = "^read_(un)?committed$",
            description = "`read_uncommitted` (default) shows everything. `read_committed` shows \
                           only committed records before the last stable offset.")
    ),
    responses(
        (status = 200, body = RecordList),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn records(
    State(app): State<App>,
    PathParams((topic, partition)): PathParams<(String, i32)>,
    forwarder_hides: Option<Extension<HidesContents>>,
    uri: Uri,
) -> ApiResult<RecordList> {
    let params = Params::read(&uri, &["offset", "limit", "isolation"])?;
    let offset: i64 = params.number("offset")?.unwrap_or(0);
    let limit = params.number("limit")?.unwrap_or(RECORDS_DEFAULT);
    if !(1..=RECORDS_MAX).contains(&limit) {
        return Err(Problem::invalid("limit", "must be between 1 and 500"));
    }
    let only_committed = match params.single("isolation")? {
        None | Some("read_uncommitted") => false,
        Some("read_committed") => true,
        Some(_) => {
            let reason = "must be read_committed or read_uncommitted";
            return Err(Problem::invalid("isolation", reason));
        }
    };
    let view = app.gateway.partition(&topic, partition, &mut |_| ())?;
    let end = if only_committed {
        view.last_stable
    } else {
        view.high_watermark
    };
    let (mut records, mut next) = (Vec::new(), offset.max(view.log_start));
    // `read_committed` may filter out every record of a read, so try a few reads to fill the page.
    for _ in 0..4 {
        let read_limit = if only_committed { RECORDS_MAX } else { limit };
        let read = app
            .gateway
            .data()
            .records((&topic, partition), next..end, read_limit);
        let (mut more, after) = read.await?;
        more.retain(|it| !only_committed || it.status == "committed");
        records.extend(more);
        next = records.get(limit).map_or(after, |it| it.offset);
        if !only_committed || records.len() >= limit {
            break;
        }
    }
    records.truncate(limit);
    // Keys, values and headers are omitted if this broker, or one that forwarded the request, is
    // set to hide them.
    let contents_hidden = forwarder_hides.is_some() || app.hides_contents();
    for record in &mut records {
        record.contents.take_if(|_| contents_hidden);
    }
    Ok(Json(RecordList {
        source: Source::owner(&*app.gateway),
        log_start_offset: view.log_start,
        last_stable_offset: view.last_stable,
        high_watermark: view.high_watermark,
        contents_hidden,
        records,
        next_offset: (next < end).then_some(next),
    }))
}
