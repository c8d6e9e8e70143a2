//! The console's page for one transactional ID: the timeline of a transaction, the offsets that it
//! has staged with TxnOffsetCommit, and the ID's history. `?txn_seq=N` selects the ID's Nth
//! transaction instead of its latest.

use std::collections::BTreeSet;

use axum::response::Response;
use coordinator::volume::format::rfc3339;
use maud::{Markup, html};

use super::records::found_records;
use super::{abort, transactions};
use crate::console::charts::timeline;
use crate::console::components::{
    badge, card, client, detail_heading, group_link, labeled_values, pager, partition_link,
    producer, records_path, table, table_card, time,
};
use crate::console::layout::{Page, TRANSACTIONS, render};
use crate::console::page_request::{PageError, PageRequest, optional, url};
use crate::console::text::{number, or_dash};
use crate::model::{History, RecordSearch, Timeline, TransactionDetail};
use crate::params::encode_segment;
use crate::views::OFFSETS_TOPIC;

const PARTITIONS_SHOWN: usize = 100;
/// A producer stamps its first record a little before the transaction starts.
const TIMESTAMP_LEAD_MS: i64 = 1_000;
const JSON_LINES_SHOWN: usize = 500;

pub(crate) async fn page(request: PageRequest) -> Response {
    render(&request, TRANSACTIONS, transaction(&request)).await
}

async fn transaction(request: &PageRequest) -> Result<Page, PageError> {
    let id = request.path_param("id");
    let path = format!("transactions/{}", encode_segment(id));
    let (page_token, timeline_path) = (
        request.query().filter(|it| it.0 == "page_token"),
        request.url_with_params(&format!("{path}/timeline"), &["txn_seq"]),
    );
    let history = url(
        &format!("{path}/history"),
        page_token.chain([("limit", "20")]),
    );
    let (detail, txn_timeline, history) = tokio::try_join!(
        async { optional(request.get::<TransactionDetail>(&path).await) },
        async { optional(request.get::<Timeline>(&timeline_path).await) },
        request.get::<History>(&history),
    )?;
    let seq = request.query().filter(|it| it.0 == "txn_seq");
    let records_url = url(&format!("{path}/records"), seq.chain([("limit", "10")]));
    let found = request.get::<RecordSearch>(&records_url).await;
    let parent = html! { a href=(TRANSACTIONS.1) { (TRANSACTIONS.0) } };
    let body = html! {
        @if let Some(detail) = &detail {
            @let txn = &detail.transaction;
            @let seq = txn.txn_seq.to_string();
            @let is_latest = request.param("txn_seq").is_none_or(|requested| requested == seq);
            (detail_heading(&parent, id, &html! {
                @if is_latest { (transactions::state(txn, detail.source.as_of_ms)) }
                @if is_latest && txn.state == "Ongoing" && request.allows_actions() {
                    (abort::button(id, (txn.producer_id, txn.producer_epoch), txn.txn_seq))
                }
            }))
            @if is_latest { (summary(detail)) } @else {
                p.notice.info {
                    @if txn_timeline.is_some() { "This is an earlier transaction of this id. " }
                    @else { "The history does not have that transaction. " }
                    a href=(request.with_param("txn_seq", "")) { "Show the latest" }
                }
            }
            div { @if let Some(txn_timeline) = &txn_timeline { (timeline_card(txn_timeline)) } }
            div { @if is_latest { (open_partitions(detail)) (staged_offsets(detail)) } }
            div {
                @if let Some(it) = &txn_timeline { (records(request, &found, it, txn.producer_id)) }
            }
        } @else {
            (detail_heading(&parent, id, &badge("expired")))
            p.notice.info { "This transactional id has expired. Only its history remains." }
        }
        (transitions(request, &history))
        @if let Some(detail) = &detail { (stored_json(detail)) }
    };
    Ok(Page::live(id, body))
}

fn summary(detail: &TransactionDetail) -> Markup {
    let txn = &detail.transaction;
    let coordinator = html! { "Broker " (txn.coordinator) span.muted { ", slot " (txn.slot) } };
    html! {
        section.card {
            p.padded { (txn.next.text) }
            (labeled_values("facts", &[
                ("Age and timeout", &transactions::age(txn)),
                ("Producer", &producer(txn.producer_id, txn.producer_epoch)),
                ("Client", &client(txn.client.as_ref())),
                ("Coordinator", &coordinator),
                ("Updated", &transactions::updated(txn, detail.source.as_of_ms)),
            ]))
        }
    }
}

fn timeline_card(txn_timeline: &Timeline) -> Markup {
    let body = html! {
        p.padded {
            "It began at " (time(txn_timeline.start_ms)) " UTC. "
            @if let Some(reason) = &txn_timeline.reason { strong { (reason) } }
        }
        (timeline(txn_timeline))
    };
    if txn_timeline.source.is_polled() {
        return card("Timeline", &body);
    }
    card(
        &format!("Timeline of transaction {}", txn_timeline.txn_seq),
        &body,
    )
}

/// The transaction's first records. If there may be more, it links to a search of each topic.
fn records(
    request: &PageRequest,
    found: &Result<RecordSearch, PageError>,
    timeline: &Timeline,
    pid: i64,
) -> Markup {
    let lanes = timeline.lanes.iter().filter(|it| it.partition.is_some());
    let topics: BTreeSet<_> = lanes
        .map(|it| &it.name)
        .filter(|it| *it != OFFSETS_TOPIC)
        .collect();
    let (pid, from) = (
        pid.to_string(),
        rfc3339(timeline.start_ms - TIMESTAMP_LEAD_MS),
    );
    let search = |topic| {
        url(
            &records_path(topic),
            [("producer_id", &*pid), ("from", &from)],
        )
    };
    let body = html! {
        @match found {
            Err(error) => { p.notice.warn { "Unavailable: " (error.detail) "." } }
            Ok(found) if found.complete => { (found_records(request, found, "It has no records.")) }
            Ok(found) => {
                (found_records(request, found, "No records could be listed."))
                .pager {
                    span.muted { "There may be more. Search this producer's transactions:" }
                    @for topic in topics { a.id href=(search(topic)) { (topic) } }
                }
            }
        }
    };
    card("Records", &body)
}

fn open_partitions(detail: &TransactionDetail) -> Markup {
    let (states, missing) = (&detail.partition_states, &detail.partitions_missing);
    let known = states.iter().map(|state| {
        html! {
            td { (partition_link(&state.topic, state.partition)) }
            td {
                @if state.holds_last_stable_offset { (badge("blocking")) }
                @else if state.open { (badge("open")) }
                @else { span.muted { "no open records" } }
            }
            td.num { (or_dash(state.first_offset)) }
            td.num { (number(state.last_stable_offset)) }
            td.num { (number(state.high_watermark)) }
        }
    });
    let unknown = missing.iter().map(|it| {
        html! { td { (partition_link(&it.topic, it.partition)) } td colspan="4" { (it.reason) } }
    });
    // A leading `#` marks a numeric column, and is not shown.
    let headings = [
        "Partition",
        "Status",
        "#First offset",
        "#Last stable offset",
        "#High watermark",
    ];
    let count: usize = detail
        .transaction
        .partitions
        .iter()
        .map(|it| it.partitions.len())
        .sum();
    let title = match count {
        0 => return html! {},
        1..=PARTITIONS_SHOWN => "Partitions".to_owned(),
        _ => format!(
            "Partitions: the first {PARTITIONS_SHOWN} of {}",
            number(count)
        ),
    };
    table_card(
        &title,
        &headings,
        unknown.chain(known).take(PARTITIONS_SHOWN),
        "",
    )
}

fn staged_offsets(detail: &TransactionDetail) -> Markup {
    let rows = detail.staged.iter().flat_map(|group| {
        group.pending.iter().map(|it| {
            html! {
                td { (group_link(&group.group)) }
                td { (partition_link(&it.topic, it.partition)) }
                td.num { (number(it.offset)) }
            }
        })
    });
    let (rows, headings) = (
        rows.take(PARTITIONS_SHOWN),
        ["Group", "Partition", "#Offset"],
    );
    html! {
        @if !detail.staged.is_empty() {
            (table_card("Staged offsets", &headings, rows, "No offsets are staged."))
        }
    }
}

fn transitions(request: &PageRequest, history: &History) -> Markup {
    let rows = history.transitions.iter().rev().map(|step| {
        html! {
            td { (time(step.at_ms)) }
            td.num {
                @if matches!(&*step.to, "Empty" | "Dead") { span.muted { "–" } }
                @else {
                    a href=(request.with_param("txn_seq", &step.txn_seq.to_string())) {
                        @if history.source.is_polled() { "Show" } @else { (step.txn_seq) }
                    }
                }
            }
            td { (badge(if step.cause == "expired" { "expired" } else { &step.to })) }
            td.wide {
                (step.text)
                @if step.gap_before { span.muted { " Transitions before this one are missing." } }
            }
            td.num { (step.producer_epoch) }
        }
    });
    let headings = ["Time (UTC)", "#Transaction", "New state", "Cause", "#Epoch"];
    let body = html! {
        @if let Some(reason) = &history.polled_because {
            p.notice.info { "Only the states that polls have seen are listed: " (reason) "." }
        }
        (table("History", &headings, rows, "No transitions are recorded."))
        (pager(request, "Newest first", history.next_page_token.as_ref()))
    };
    card("History", &body)
}

/// The ID's entry in its slot, the file that replaces a `__transaction_state` partition.
fn stored_json(detail: &TransactionDetail) -> Markup {
    let Some(entry) = &detail.slot_entry else {
        return html! {};
    };
    let json = format!("{entry:#}");
    html! {
        details.card {
            summary { "JSON in slot " (detail.transaction.slot) }
            pre tabindex="0" {
                @for line in json.lines().take(JSON_LINES_SHOWN) { (line) br; }
                @if json.lines().count() > JSON_LINES_SHOWN { "…" }
            }
        }
    }
}
