//! The console's list of transactional IDs. It passes the filters in its URL on to the JSON API.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::charts::age_bar;
use crate::console::components::{
    ago, badge, field, group_link, heading, missing_slots, or_unavailable, pager, partitions,
    producer, select_field, table, truncated_list, txn_link,
};
use crate::console::layout::{Page, TRANSACTIONS, render};
use crate::console::page_request::{PageRequest, url};
use crate::console::text::pluralize;
use crate::model::{Transaction, TransactionList};

pub(super) const STATES: [&str; 6] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Empty",
];
/// The parameters that the form handles itself. Any other one in the URL gets a text field.
const FIELDS: [&str; 7] = [
    "id_contains",
    "state",
    "topic",
    "group",
    "min_age_ms",
    "sort",
    "page_token",
];

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let defaults = [("sort", "-age"), ("page_size", "50")];
        let defaults = defaults
            .into_iter()
            .filter(|it| request.param(it.0).is_none());
        let path = url("transactions", request.query().chain(defaults));
        let list: TransactionList = request.get(&path).await?;
        let headings = [
            "Transactional id",
            "State",
            "Age and timeout",
            "Partitions",
            "Groups",
            "Producer",
            "Updated",
        ];
        let rows = list
            .transactions
            .iter()
            .map(|it| row(it, list.source.as_of_ms));
        let is_filtered = request.query().any(|it| it.0 != "sort");
        let empty = if !list.missing_slots.is_empty() {
            "None were found, but the list is incomplete."
        } else if is_filtered {
            "No transactional id matches these filters."
        } else {
            "No producer has initialized a transactional id yet."
        };
        let total = pluralize(list.matched, "transactional id");
        let body = html! {
            (heading("Transactions", "Each transactional id with its latest transaction."))
            (filters(&request, is_filtered))
            .banners { (missing_slots(&list.missing_slots)) }
            .card {
                (table("Transactions", &headings, rows, empty))
                (pager(&request, total, list.next_page_token.as_ref()))
            }
        };
        Ok(Page::live("Transactions", body))
    };
    render(&request, TRANSACTIONS, page).await
}

fn filters(request: &PageRequest, is_filtered: bool) -> Markup {
    let states: Vec<_> = [("", "Any")]
        .into_iter()
        .chain(STATES.map(|it| (it, it)))
        .collect();
    let ages = [
        ("", "Any"),
        ("5000", "5 s"),
        ("60000", "1 min"),
        ("900000", "15 min"),
    ];
    let orders = [
        ("", "Oldest open"),
        ("-updated", "Last updated"),
        ("id", "Id"),
    ];
    html! {
        form.filters role="search" action=(TRANSACTIONS.1) {
            (field(request, "Id contains", "id_contains"))
            (select_field(request, "State", "state", &states))
            (field(request, "Topic", "topic"))
            (field(request, "Group", "group"))
            (select_field(request, "Minimum age", "min_age_ms", &ages))
            (select_field(request, "Sort by", "sort", &orders))
            @for (name, _) in request.query().filter(|it| !FIELDS.contains(&it.0)) {
                (field(request, name, name))
            }
            button.primary { "Apply" }
            @if is_filtered { a.button href=(TRANSACTIONS.1) { "Clear" } }
        }
    }
}

pub(super) fn state(txn: &Transaction, now_ms: i64) -> Markup {
    let is_overdue = txn.deadline_ms.is_some_and(|deadline| deadline < now_ms);
    html! { (badge(&txn.state)) @if is_overdue { " " (badge("overdue")) } }
}

pub(super) fn age(txn: &Transaction) -> Markup {
    html! {
        @if let Some(age_ms) = txn.age_ms { (age_bar(age_ms, txn.timeout_ms)) }
        @else { span.muted { "–" } }
    }
}

pub(super) fn updated(txn: &Transaction, now_ms: i64) -> Markup {
    or_unavailable(txn.last_update_ms.map(|at_ms| ago(at_ms, now_ms)))
}

fn row(txn: &Transaction, now_ms: i64) -> Markup {
    html! {
        td { (txn_link(&txn.transactional_id)) }
        td { (state(txn, now_ms)) }
        td { (age(txn)) }
        td { (partitions(&txn.partitions)) }
        td { (truncated_list(&txn.groups, 3, |group| group_link(group))) }
        td { (producer(txn.producer_id, txn.producer_epoch)) }
        td { (updated(txn, now_ms)) }
    }
}
