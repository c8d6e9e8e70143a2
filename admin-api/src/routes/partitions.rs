//! A partition: why its end is not seen, and who wrote to it.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;

use super::Answer;
use crate::explain::{Looked, explain};
use crate::model::{LsoView, Producer, Producers, Source};
use crate::query::{Key, Page, Params, Segments, listed};
use crate::{App, Problem};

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
    Segments((topic, partition)): Segments<(String, i32)>,
    uri: Uri,
) -> Answer<LsoView> {
    Params::read(&uri, &[])?;
    let look = move |app: &App| Looked::at(&*app.txns, &topic, partition);
    let explained = explain(&app, vec![app.beside(look).await??]).await?.pop();
    explained.map(Json).ok_or_else(Problem::not_found)
}

/// List a partition's producers and their deduplication windows.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/producers",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("producer_id" = Option<i64>, Query, description = "Only this producer."),
        ("open" = Option<bool>, Query, description = "Only producers with an open transaction."),
        ("page_size" = Option<usize>, Query, description = "Page size, 1 to 1000. Default 100."),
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
    Segments((topic, partition)): Segments<(String, i32)>,
    uri: Uri,
) -> Result<Response, Problem> {
    let known = ["producer_id", "open", "page_size", "page_token"];
    let params = Params::read(&uri, &known)?;
    let wanted: Option<i64> = params.number("producer_id")?;
    let open = params.flag("open")?;
    let mut page = Page::new(params.page("id")?);
    app.beside(move |app| {
        let view = app.txns.partition(&topic, partition, &mut |producers| {
            for (pid, entry) in producers.producers() {
                let is_wanted = wanted.is_none_or(|wanted| wanted == pid.0);
                if is_wanted && (!open || entry.current_txn_first_offset.is_some()) {
                    page.offer(Key(pid.0, String::new()), || entry.clone());
                }
            }
        })?;
        let matched = page.matched;
        let (found, next_page_token) = page.take_keyed("id");
        let producers = found.iter();
        let producers =
            producers.map(|(key, entry)| Producer::of(key.0, entry, view.expiration_ms));
        let producers = Producers {
            source: Source::owner(&*app.txns),
            topic,
            partition,
            matched,
            producers: producers.collect(),
            next_page_token,
        };
        Ok(listed(&uri, producers.next_page_token.as_ref(), &producers))
    })
    .await?
}
