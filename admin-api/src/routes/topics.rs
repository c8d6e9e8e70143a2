//! Routes for topics. Every broker knows all topics, but each partition's offsets
//! ([`LedPartition`]) must be fetched from its leader.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use futures_util::future::join_all;

use crate::app::App;
use crate::model::{PartitionSizes, Source, TopicDetail, TopicList, TopicSummary};
use crate::params::{Page, Params, PathParams, SortKey, encode_segment, page_response};
use crate::problem::{ApiResult, Problem};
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

/// Reads the configs of the topics of an external cluster, which its polls leave out.
async fn describe(app: &App, topics: &mut [Topic]) -> Source {
    let mut source = Source::owner(&*app.gateway);
    if let Some(cluster) = app.gateway.external() {
        source.unavailable.extend(cluster.describe(topics).await);
    }
    source
}

/// The bytes in a topic, if every partition's leader reports them.
async fn size(app: &App, topic: &Topic) -> Result<Option<u64>, Problem> {
    let mut bytes = app.gateway.data().sizes(&topic.name).await?;
    let path = format!("topics/{}/sizes", encode_segment(&topic.name));
    let get = |broker| app.get_from_peer::<PartitionSizes>(broker, &path);
    let responses = join_all(app.live_peers().into_iter().map(get)).await;
    bytes.extend(responses.into_iter().flatten().flat_map(|it| it.bytes));
    Ok((0..topic.partition_count).map(|n| bytes.get(&n)).sum())
}

/// Get the size of each partition of a topic that the responding broker leads.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/sizes",
    tag = "topics",
    params(("topic" = String, Path, description = "Topic name.")),
    responses(
        (status = 200, body = PartitionSizes),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn sizes(
    State(app): State<App>,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> ApiResult<PartitionSizes> {
    Params::read(&uri, &[])?;
    let bytes = app.gateway.data().sizes(&name).await?;
    Ok(Json(PartitionSizes { bytes }))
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
    let mut topics: Vec<_> = topics.collect();
    let list = TopicList {
        source: describe(&app, &mut topics).await,
        matched,
        topics: topics
            .into_iter()
            .map(|topic| summary(topic, &offsets))
            .collect(),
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
    let mut topic = app.gateway.data().topic(&name)?;
    let mut source = describe(&app, std::slice::from_mut(&mut topic)).await;
    let (offsets, size) =
        tokio::join!(TopicOffsets::fetch(&app, [name].into()), size(&app, &topic));
    let offsets = offsets?;
    let size_bytes = size.unwrap_or_else(|problem| {
        source.unavailable.push(problem.detail().to_owned());
        None
    });
    for entry in offsets.0.values().flatten() {
        page.offer(SortKey(entry.partition.into(), String::new()), || {
            entry.clone()
        });
    }
    let (partitions, next_page_token) = page.finish("partition");
    let detail = TopicDetail {
        source,
        size_bytes,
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
