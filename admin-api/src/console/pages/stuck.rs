//! The console's "Stuck consumers" page. Each [`Finding`] is a transaction that blocks
//! `read_committed` consumers, shown with its cause, its effect and the safe remedies.

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};

use super::abort;
use crate::console::charts::age_bar;
use crate::console::components::{
    badge, client, group_link, heading, labeled_values, missing_brokers, missing_slots,
    partition_link, partition_path, producer, select_field, table, txn_link,
};
use crate::console::layout::{Page, STUCK, show};
use crate::console::page_request::PageRequest;
use crate::console::text::{counted, duration, number, or_dash, truncate};
use crate::model::{Finding, Findings, PassOutcome};

/// Maximum partitions, and maximum groups, shown per finding.
const SHOWN: usize = 8;

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let found: Findings = request
            .get(&request.url_with_params("stuck", &["min_age_ms"]))
            .await?;
        let lead = "A read_committed consumer cannot read past the first record of an open \
                    transaction.";
        let ages = [
            ("0", "Any"),
            ("", "5 s"),
            ("60000", "1 min"),
            ("900000", "15 min"),
        ];
        let body = html! {
            (heading("Stuck consumers", lead))
            form.filters {
                (select_field(&request, "Minimum age", "min_age_ms", &ages))
                button { "Apply" }
            }
            .banners {
                (missing_brokers(&found.missing_brokers))
                (missing_slots(&found.missing_slots))
                @if found.missing_partitions > 0 {
                    p.notice.warn { "Offline partitions not checked: " (found.missing_partitions) }
                }
                @if found.truncated { p.notice.warn { "There may be more than are shown here." } }
            }
            @for one in &found.findings { (finding(one)) }
            @if found.findings.is_empty() { (no_findings(&found)) }
        };
        Ok(Page::live("Stuck consumers", body))
    };
    show(&request, STUCK, page).await
}

/// Handles the "Retry the markers" button.
pub(crate) async fn reconcile(request: PageRequest) -> Response {
    let body = serde_json::json!({ "reason": "requested in the console" });
    match request.post::<PassOutcome>("reconcile/run", body).await {
        Ok(_) => Redirect::to(STUCK.1).into_response(),
        Err(error) => show(&request, STUCK, async { Err(error) }).await,
    }
}

pub(super) fn no_findings(found: &Findings) -> Markup {
    let is_complete = found.missing_brokers.is_empty() && found.missing_slots.is_empty();
    html! {
        @if is_complete && found.missing_partitions == 0 && !found.truncated {
            p.notice.good {
                strong { "No stuck consumers. " }
                "No transaction has blocked a partition or a group"
                @if found.min_age_ms > 0 { " for more than " (duration(found.min_age_ms)) }
                "."
            }
        } @else {
            p.notice.warn { "No stuck consumers were found, but the search is incomplete." }
        }
    }
}

/// Names the transaction, and the groups or partitions that it blocks.
pub(super) fn headline(it: &Finding) -> Markup {
    html! {
        @if let Some(id) = &it.transactional_id { (txn_link(id)) }
        @else { "Producer " (it.producer_id) }
        " blocks "
        @match (it.groups.as_slice(), it.partitions.first()) {
            ([], Some(first)) if it.partition_count == 1 => {
                (partition_link(&first.topic, first.partition))
            }
            ([], _) => { (counted(it.partition_count, "partition")) }
            ([first, rest @ ..], _) => {
                "group " (group_link(&first.group))
                @if !rest.is_empty() { " and " (counted(rest.len(), "other group")) }
            }
        }
    }
}

fn cause(it: &Finding) -> &'static str {
    match &*it.cause {
        "ongoing" => {
            "The producer began a transaction and has neither committed nor aborted it. It may be \
             slow, or it may have crashed."
        }
        "deciding" => "The outcome is decided, but some markers are not written yet.",
        "queued" => "The outcome is decided, and its markers are queued for another broker.",
        "hanging" => {
            "The coordinator has no record of this transaction on the partition, so neither its \
             producer nor a timeout can end it."
        }
        "mirrored" => {
            "The transaction is open on the source cluster, or its marker is not copied yet."
        }
        _ => "Its coordinator may be down, loading or corrupt.",
    }
}

fn finding(it: &Finding) -> Markup {
    let age = html! {
        @if let Some(timeout_ms) = it.timeout_ms { (age_bar(it.age_ms, timeout_ms)) }
        @else { (duration(it.age_ms)) }
    };
    let held_back = html! { strong { (number(it.held_back)) } .muted { "including markers" } };
    html! {
        article.card.problem {
            h2 { (headline(it)) " " (badge(&it.cause)) }
            p.padded { (cause(it)) " " (it.next.text) }
            (labeled_values("facts", &[
                ("Records held up", &held_back),
                (if it.txn_seq.is_some() { "Age" } else { "Since its last write" }, &age),
                ("Producer", &producer(it.producer_id, it.producer_epoch)),
                ("Client", &client(it.client.as_ref())),
            ]))
            .split { (groups(it)) (held_partitions(it)) }
            (remedies(it))
        }
    }
}

fn groups(it: &Finding) -> Markup {
    let rows = it.groups.iter().take(SHOWN).map(|group| {
        html! {
            td { (group_link(&group.group)) @if group.staged { " " (badge("staged")) } }
            td.num { (or_dash(group.member_count)) }
            td.num { (or_dash(Some(group.held_back).filter(|it| *it > 0))) }
        }
    });
    let (headings, empty) = (
        ["Group", "#Members", "#Held up"],
        "No group reads these partitions.",
    );
    html! {
        div { (table("Groups", &headings, rows, empty)) (more_note(it.groups.len(), "group")) }
    }
}

fn held_partitions(it: &Finding) -> Markup {
    let rows = it.partitions.iter().take(SHOWN).map(|held| {
        let path = partition_path(&held.topic, held.partition);
        html! {
            td { (partition_link(&held.topic, held.partition)) }
            td.num {
                a href={ (path) "?offset=" (held.first_offset) "#records" } {
                    (number(held.first_offset))
                }
            }
            td.num { (number(held.held_back())) }
        }
    });
    let headings = ["Partition", "#First offset", "#Held up"];
    html! {
        div {
            (table("Partitions", &headings, rows, "It has written no records."))
            (more_note(it.partition_count, "partition"))
        }
    }
}

fn more_note(count: usize, thing: &str) -> Markup {
    html! {
        @if count > SHOWN { p.empty { "and " (counted(count - SHOWN, &format!("more {thing}"))) } }
    }
}

fn remedies(it: &Finding) -> Markup {
    let session = (it.producer_id, it.producer_epoch);
    html! {
        .remedies {
            div {
                h3 { "What to do" }
                ul {
                    @for remedy in &it.remedies {
                        li {
                            (remedy.text)
                            @if let Some(line) = &remedy.command { code.line { (line) } }
                            @else if let Some(line) = &remedy.request {
                                @let body = remedy.body.as_deref().unwrap_or_default();
                                code.line { (truncate(line, 1_000)) " " (body) }
                            }
                        }
                    }
                }
            }
            @match (&*it.cause, it.transactional_id.as_deref().zip(it.txn_seq), &*it.partitions) {
                ("ongoing", Some((id, seq)), _) => { (abort::button(id, session, seq)) }
                ("hanging", _, [held]) => { (abort::hanging_button(held, it.producer_id)) }
                ("deciding" | "queued", ..) => {
                    form method="post" action="/ui/reconcile" { button { "Retry the markers" } }
                }
                _ => {}
            }
        }
    }
}
