//! The console's tables of records, and the record browser on its partition page.

use std::collections::BTreeMap;

use maud::{Markup, html};

use super::payload::{payload, preview};
use crate::console::components::{
    badge, field, partition_link, select_field, table, time, truncated_list, txn_link,
};
use crate::console::page_request::{PageError, PageRequest, url};
use crate::console::text::{capitalize, number, pluralize};
use crate::model::{LsoView, RecordList, RecordSearch};
use crate::params::encode_segment;
use crate::views::{Contents, Record};

pub(super) const LEVELS: [(&str, &str); 2] = [
    ("", "read_uncommitted"),
    ("read_committed", "read_committed"),
];
pub(super) const KEY_FORMATS: [(&str, &str); 3] =
    [("", "Automatic"), ("integer", "Integer"), ("uuid", "UUID")];
const HEADINGS: [&str; 7] = [
    "Partition",
    "#Offset",
    "Status",
    "Timestamp (UTC)",
    "Producer",
    "Key",
    "Value",
];
const PAGE_SIZE: u8 = 20;
/// Maximum reads when searching for the records before an offset.
const READS_MAX: usize = 24;

/// The records that a page shows, and the offset that they were read from.
pub(super) struct RecordPage {
    pub(super) offset: i64,
    records: Result<RecordList, PageError>,
}

impl RecordPage {
    async fn read_from(request: &PageRequest, partition: &str, offset: &str) -> Self {
        let limit = PAGE_SIZE.to_string();
        let query = request
            .query()
            .filter(|it| ["isolation", "key_format"].contains(&it.0));
        let query = query.chain([("offset", offset), ("limit", &limit)]);
        Self {
            offset: offset.parse().unwrap_or(0),
            records: request
                .get(&url(&format!("{partition}/records"), query))
                .await,
        }
    }

    /// Reads from the `offset` parameter. Without it, reads the records that precede the `before`
    /// parameter or the end of the log.
    ///
    /// Compaction leaves gaps and a log is read forward, so the start is found by bisection.
    pub(super) async fn read(request: &PageRequest, partition: &str, view: &LsoView) -> Self {
        if let Some(offset) = request.param("offset") {
            return Self::read_from(request, partition, offset).await;
        }
        let end = match request.param("isolation") {
            Some("read_committed") => view.last_stable_offset,
            _ => view.high_watermark,
        };
        let before = request.param("before").and_then(|it| it.parse().ok());
        let end = before.unwrap_or(end).min(end).max(view.log_start_offset);
        let before_end = |span: i64| end.saturating_sub(span).max(view.log_start_offset);
        let mut best = Self::read_from(
            request,
            partition,
            &before_end(PAGE_SIZE.into()).to_string(),
        )
        .await;
        // A page from this offset ends before `end`.
        let mut too_early = None;
        for _ in 1..READS_MAX {
            let Ok(list) = &best.records else { break };
            let record_count = list.records.iter().filter(|it| it.offset < end).count();
            // Widen the range eightfold until it overshoots, then bisect. Half a page is enough.
            let start = match too_early {
                None => before_end((end - best.offset).saturating_mul(8)),
                Some(early) => early + (best.offset - early + 1) / 2,
            };
            if record_count >= usize::from(PAGE_SIZE / 2) || start == best.offset {
                break;
            }
            let candidate = Self::read_from(request, partition, &start.to_string()).await;
            let reaches_end = |it: &RecordList| it.next_offset.is_none_or(|next| next >= end);
            if candidate.records.as_ref().is_ok_and(reaches_end) {
                best = candidate;
            } else {
                too_early = Some(start);
            }
        }
        best
    }

    pub(super) fn browser(&self, request: &PageRequest) -> Markup {
        let link =
            |text: &str, page: String| html! { a.button href={ (page) "#records" } { (text) } };
        let from = |offset: &str| request.replace_param("before", "offset", offset);
        let older = request.replace_param("offset", "before", &self.offset.to_string());
        html! {
            section.card #records {
                h2 { "Records" }
                form.filters action="#records" {
                    (field(request, "From offset", "offset"))
                    (select_field(request, "Isolation", "isolation", &LEVELS))
                    (select_field(request, "Key format", "key_format", &KEY_FORMATS))
                    button { "Show" }
                }
                @match &self.records {
                    Err(error) => { p.notice.bad { (capitalize(&error.detail)) "." } }
                    Ok(list) => {
                        @let rows = list.records.iter().map(record);
                        .records { (table("Records", &HEADINGS[1..], rows, "No records.")) }
                        .pager {
                            span.muted {
                                @if list.contents_hidden { (request.hidden_note()) }
                            }
                            @let partition = request.path_param("partition").parse().unwrap_or(0);
                            (download(request, &[], list.records.iter().map(|it| (partition, it))))
                            @if self.offset > list.log_start_offset {
                                (link("Oldest", from(&list.log_start_offset.to_string())))
                                (link("Older", older))
                            }
                            @if let Some(next) = list.next_offset {
                                (link("Newer", from(&next.to_string())))
                            }
                            @if request.param("offset").or(request.param("before")).is_some() {
                                (link("Newest", from("")))
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The records of several partitions, after the partitions that could not be read.
pub(super) fn found_records(request: &PageRequest, found: &RecordSearch, empty: &str) -> Markup {
    let rows = found.records.iter().map(|it| {
        html! { td.short { (partition_link(&it.topic, it.partition)) } (record(&it.record)) }
    });
    html! {
        @if !found.missing.is_empty() {
            .notice.warn {
                (truncated_list(&found.missing, 3, |it| html! {
                    (it.topic) "-" (it.partition) " was not read: " (it.reason) "."
                }))
            }
        }
        @if let Some(count) = found.undecoded {
            p.notice.warn {
                "Matches may be missing: " (pluralize(count, "record")) " could not be decoded. "
                "Clear the filter to see why."
            }
        }
        @if found.contents_hidden { p.notice.info { (request.hidden_note()) } }
        .records { (table("Records", &HEADINGS, rows, empty)) }
    }
}

/// A link to the whole form of these records, which have passed the page's `filters`.
pub(super) fn download<'a>(
    request: &PageRequest,
    filters: &[&str],
    records: impl Iterator<Item = (i32, &'a Record)>,
) -> Markup {
    let mut ranges = BTreeMap::new();
    let mut has_contents = false;
    let mut count = 0;
    for (partition, it) in records {
        count += 1;
        has_contents |= it.contents.is_some();
        let (first, last) = ranges.entry(partition).or_insert((it.offset, it.offset));
        *first = it.offset.min(*first);
        *last = it.offset.max(*last);
    }
    let ranges = ranges
        .iter()
        .map(|(n, (first, last))| format!("{n}-{first}-{last}"));
    let ranges = ranges.collect::<Vec<_>>().join(".");
    let is_kept = |name| filters.contains(&name) || ["isolation", "key_format"].contains(&name);
    let count = count.to_string();
    let query = request.query().filter(|it| is_kept(it.0));
    let query = query.chain([("ranges", &*ranges), ("expect", &count)]);
    let topic = encode_segment(request.path_param("topic"));
    let path = format!("/api/v1/topics/{topic}/records/download");
    html! {
        @if has_contents {
            a.button href=(url(&path, query)) { "Download this page" }
        }
    }
}

fn expanded(contents: &Contents) -> Markup {
    html! {
        dl {
            dt { "Key" }
            dd { (payload(contents.key.as_ref())) }
            dt { "Value" }
            dd { (payload(contents.value.as_ref())) }
            @if contents.header_count > 0 { dt { "Headers" } }
            @for header in &contents.headers {
                dd { (payload(Some(&header.name))) ": " (payload(header.value.as_ref())) }
            }
            @let hidden = contents.header_count - contents.headers.len();
            @if hidden > 0 { dd.muted { "and " (pluralize(hidden, "more header")) } }
        }
    }
}

fn record(record: &Record) -> Markup {
    const HELD_BACK: &str = "Committed, but an earlier open transaction keeps it from \
                             read_committed consumers";
    let marker = record.marker.as_ref().map(|it| format!("{it} marker"));
    html! {
        td.num { (number(record.offset)) }
        @if record.held_back { td title=(HELD_BACK) { (badge("held back")) } }
        @else { td { (badge(marker.as_ref().unwrap_or(&record.status))) } }
        td { (time(record.timestamp_ms)) }
        @if let Some(id) = &record.transactional_id { td.short { (txn_link(id)) } } @else {
            td.mono { (record.producer_id.map_or_else(|| "–".to_owned(), |id| id.to_string())) }
        }
        @if let Some(contents) = &record.contents {
            td.short { (preview(contents.key.as_ref())) }
            td.value {
                details.record {
                    summary { (preview(contents.value.as_ref())) }
                    (expanded(contents))
                }
            }
        } @else {
            td.muted.value colspan="2" { @if record.status != "marker" { "hidden" } }
        }
    }
}
