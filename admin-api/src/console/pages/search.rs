//! The console's page for the records of a topic, across its partitions. It follows the end of the
//! topic, or searches forward from its start or from a time.

use axum::response::Response;
use maud::{Markup, html};

use super::records::{KEY_FORMATS, LEVELS, download, found_records};
use crate::console::components::{detail_heading, field, records_path, select_field, topic_link};
use crate::console::layout::{Page, TOPICS, render};
use crate::console::page_request::{PageError, PageRequest, parse_time, url};
use crate::console::text::{capitalize, size};
use crate::model::RecordSearch;
use crate::params::encode_segment;

const FILTERS: [&str; 4] = ["key", "value", "header", "producer_id"];
const PAGE_SIZES: [(&str, &str); 3] = [("", "50"), ("5", "5"), ("500", "500")];
const OPTIONS: [&str; 6] = [
    "partition",
    "key_format",
    "isolation",
    "cursor",
    "max_bytes",
    "limit",
];

fn has_filter(request: &PageRequest) -> bool {
    request.query().any(|it| FILTERS.contains(&it.0))
}

/// Whether the page follows the end. By default it does so unless it searches.
fn follows(request: &PageRequest) -> bool {
    let start = request.param("start");
    request.param("from").or(request.param("cursor")).is_none()
        && start.map_or(!has_filter(request), |it| it == "newest")
}

async fn search(request: &PageRequest, topic: &str) -> Result<RecordSearch, PageError> {
    let from_ms = request.param("from").map(parse_time).transpose()?;
    let from_ms = from_ms.map(|it| it.to_string());
    let query = request
        .query()
        .filter(|it| FILTERS.contains(&it.0) || OPTIONS.contains(&it.0));
    let query = query.chain(from_ms.as_deref().map(|it| ("from_ms", it)));
    let query = query.chain(follows(request).then_some(("newest", "true")));
    let path = url(&format!("topics/{}/records", encode_segment(topic)), query);
    request.get(&path).await
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let topic = request.path_param("topic");
        let results = match search(&request, topic).await {
            Ok(found) => results(&request, found),
            // The form stays, so that the input can be corrected.
            Err(error) if matches!(error.status, 400 | 403) => {
                html! { p.notice.bad role="alert" { (capitalize(&error.detail)) "." } }
            }
            Err(error) => return Err(error),
        };
        let parent = html! { a href=(TOPICS.1) { (TOPICS.0) } " / " (topic_link(topic)) };
        let starts = [
            ("", "Automatic"),
            ("oldest", "Oldest"),
            ("newest", "Follow the end"),
        ];
        let body = html! {
            (detail_heading(&parent, "Records", &html! {}))
            form.filters role="search" action=(records_path(topic)) {
                (field(&request, "Key contains", "key"))
                (field(&request, "Value contains", "value"))
                (field(&request, "Header (name=text)", "header"))
                @if request.param("producer_id").is_some() {
                    (field(&request, "Producer id", "producer_id"))
                }
                (field(&request, "Partition", "partition"))
                (field(&request, "From time (UTC)", "from"))
                (select_field(&request, "Start", "start", &starts))
                (select_field(&request, "Isolation", "isolation", &LEVELS))
                (select_field(&request, "Key format", "key_format", &KEY_FORMATS))
                (select_field(&request, "Records", "limit", &PAGE_SIZES))
                button.primary { "Search" }
            }
            (results)
        };
        let page = if follows(&request) {
            Page::live
        } else {
            Page::fixed
        };
        Ok(page(&format!("Records of {topic}"), body))
    };
    render(&request, TOPICS, page).await
}

fn results(request: &PageRequest, mut found: RecordSearch) -> Markup {
    let follows = follows(request);
    if follows {
        found.records.reverse();
    }
    let empty = if found.complete && !follows {
        "No records match."
    } else {
        "No records so far."
    };
    let next = request.with_param("cursor", found.cursor.as_deref().unwrap_or_default());
    html! {
        .card {
            @if follows && !found.complete {
                p.notice.warn {
                    "Not every partition was read, so newer records may be missing. Choose one."
                }
            }
            (found_records(request, &found, empty))
            .pager {
                span.muted {
                    @if follows { "Following the end, newest first. " }
                    @if follows && has_filter(request) {
                        "At most the last 1,000 offsets of each partition are searched. "
                    }
                    "Read " (size(found.scanned_bytes as u64))
                    @if found.complete { ", up to the end." } @else {
                        ", and stopped before the end. A search stops at a full page or after "
                        (size(found.max_bytes as u64)) "."
                    }
                }
                @let records = found.records.iter().map(|it| (it.partition, &it.record));
                (download(request, &FILTERS, records))
                @match (follows, found.complete) {
                    (true, _) => {}
                    (_, true) => { a.button href=(next) { "Check for newer records" } }
                    _ => { a.button.primary rel="next" href=(next) { "Continue" } }
                }
            }
        }
    }
}
