//! One partition: its offsets, open transactions, records and producers.

use axum::response::Response;
use maud::{Markup, html};

use super::records::Window;
use super::topics::mirror_notice;
use crate::console::drawings::{age_bar, pointer, strip};
use crate::console::frame::{Page, TOPICS, show};
use crate::console::parts::{
    ago, badge, card, facts, listing, pager, producer, subject, table, topic_link, txn_link,
};
use crate::console::visit::{Failed, Visit, url};
use crate::console::words::{counted, number, or_dash};
use crate::explain::segment;
use crate::model::{AbortedList, LsoView, Producers, TopicDetail};

const OPEN_SHOWN: usize = 20;

pub(crate) async fn page(visit: Visit) -> Response {
    show(&visit, TOPICS, partition(&visit)).await
}

async fn partition(visit: &Visit) -> Result<Page, Failed> {
    let topic = format!("topics/{}", segment(visit.name("topic")));
    let path = format!("{topic}/partitions/{}", segment(visit.name("partition")));
    let view: LsoView = visit.get(&format!("{path}/lso")).await?;
    let window = Window::read(visit, &path, &view).await;
    let writers = visit.query().filter(|it| it.0 == "page_token");
    let paths = [
        url(
            &format!("{path}/producers"),
            writers.chain([("page_size", "20")]),
        ),
        url(
            &format!("{path}/aborted"),
            [("from", &*window.offset.to_string()), ("page_size", "10")],
        ),
        format!("{topic}?page_size=1"),
    ];
    let (writers, aborted, topic) = tokio::join!(
        visit.get::<Producers>(&paths[0]),
        visit.get::<AbortedList>(&paths[1]),
        visit.get::<TopicDetail>(&paths[2]),
    );
    let name = format!("{}-{}", view.topic, view.partition);
    let parent = html! { a href=(TOPICS.1) { (TOPICS.0) } " / " (topic_link(&view.topic)) };
    let body = html! {
        (subject(&parent, &name, &html! { span.muted { "Leader: broker " (view.source.broker) } }))
        .banners { (mirror_notice(&topic?.summary.topic)) }
        (offsets(&view))
        (open_transactions(&view))
        (window.browser(visit))
        (producers(visit, &writers?))
        @if let Ok(aborted) = &aborted { (aborted_ranges(visit, aborted)) }
    };
    Ok(Page::live(&name, body))
}

fn offsets(view: &LsoView) -> Markup {
    let (start, stable) = (view.log_start_offset, view.last_stable_offset);
    html! {
        section.card.padded.log {
            (facts("ends", &[
                ("Log start", &number(start)),
                ("High watermark", &number(view.high_watermark)),
            ]))
            (strip(start, stable, view.high_watermark))
            (pointer(start, stable, view.high_watermark))
            p.legend {
                span.key.good { (number((stable - start).max(0))) " stable" }
                span.key.warn { (number(view.held_back)) " held back from read_committed" }
            }
            p { (view.summary) }
        }
    }
}

fn open_transactions(view: &LsoView) -> Markup {
    let rows = view.open_transactions.iter().take(OPEN_SHOWN).map(|it| {
        html! {
            td {
                @if let Some(id) = &it.transactional_id { (txn_link(id)) }
                @else { span.muted { "unknown" } }
            }
            td {
                (badge(&it.standing))
                @if it.standing == "hanging" { " " a href="/ui/stuck?min_age_ms=0" { "Fix" } }
            }
            td { @if let Some((age, max)) = it.age_ms.zip(it.timeout_ms) { (age_bar(age, max)) } }
            td { (producer(it.producer_id, it.producer_epoch)) }
            td.num { (number(it.first_offset)) }
        }
    });
    let headings = [
        "Transactional id",
        "Standing",
        "Age and timeout",
        "Producer",
        "#First offset",
    ];
    let title = format!("Open transactions: {}", number(view.open_count));
    listing(
        &title,
        &headings,
        rows,
        "No transaction is open on this partition.",
    )
}

fn producers(visit: &Visit, list: &Producers) -> Markup {
    let rows = list.producers.iter().map(|it| {
        html! {
            td { (producer(it.producer_id, it.producer_epoch)) }
            td.wide {
                @for batch in &it.window {
                    span.tag {
                        (batch.first_sequence)
                        @if batch.last_sequence != batch.first_sequence {
                            "–" (batch.last_sequence)
                        }
                        " @ " (batch.base_offset)
                    } " "
                }
                @if it.window.is_empty() { span.muted { "empty" } }
            }
            td.num { (or_dash(it.current_txn_start_offset)) }
            td { (ago(it.last_append_ms, list.source.as_of_ms)) }
        }
    });
    let window = "Deduplication window (sequences @ offset)";
    let headings = ["Producer", window, "#Open from", "Last write"];
    let body = html! {
        (table("Producers", &headings, rows, "No idempotent producer has written here."))
        (pager(visit, counted(list.matched, "producer"), list.next_page_token.as_ref()))
    };
    card("Producers", &body)
}

fn aborted_ranges(visit: &Visit, list: &AbortedList) -> Markup {
    let rows = list.aborted.iter().map(|it| {
        let records = visit.instead_of("before", "offset", &it.first_offset.to_string());
        html! {
            td.mono { (it.producer_id) }
            td.num { a href={ (records) "#records" } { (number(it.first_offset)) } }
            td.num { (number(it.last_offset)) }
        }
    });
    let title = format!(
        "Aborted transactions from this page on: {}",
        number(list.matched)
    );
    listing(
        &title,
        &["Producer", "#First offset", "#Marker offset"],
        rows,
        "None.",
    )
}
