//! Routes that inspect one partition on its leader: its last stable offset (LSO), producers and
//! aborted transactions.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;

use coordinator::machine::producer::ProducerEntry;

use crate::app::App;
use crate::model::{AbortedList, AbortedRange, LsoView, Producer, Producers, Source};
use crate::params::{Page, Params, PathParams, SortKey, page_response};
use crate::problem::{ApiResult, Problem};
use crate::queries::explain::{CoordinatorState, explain};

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
    let polled = match app.gateway.external() {
        Some(cluster) => Some(cluster.producers((&topic, partition)).await?),
        None => None,
    };
    let select = move |app: &App| {
        let mut offer = |pid, entry: &ProducerEntry| {
            let is_wanted = pid_filter.is_none_or(|wanted| wanted == pid);
            if is_wanted && (!only_open || entry.current_txn_first_offset.is_some()) {
                page.offer(SortKey(pid, String::new()), || entry.clone());
            }
        };
        let view = app
            .gateway
            .partition(&topic, partition, &mut |local| match &polled {
                Some(all) => all.iter().for_each(|(pid, entry)| offer(*pid, entry)),
                None => local
                    .producers()
                    .for_each(|(pid, entry)| offer(pid.0, entry)),
            })?;
        let matched = page.matched;
        let (entries, next_page_token) = page.finish_keyed("id");
        let producers = entries.iter();
        let producers =
            producers.map(|(key, entry)| Producer::of(key.0, entry, view.expiration_ms));
        Ok::<_, Problem>(Producers {
            source: Source::owner(&*app.gateway),
            topic,
            partition,
            matched,
            producers: producers.collect(),
            next_page_token,
        })
    };
    let mut list = app.run_blocking(select).await??;
    let pids = list.producers.iter().map(|it| it.producer_id).collect();
    let owners = CoordinatorState::of_producers(&app, pids).await?;
    for it in &mut list.producers {
        it.transactional_id = owners.transactional_id(it.producer_id);
        if list.source.is_polled() {
            (it.window, it.last_append_ms, it.expires_ms) = (None, None, None);
        }
    }
    Ok(page_response(&uri, list.next_page_token.as_ref(), &list))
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
