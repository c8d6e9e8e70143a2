//! HTML fragments that the console's pages share: links, badges, tables and form fields. A `tone`
//! is a CSS color class.

use std::fmt::Display;

use coordinator::volume::format::rfc3339;
use maud::{Markup, Render, html};

use super::page_request::{PageRequest, url};
use super::text::{duration, ranges, truncate};
use crate::model::{ClientView, SlotGapView, TopicPartitions, age};
use crate::params::encode_segment;

/// A text that marks code with backticks.
pub(super) fn prose(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Characters of an id that a table shows.
const ID_CHARS_MAX: usize = 120;

/// The path of a page about an ID. Browsers remove the segments `.` and `..`, so those IDs go in
/// the query.
fn path_of(list: &str, id: &str) -> String {
    match id {
        "." | ".." => url(&format!("{list}/-"), [("id", id)]),
        _ => format!("{list}/{}", encode_segment(id)),
    }
}

pub(super) fn txn_path(id: &str) -> String {
    path_of("/ui/transactions", id)
}

pub(super) fn txn_link(id: &str) -> Markup {
    html! { a.id href=(txn_path(id)) { (truncate(id, ID_CHARS_MAX)) } }
}

pub(super) fn group_path(id: &str) -> String {
    path_of("/ui/groups", id)
}

pub(super) fn records_path(topic: &str) -> String {
    format!("/ui/topics/{}/records", encode_segment(topic))
}

/// A value, or the word that marks it as unknown.
pub(super) fn or_unavailable(value: Option<impl Render>) -> Markup {
    html! { @if let Some(value) = value { (value) } @else { span.muted { "unavailable" } } }
}

pub(super) fn group_link(id: &str) -> Markup {
    html! {
        @if id.is_empty() { span.muted { "(empty id)" } }
        @else { a.id href=(group_path(id)) { (truncate(id, ID_CHARS_MAX)) } }
    }
}

pub(super) fn topic_link(topic: &str) -> Markup {
    html! { a.id href={ "/ui/topics/" (encode_segment(topic)) } { (topic) } }
}

pub(super) fn partition_path(topic: &str, partition: i32) -> String {
    format!(
        "/ui/topics/{}/partitions/{partition}",
        encode_segment(topic)
    )
}

pub(super) fn partition_link(topic: &str, partition: i32) -> Markup {
    html! { a.id href=(partition_path(topic, partition)) { (topic) "-" (partition) } }
}

/// The first few of a list, and the number of the rest.
pub(super) fn truncated_list<T>(all: &[T], max: usize, show: impl Fn(&T) -> Markup) -> Markup {
    html! {
        @for one in all.iter().take(max) { div { (show(one)) } }
        @if all.len() > max { .muted { "and " (all.len() - max) " more" } }
        @if all.is_empty() { span.muted { "–" } }
    }
}

pub(super) fn partitions(topics: &[TopicPartitions]) -> Markup {
    truncated_list(topics, 3, |it| {
        let shown = &it.partitions[..it.partitions.len().min(32)];
        html! {
            (topic_link(&it.topic)) " "
            span.muted { (ranges(shown)) @if shown.len() < it.partitions.len() { ", …" } }
        }
    })
}

/// A state as text, in the color of its meaning.
pub(super) fn badge(state: &str) -> Markup {
    let tone = match state {
        "CompleteCommit" | "committed" | "Stable" | "alive" | "healthy" | "holds" => "good",
        "Ongoing" | "ongoing" | "open" => "info",
        "CompleteAbort" | "aborted" | "hanging" | "dead" | "overdue" | "not ready" | "blocked"
        | "fails" => "bad",
        "mirror" | "mirrored" | "staged" => "special",
        "Empty" | "Dead" | "ignored" | "controller" | "responding" | "viewer" | "reader"
        | "operator" => "plain",
        _ if state.ends_with("marker") => "plain",
        _ => "warn",
    };
    html! { span.badge.(tone) { (state) } }
}

pub(super) fn ago(at_ms: i64, now_ms: i64) -> Markup {
    let at = rfc3339(at_ms);
    html! { time datetime=(at) title=(at) { (duration(age(at_ms, now_ms))) " ago" } }
}

/// A time in UTC.
pub(super) fn time(at_ms: i64) -> Markup {
    let at = rfc3339(at_ms);
    html! { time datetime=(at) { (at.replace('T', " ").trim_end_matches('Z')) } }
}

pub(super) fn client(client: Option<&ClientView>) -> Markup {
    html! {
        @if let Some(client) = client {
            span.id { (truncate(&client.id, ID_CHARS_MAX)) }
            .muted { (client.address) " " (client.software) }
        } @else { span.muted { "unavailable" } }
    }
}

pub(super) fn producer(id: i64, epoch: i16) -> Markup {
    html! { span.mono { (id) } " " span.muted.nowrap { "epoch " (epoch) } }
}

pub(super) fn heading(title: &str, subtitle: &str) -> Markup {
    html! { header.heading { h1 { (title) } p.muted { (subtitle) } } }
}

/// The heading of a detail page, with a breadcrumb.
pub(super) fn detail_heading(parent: &Markup, name: &str, extras: &Markup) -> Markup {
    html! {
        header.heading {
            nav.crumbs aria-label="Breadcrumb" { (parent) }
            .title { h1.id { (truncate(name, 3 * ID_CHARS_MAX)) } (extras) }
        }
    }
}

pub(super) fn notice(tone: &str, text: &Markup) -> Markup {
    html! { p.notice.(tone) { (text) } }
}

pub(super) fn missing_brokers(brokers: &[i32]) -> Markup {
    html! {
        @for broker in brokers {
            p.notice.bad { "Broker " (broker) " did not respond, so this page may be incomplete." }
        }
    }
}

/// Warns that some slots (partitions of the transaction coordinator's state) cannot be read.
pub(super) fn missing_slots(gaps: &[SlotGapView]) -> Markup {
    let slots: Vec<u32> = gaps.iter().map(|gap| gap.slot).collect();
    html! {
        @if !slots.is_empty() {
            p.notice.warn {
                "Transactional ids in these coordinator slots cannot be read now: "
                (ranges(&slots)) "."
            }
        }
    }
}

pub(super) fn card(title: &str, body: &Markup) -> Markup {
    html! { section.card { h2 { (title) } (body) } }
}

/// A row of labelled values.
pub(super) fn labeled_values(class: &str, labeled_values: &[(&str, &dyn Render)]) -> Markup {
    html! {
        dl.(class) { @for (name, value) in labeled_values { div { dt { (name) } dd { (value) } } } }
    }
}

/// A table that scrolls sideways on a narrow screen. A heading that starts with `#` marks a column
/// of numbers. `empty` is shown instead if there are no rows.
pub(super) fn table(
    name: &str,
    headings: &[&str],
    rows: impl IntoIterator<Item = Markup>,
    empty: &str,
) -> Markup {
    let mut rows = rows.into_iter().peekable();
    html! {
        @if rows.peek().is_none() {
            p.empty { (empty) }
        } @else {
            .scroll role="group" aria-label=(name) tabindex="0" {
                table {
                    thead { tr {
                        @for heading in headings {
                            th.num[heading.starts_with('#')] scope="col" {
                                (heading.trim_start_matches('#'))
                            }
                        }
                    } }
                    tbody { @for row in rows { tr { (row) } } }
                }
            }
        }
    }
}

/// A card that holds one table.
pub(super) fn table_card(
    title: &str,
    headings: &[&str],
    rows: impl IntoIterator<Item = Markup>,
    empty: &str,
) -> Markup {
    card(title, &table(title, headings, rows, empty))
}

/// A total, and links to the first and the next page.
pub(super) fn pager(request: &PageRequest, total: impl Display, next: Option<&String>) -> Markup {
    html! {
        .pager {
            span.muted { (total.to_string()) }
            @if request.param("page_token").is_some() {
                a.button href=(request.with_param("page_token", "")) { "First page" }
            }
            @if let Some(token) = next {
                a.button rel="next" href=(request.with_param("page_token", token)) { "Next page" }
            }
        }
    }
}

/// A text field whose value is a parameter of the page.
pub(super) fn field(request: &PageRequest, label: &str, name: &str) -> Markup {
    html! { label { (label) input name=(name) value=[request.param(name)] autocomplete="off"; } }
}

/// Like [`field`], but a drop-down. Each choice is a value and its label.
pub(super) fn select_field(
    request: &PageRequest,
    label: &str,
    name: &str,
    choices: &[(&str, &str)],
) -> Markup {
    let chosen = request.param(name).unwrap_or_default();
    let is_listed = choices.iter().any(|it| it.0 == chosen);
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, text) in choices {
                    option value=(value) selected[*value == chosen] { (text) }
                }
                @if !is_listed { option selected { (chosen) } }
            }
        }
    }
}

/// A form with one field that filters the page.
pub(super) fn search(request: &PageRequest, label: &str, name: &str) -> Markup {
    html! { form.filters role="search" { (field(request, label, name)) button { "Filter" } } }
}
