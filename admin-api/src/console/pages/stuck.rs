//! The console's "Stuck consumers" page. Each [`Finding`] is a transaction that blocks
//! `read_committed` consumers, shown with its cause, its effect and the safe remedies.

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};

use super::{abort, hanging};
use crate::console::charts::age_bar;
use crate::console::components::{
    badge, client, group_link, heading, labeled_values, missing_brokers, missing_slots,
    partition_link, partition_path, producer, select_field, table, txn_link,
};
use crate::console::layout::{Page, STUCK, render};
use crate::console::page_request::PageRequest;
use crate::console::text::{duration, number, or_dash, pluralize, truncate};
use crate::model::{Finding, Findings, PassOutcome, Standing, TxnOutcome};

/// Maximum partitions, and maximum groups, shown per finding.
const ROWS_MAX: usize = 8;

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let report: Findings = request
            .get(&request.url_with_params("stuck", &["min_age_ms"]))
            .await?;
        let subtitle = "A read_committed consumer cannot read past the first record of an open \
                    transaction.";
        let ages = [
            ("0", "Any"),
            ("", "5 s"),
            ("60000", "1 min"),
            ("900000", "15 min"),
        ];
        let body = html! {
            (heading("Stuck consumers", subtitle))
            form.filters {
                (select_field(&request, "Minimum age", "min_age_ms", &ages))
                button { "Apply" }
            }
            .banners {
                (missing_brokers(&report.missing_brokers))
                (missing_slots(&report.missing_slots))
                @if report.missing_partitions > 0 {
                    p.notice.warn { "Offline partitions not checked: " (report.missing_partitions) }
                }
                @if report.truncated { p.notice.warn { "There may be more than are shown here." } }
            }
            @for one in &report.findings { (finding_card(&request, one)) }
            @if report.findings.is_empty() { (no_findings(&report)) }
        };
        Ok(Page::live("Stuck consumers", body))
    };
    render(&request, STUCK, page).await
}

/// Handles the "Retry the markers" button.
pub(crate) async fn reconcile(request: PageRequest) -> Response {
    let body = serde_json::json!({ "reason": "requested in the console" });
    match request.post::<PassOutcome>("reconcile/run", body).await {
        // `STUCK.1` is this page's path.
        Ok(_) => Redirect::to(STUCK.1).into_response(),
        Err(error) => render(&request, STUCK, async { Err(error) }).await,
    }
}

pub(super) fn no_findings(report: &Findings) -> Markup {
    html! {
        @if report.is_complete() {
            p.notice.good {
                strong { "No stuck consumers. " }
                "No transaction has blocked a partition or a group"
                @if report.min_age_ms > 0 { " for more than " (duration(report.min_age_ms)) }
                "."
            }
        } @else {
            p.notice.warn { "No stuck consumers were found, but the search is incomplete." }
        }
    }
}

/// Names the transaction, and the groups or partitions that it blocks.
pub(super) fn headline(finding: &Finding) -> Markup {
    html! {
        @if let Some(id) = &finding.transactional_id { (txn_link(id)) }
        @else { "Producer " (finding.producer_id) }
        @let is_past = finding.groups.first().is_some_and(|it| it.past_last_stable);
        @if is_past { " may block " } @else { " blocks " }
        @match (finding.groups.as_slice(), finding.partitions.first()) {
            ([], Some(first)) if finding.partition_count == 1 => {
                (partition_link(&first.topic, first.partition))
            }
            ([], _) => { (pluralize(finding.partition_count, "partition")) }
            ([first, rest @ ..], _) => {
                "group " (group_link(&first.group))
                @if !rest.is_empty() { " and " (pluralize(rest.len(), "other group")) }
            }
        }
    }
}

fn cause(finding: &Finding) -> &'static str {
    match finding.cause {
        Standing::Ongoing => {
            "The producer began a transaction and has neither committed nor aborted it. It may be \
             slow, or it may have crashed."
        }
        Standing::Deciding => "The outcome is decided, but some markers are not written yet.",
        Standing::Queued => {
            "The outcome is decided, and its markers are queued for another broker."
        }
        Standing::Hanging => "Neither its producer nor a timeout can end this transaction.",
        Standing::Mirrored => {
            "The transaction is open on the source cluster, or its marker is not copied yet."
        }
        Standing::Unknown => {
            "Its coordinator may be down, loading or corrupt, or may hide its transactional id."
        }
    }
}

fn finding_card(request: &PageRequest, finding: &Finding) -> Markup {
    let age = html! {
        @if let Some(timeout_ms) = finding.timeout_ms { (age_bar(finding.age_ms, timeout_ms)) }
        @else { (duration(finding.age_ms)) }
    };
    let held_back = html! { strong { (number(finding.held_back)) } .muted { "including markers" } };
    // `txn_seq`, the transaction's number, is set only if the coordinator knows the transaction.
    html! {
        article.card.problem {
            h2 { (headline(finding)) " " (badge(finding.cause.name())) }
            p.padded { (cause(finding)) " " (finding.next.text) }
            (labeled_values("facts", &[
                ("Records held up", &held_back),
                (if finding.txn_seq.is_some() { "Age" } else { "Since its last write" }, &age),
                ("Producer", &producer(finding.producer_id, finding.producer_epoch)),
                ("Client", &client(finding.client.as_ref())),
            ]))
            .split { (groups(finding)) (blocked_partitions(finding)) }
            @if let Some(outcome) = &finding.outcome { .padded { (hanging::evidence(outcome)) } }
            (remedies(request, finding))
        }
    }
}

/// The blocked groups. "staged" marks one for which the transaction has uncommitted offsets.
fn groups(finding: &Finding) -> Markup {
    let rows = finding.groups.iter().take(ROWS_MAX).map(|group| {
        html! {
            td {
                (group_link(&group.group)) @if group.staged { " " (badge("staged")) }
                @if group.past_last_stable {
                    div.muted { "past the last stable offset; blocked if read_committed" }
                }
            }
            td.num { (or_dash(group.member_count)) }
            td.num { (or_dash(Some(group.held_back).filter(|it| *it > 0))) }
        }
    });
    // `#` marks a column of numbers.
    let (headings, empty) = (
        ["Group", "#Members", "#Held up"],
        "No known group reads these partitions.",
    );
    html! {
        div {
            h3 { "Blocked groups" }
            (table("Groups", &headings, rows, empty))
            (more_note(finding.groups.len(), "group"))
        }
    }
}

fn blocked_partitions(finding: &Finding) -> Markup {
    let rows = finding.partitions.iter().take(ROWS_MAX).map(|row| {
        let path = partition_path(&row.topic, row.partition);
        html! {
            td { (partition_link(&row.topic, row.partition)) }
            td.num {
                a href={ (path) "?offset=" (row.first_offset) "#records" } {
                    (number(row.first_offset))
                }
            }
            td.num { (number(row.held_back())) }
        }
    });
    let headings = ["Partition", "#First offset", "#Held up"];
    html! {
        div {
            h3 { "Blocked partitions" }
            (table("Partitions", &headings, rows, "It has written no records."))
            (more_note(finding.partition_count, "partition"))
        }
    }
}

fn more_note(count: usize, noun: &str) -> Markup {
    html! {
        @if count > ROWS_MAX {
            p.empty { "and " (pluralize(count - ROWS_MAX, &format!("more {noun}"))) }
        }
    }
}

fn remedies(request: &PageRequest, finding: &Finding) -> Markup {
    let is_committed = finding
        .outcome
        .as_ref()
        .is_some_and(TxnOutcome::is_committed);
    let pid_epoch = (finding.producer_id, finding.producer_epoch);
    html! {
        .remedies {
            div {
                h3 { "What to do" }
                ul {
                    @for remedy in &finding.remedies {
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
            @let txn = finding.transactional_id.as_deref().zip(finding.txn_seq);
            @match (finding.cause, txn, &*finding.partitions) {
                _ if !request.allows_actions() => {
                    p.muted { (request.read_only_note()) }
                }
                (Standing::Ongoing, ..) if is_committed => {}
                (Standing::Ongoing, Some((id, seq)), _) => { (abort::button(id, pid_epoch, seq)) }
                (Standing::Hanging, _, [held]) => {
                    (hanging::button(held, finding))
                }
                (Standing::Deciding | Standing::Queued, ..) if !request.is_polled() => {
                    form method="post" action="/ui/reconcile" { button { "Retry the markers" } }
                }
                _ => {}
            }
        }
    }
}
