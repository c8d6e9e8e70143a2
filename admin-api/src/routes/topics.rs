//! Routes for topics. Every broker knows all topics, but each partition's offsets
//! ([`LedPartition`]) must be fetched from its leader.

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;

use crate::app::App;
use crate::model::{Source, TopicDetail, TopicList, TopicSummary};
use crate::params::{Key, Page, Params, Segments, page_response};
use crate::problem::Problem;
use crate::queries::offsets::TopicOffsets;
use crate::views::{LedPartition, Topic};

fn summary(topic: Topic, offsets: &TopicOffsets) -> TopicSummary {
    let led = offsets.0.get(&topic.name).map_or(&[][..], Vec::as_slice);
    let sum = |of: fn(&LedPartition) -> i64| led.iter().map(of).sum();
    let available = i32::try_from(led.len()).unwrap_or(i32::MAX);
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
    let part = params.one("name_contains")?.unwrap_or_default().to_owned();
    let mut page = Page::new(params.page("name")?);
    let select = move |app: &App| {
        for name in app.txns.data().topic_names() {
            if name.contains(&part) {
                page.offer(Key(0, name.clone()), || name);
            }
        }
        (page.matched, page.take("name"))
    };
    let (matched, (names, next_page_token)) = app.run_blocking(select).await?;
    let offsets = TopicOffsets::fetch(&app, names.iter().cloned().collect()).await?;
    let topics = names.iter().filter_map(|it| app.txns.data().topic(it).ok());
    let list = TopicList {
        source: Source::owner(&*app.txns),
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
    Segments(name): Segments<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["page_size", "page_token"])?;
    let mut page = Page::new(params.page("partition")?);
    let topic = app.txns.data().topic(&name)?;
    let offsets = TopicOffsets::fetch(&app, [name].into()).await?;
    for led in offsets.0.values().flatten() {
        page.offer(Key(led.partition.into(), String::new()), || led.clone());
    }
    let (partitions, next_page_token) = page.take("partition");
    let detail = TopicDetail {
        source: Source::owner(&*app.txns),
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
