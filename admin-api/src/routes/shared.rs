//! Routes that show operators the coordination files in the shared data directory: transaction
//! markers queued for other brokers, fenced producer epochs, and reserved producer IDs. Numbers in
//! sort keys are zero-padded, because the keys compare as text.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use coordinator::service::cluster::BrokerFile;
use coordinator::volume::format::FencesFile;

use crate::app::App;
use crate::model::{FenceFile, Fences, IdBlock, MarkerEntry, MarkerQueue, ProducerIds, Source};
use crate::params::{Page, Params, SortKey, page_response};
use crate::problem::{ApiResult, Problem};

/// List the markers and offset decisions that coordinators have queued for other brokers.
#[utoipa::path(
    get,
    path = "/api/v1/marker-queue",
    tag = "files",
    params(
        ("broker" = Option<u32>, Query, description = "Only entries queued for this broker."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = MarkerQueue),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn marker_queue(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["broker", "page_size", "page_token"])?;
    let broker_filter: Option<i32> = params.number("broker")?;
    let mut page = Page::new(params.page("entry")?);
    let (queue_entries, not_shown) = app
        .gateway
        .marker_queue()
        .await
        .map_err(Problem::retry_later)?;
    app.run_blocking(move |app| {
        let source = Source::file(&*app.gateway);
        let mut confirmed = 0;
        let queue_entries = queue_entries.into_iter();
        for entry in
            queue_entries.filter(|entry| broker_filter.is_none_or(|wanted| wanted == entry.to.0))
        {
            // `done` is set once the markers are confirmed. It holds the transaction's number
            // within its transactional ID.
            confirmed += usize::from(entry.done.is_some());
            let (pid, epoch, confirmed_seq) = (entry.pid.0, entry.epoch.0, entry.done);
            let sort_key = format!(
                "{pid:020} {epoch:06} {:021}",
                confirmed_seq.map_or(0, |seq| seq + 1)
            );
            page.offer(SortKey(entry.to.0.into(), sort_key), || {
                MarkerEntry::of(entry, source.as_of_ms)
            });
        }
        let waiting = page.matched - confirmed;
        let (entries, next_page_token) = page.finish("entry");
        let queue = MarkerQueue {
            source,
            waiting,
            confirmed,
            not_shown,
            entries,
            next_page_token,
        };
        Ok(page_response(&uri, queue.next_page_token.as_ref(), &queue))
    })
    .await?
}

/// List producer fences (the lowest accepted epoch of a producer), by publishing broker.
#[utoipa::path(
    get,
    path = "/api/v1/fences",
    tag = "files",
    params(
        ("broker" = Option<u32>, Query, description = "Only fences published by this broker."),
        ("producer_id" = Option<u64>, Query, description = "Only this producer."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = Fences),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn fences(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["broker", "producer_id", "page_size", "page_token"])?;
    let broker_filter: Option<i32> = params.number("broker")?;
    let producer: Option<i64> = params.number("producer_id")?;
    let mut page = Page::new(params.page("fence")?);
    let mut files = app.gateway.fences().await.map_err(Problem::retry_later)?;
    app.run_blocking(move |app| {
        files.retain(|file| broker_filter.is_none_or(|wanted| wanted == file.broker.0));
        for file in &files {
            let fences = file.content.iter().flat_map(|file| &file.fences);
            let fences = fences.filter(|(pid, _)| producer.is_none_or(|wanted| wanted == **pid));
            for (pid, _) in fences {
                page.offer(SortKey(file.broker.0.into(), format!("{pid:020}")), || *pid);
            }
        }
        let (page_pids, next_page_token) = page.finish_keyed("fence");
        let to_response = |file: &BrokerFile<FencesFile>| {
            let broker = i64::from(file.broker.0);
            let page_pids = page_pids.iter().filter(|(key, _)| key.0 == broker);
            FenceFile::of(file, page_pids.map(|(_, pid)| *pid))
        };
        let fences = Fences {
            source: Source::file(&*app.gateway),
            brokers: files.iter().map(to_response).collect(),
            next_page_token,
        };
        Ok(page_response(
            &uri,
            fences.next_page_token.as_ref(),
            &fences,
        ))
    })
    .await?
}

/// List the producer ids that each broker has reserved.
#[utoipa::path(
    get,
    path = "/api/v1/producer-ids",
    tag = "files",
    responses(
        (status = 200, body = ProducerIds),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn producer_ids(State(app): State<App>, uri: Uri) -> ApiResult<ProducerIds> {
    Params::read(&uri, &[])?;
    let files = app
        .gateway
        .id_blocks()
        .await
        .map_err(Problem::retry_later)?;
    Ok(Json(ProducerIds {
        source: Source::file(&*app.gateway),
        brokers: files.into_iter().map(IdBlock::from).collect(),
    }))
}
