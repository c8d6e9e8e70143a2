//! One transactional id: its transaction's timeline, its staged offsets and its history.

use axum::response::Response;
use maud::{Markup, html};

use super::{abort, transactions};
use crate::console::drawings::timeline;
use crate::console::frame::{Page, TRANSACTIONS, show};
use crate::console::parts::{
    ago, badge, card, client, facts, group_link, listing, pager, partition_link, producer, subject,
    table, time,
};
use crate::console::visit::{Failed, Visit, optional, url};
use crate::console::words::{number, or_dash};
use crate::explain::segment;
use crate::model::{History, Timeline, TransactionDetail};

const PARTITIONS_SHOWN: usize = 100;
const JSON_LINES_SHOWN: usize = 500;

pub(crate) async fn page(visit: Visit) -> Response {
    show(&visit, TRANSACTIONS, transaction(&visit)).await
}

async fn transaction(visit: &Visit) -> Result<Page, Failed> {
    let id = visit.name("id");
    let path = format!("transactions/{}", segment(id));
    let (older, wanted) = (
        visit.query().filter(|it| it.0 == "page_token"),
        visit.passing(&format!("{path}/timeline"), &["txn_seq"]),
    );
    let history = url(&format!("{path}/history"), older.chain([("limit", "20")]));
    let (detail, course, history) = tokio::try_join!(
        async { optional(visit.get::<TransactionDetail>(&path).await) },
        async { optional(visit.get::<Timeline>(&wanted).await) },
        visit.get::<History>(&history),
    )?;
    let parent = html! { a href=(TRANSACTIONS.1) { (TRANSACTIONS.0) } };
    let body = html! {
        @if let Some(detail) = &detail {
            @let it = &detail.transaction;
            @let seq = it.txn_seq.to_string();
            @let is_latest = visit.param("txn_seq").is_none_or(|wanted| wanted == seq);
            (subject(&parent, id, &html! {
                @if is_latest { (transactions::state(it, detail.source.as_of_ms)) }
                @if is_latest && it.state == "Ongoing" {
                    (abort::button(id, (it.producer_id, it.producer_epoch), it.txn_seq))
                }
            }))
            @if is_latest { (summary(detail)) } @else {
                p.notice.info {
                    @if course.is_some() { "This is an earlier transaction of this id. " }
                    @else { "The history does not have that transaction. " }
                    a href=(visit.with("txn_seq", "")) { "Show the latest" }
                }
            }
            div { @if let Some(course) = &course { (drawn(course)) } }
            div { @if is_latest { (open_partitions(detail)) (staged(detail)) } }
        } @else {
            (subject(&parent, id, &badge("expired")))
            p.notice.info { "This transactional id has expired. Only its history remains." }
        }
        (transitions(visit, &history))
        @if let Some(detail) = &detail { (slot(detail)) }
    };
    Ok(Page::live(id, body))
}

fn summary(detail: &TransactionDetail) -> Markup {
    let it = &detail.transaction;
    let coordinator = html! { "Broker " (it.coordinator) span.muted { ", slot " (it.slot) } };
    html! {
        section.card {
            p.padded { (it.next.text) }
            (facts("facts", &[
                ("Age and timeout", &transactions::age(it)),
                ("Producer", &producer(it.producer_id, it.producer_epoch)),
                ("Client", &client(it.client.as_ref())),
                ("Coordinator", &coordinator),
                ("Updated", &ago(it.last_update_ms, detail.source.as_of_ms)),
            ]))
        }
    }
}

fn drawn(course: &Timeline) -> Markup {
    let body = html! {
        p.padded {
            "It began at " (time(course.start_ms)) " UTC. "
            @if let Some(reason) = &course.reason { strong { (reason) } }
        }
        (timeline(course))
    };
    card(
        &format!("Timeline of transaction {}", course.txn_seq),
        &body,
    )
}

fn open_partitions(detail: &TransactionDetail) -> Markup {
    let (states, missing) = (&detail.partition_states, &detail.partitions_missing);
    let known = states.iter().map(|it| {
        html! {
            td { (partition_link(&it.topic, it.partition)) }
            td {
                @if it.holds_last_stable_offset { (badge("blocking")) }
                @else if it.open { (badge("open")) }
                @else { span.muted { "no open records" } }
            }
            td.num { (or_dash(it.first_offset)) }
            td.num { (number(it.last_stable_offset)) }
            td.num { (number(it.high_watermark)) }
        }
    });
    let unknown = missing.iter().map(|it| {
        html! { td { (partition_link(&it.topic, it.partition)) } td colspan="4" { (it.reason) } }
    });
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
    listing(
        &title,
        &headings,
        unknown.chain(known).take(PARTITIONS_SHOWN),
        "",
    )
}

fn staged(detail: &TransactionDetail) -> Markup {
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
            (listing("Staged offsets", &headings, rows, "No offsets are staged."))
        }
    }
}

fn transitions(visit: &Visit, history: &History) -> Markup {
    let rows = history.transitions.iter().rev().map(|it| {
        html! {
            td { (time(it.at_ms)) }
            td.num {
                @if matches!(&*it.to, "Empty" | "Dead") { span.muted { "–" } }
                @else { a href=(visit.with("txn_seq", &it.txn_seq.to_string())) { (it.txn_seq) } }
            }
            td { (badge(if it.cause == "expired" { "expired" } else { &it.to })) }
            td.wide {
                (it.text)
                @if it.gap_before { span.muted { " Transitions before this one are missing." } }
            }
            td.num { (it.producer_epoch) }
        }
    });
    let headings = ["Time (UTC)", "#Transaction", "New state", "Cause", "#Epoch"];
    let body = html! {
        (table("History", &headings, rows, "No transitions are recorded."))
        (pager(visit, "Newest first", history.next_page_token.as_ref()))
    };
    card("History", &body)
}

fn slot(detail: &TransactionDetail) -> Markup {
    let json = format!("{:#}", detail.slot_entry);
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
