//! Routes for topics. Every broker knows all topics, but each partition's offsets
//! ([`LedPartition`]) must be fetched from its leader.

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;

use crate::app::App;
use crate::model::{Source, TopicDetail, TopicList, TopicSummary};
use crate::params::{Page, Params, PathParams, SortKey, page_response};
use crate::problem::Problem;
use crate::queries::offsets::TopicOffsets;
use crate::views::{LedPartition, Topic};

fn summary(topic: Topic, offsets: &TopicOffsets) -> TopicSummary {
    let partitions = offsets.0.get(&topic.name).map_or(&[][..], Vec::as_slice);
    let sum = |value: fn(&LedPartition) -> i64| partitions.iter().map(value).sum();
    let available = i32::try_from(partitions.len()).unwrap_or(i32::MAX);
    TopicSummary {
        offsets: sum(|it| it.high_watermark - it.log_start_offset),
        held_back: sum(|it| it.high_watermark - it.last_stable_offset),
        unavailable_count: (topic.partition_count - available).max(0),
        topic,
    }
}

/// List topics.
#[utoipa::path(
    get,
    path = "/api/v1/topics",
    tag = "topics",
    params(
        ("name_contains" = Option<String>, Query, description = "Substring of the name."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = TopicList)
    )
)]
pub(crate) async fn list(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["name_contains", "page_size", "page_token"])?;
    let substring = params
        .single("name_contains")?
        .unwrap_or_default()
        .to_owned();
    let mut page = Page::new(params.page("name")?);
    let select = move |app: &App| {
        for name in app.gateway.data().topic_names() {
            if name.contains(&substring) {
                // The page keeps only the entries that belong on it, sorted by number and then by
                // name.
                page.offer(SortKey(0, name.clone()), || name);
            }
        }
        (page.matched, page.finish("name"))
    };
    let (matched, (names, next_page_token)) = app.run_blocking(select).await?;
    let offsets = TopicOffsets::fetch(&app, names.iter().cloned().collect()).await?;
    let topics = names
        .iter()
        .filter_map(|it| app.gateway.data().topic(it).ok());
    let list = TopicList {
        source: Source::owner(&*app.gateway),
        matched,
        topics: topics.map(|topic| summary(topic, &offsets)).collect(),
        next_page_token,
    };
    Ok(page_response(&uri, list.next_page_token.as_ref(), &list))
}

/// Get a topic with its configs and the offsets of its partitions.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}",
    tag = "topics",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = TopicDetail),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn one(
    State(app): State<App>,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["page_size", "page_token"])?;
    let mut page = Page::new(params.page("partition")?);
    let topic = app.gateway.data().topic(&name)?;
    let offsets = TopicOffsets::fetch(&app, [name].into()).await?;
    for entry in offsets.0.values().flatten() {
        page.offer(SortKey(entry.partition.into(), String::new()), || {
            entry.clone()
        });
    }
    let (partitions, next_page_token) = page.finish("partition");
    let detail = TopicDetail {
        source: Source::owner(&*app.gateway),
        summary: summary(topic, &offsets),
        partitions,
        next_page_token,
    };
    Ok(page_response(
        &uri,
        detail.next_page_token.as_ref(),
        &detail,
    ))
}
