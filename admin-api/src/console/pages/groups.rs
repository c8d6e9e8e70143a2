//! The console's pages for the list of consumer groups and for one group. Offsets from
//! TxnOffsetCommit are shown as *staged* until their transaction ends.

use axum::response::Response;
use maud::{Markup, html};

use super::overview::problems;
use super::{reset, tasks};
use crate::console::components::{
    ago, badge, card, detail_heading, group_link, heading, labeled_values, missing_brokers,
    or_unavailable, pager, partition_link, partitions, producer, search, table, table_card,
    topic_link, truncated_list, txn_link,
};
use crate::console::layout::{GROUPS, Page, render};
use crate::console::page_request::{PageRequest, url};
use crate::console::text::{number, or_dash, pluralize, ranges};
use crate::model::{Findings, GroupDetail, GroupList, GroupOffsets, GroupSummary};
use crate::params::encode_segment;

const ROWS_SHOWN: usize = 100;
const NOTHING_WAITING: &str = "no record is waiting";

pub(crate) async fn list(request: PageRequest) -> Response {
    let page = async {
        let path = request.url_with_params(
            "groups",
            &["id_contains", "topic", "page_size", "page_token"],
        );
        let (list, report) = tokio::try_join!(
            request.get::<GroupList>(&path),
            request.get::<Findings>("stuck?omit_outcomes")
        )?;
        let subtitle = "Lag counts offsets, including transaction markers. A read_committed \
                    consumer can read only to the last stable offset. A share group's lag \
                    excludes finished records.";
        let body = html! {
            (heading("Groups", subtitle))
            (search(&request, "Id contains", "id_contains"))
            .banners { (missing_brokers(&list.missing_brokers)) }
            .card {
                (group_table(&list, &report, "No groups found."))
                (pager(&request, pluralize(list.matched, "group"), list.next_page_token.as_ref()))
            }
        };
        Ok(Page::live("Groups", body))
    };
    render(&request, GROUPS, page).await
}

/// The two lag cells. The first is highlighted if only a transaction holds the group back.
fn lags(lag: Option<i64>, to_stable: Option<i64>, only_markers: bool) -> Markup {
    html! {
        td.num {
            span.held[lag > to_stable && to_stable == Some(0)] { (or_dash(lag)) }
            @if only_markers { div.muted { (NOTHING_WAITING) } }
        }
        td.num { (or_dash(to_stable)) }
    }
}

/// A group's state. `Stable` is green only if no transaction can be blocking the group.
fn state(group: &GroupSummary, report: &Findings) -> Markup {
    let blocked = report.findings.iter().flat_map(|it| &it.groups);
    let is_past = blocked
        .filter(|it| it.group == group.group)
        .map(|it| it.past_last_stable)
        .min();
    html! {
        @if let Some(is_past) = is_past {
            (badge(if is_past { "may be blocked" } else { "blocked" })) " "
        }
        @if group.state == "Stable" && (is_past.is_some() || !report.is_complete()) {
            span.badge.plain { "Stable" }
        } @else { (badge(&group.state)) }
    }
}

pub(super) fn group_table(list: &GroupList, report: &Findings, empty: &str) -> Markup {
    let rows = list.groups.iter().map(|group| {
        html! {
            td { (group_link(&group.group)) }
            td { (state(group, report)) @if group.pending_count > 0 { " " (badge("staged")) } }
            td { (group.group_type) }
            td { (truncated_list(&group.topics, 3, |topic| topic_link(topic))) }
            td.num { (or_unavailable(group.member_count.map(number))) }
            (lags(group.lag, group.lag_to_last_stable, group.only_markers_left))
        }
    });
    let headings = [
        "Group",
        "State",
        "Type",
        "Topics",
        "#Members",
        "#Lag to high watermark",
        "#Lag to last stable",
    ];
    table("Groups", &headings, rows, empty)
}

pub(crate) async fn detail_page(request: PageRequest) -> Response {
    let page = async {
        let id = request.path_param("id");
        let path = format!("groups/{}", encode_segment(id));
        let offsets =
            request.url_with_params(&format!("{path}/offsets"), &["page_size", "page_token"]);
        let min_age = request.query().filter(|it| it.0 == "min_age_ms");
        let stuck = url(
            "stuck",
            min_age.chain([("group", id), ("omit_outcomes", "true")]),
        );
        let (detail, offsets, report) = tokio::try_join!(
            request.get::<GroupDetail>(&path),
            request.get::<GroupOffsets>(&offsets),
            request.get::<Findings>(&stuck)
        )?;
        let summary = &detail.summary;
        let is_share = summary.group_type == "share";
        let body = html! {
            (detail_heading(&html! { a href=(GROUPS.1) { (GROUPS.0) } }, id, &html! {
                (state(summary, &report))
                @if summary.only_markers_left { span.badge.good { (NOTHING_WAITING) } }
                span.muted { "Coordinator: broker " (summary.coordinator) }
                span.muted { "Type: " (summary.group_type) }
                @if let Some(name) = &detail.protocol { span.muted { "Assignor: " (name) } }
                @if let Some(epoch) = detail.group_epoch { span.muted { "Epoch: " (epoch) } }
                @if let Some(it) = detail.read_committed {
                    span.muted { @if it { "read_committed" } @else { "read_uncommitted" } }
                }
            }))
            div {
                @if !report.findings.is_empty() || !report.is_complete() { (problems(&report)) }
            }
            (labeled_values("stats", &[
                ("Members", &or_unavailable(summary.member_count.map(number))),
                ("Lag to high watermark", &or_dash(summary.lag)),
                ("Lag to last stable offset", &or_dash(summary.lag_to_last_stable)),
                ("Staging transactions", &number(summary.pending_count)),
            ]))
            @if let Some(reason) = &detail.not_ready_reason { p.notice.warn { (reason) } }
            @if let Some(it) = &detail.dead_letters {
                p.notice.info[it.pending == 0].warn[it.pending > 0] {
                    "Dead letters go to " code { (it.topic) } ". Pending: " (number(it.pending)) "."
                    @if it.pending > 0 {
                        " The " a href="/" { "overview" } " names any obstacle."
                    }
                }
            }
            (committed_offsets(&request, &offsets, is_share))
            div { (uncommitted(&detail, is_share)) }
            @if !is_share { (staged_offsets(&offsets)) }
            (members(&detail))
            @if summary.group_type == "streams" { (tasks::card(&detail, &report)) }
            (reset::form(&request, summary))
        };
        Ok(Page::live(id, body))
    };
    render(&request, GROUPS, page).await
}

fn committed_offsets(request: &PageRequest, offsets: &GroupOffsets, is_share: bool) -> Markup {
    let rows = offsets.offsets.iter().map(|entry| {
        let committed = entry.commit_ms.map(|at| ago(at, offsets.source.as_of_ms));
        html! {
            td {
                (partition_link(&entry.topic, entry.partition))
                @if entry.pending { " " (badge("staged")) }
            }
            td.num { (number(entry.offset)) }
            (lags(entry.lag, entry.lag_to_last_stable, entry.only_markers_left))
            @if !is_share { td { (or_unavailable(committed)) } }
        }
    });
    let headings = [
        "Partition",
        "#Offset",
        "#Lag to high watermark",
        "#Lag to last stable",
        "Committed",
    ];
    let (title, columns, empty) = if is_share {
        ("Start offsets", 4, "The group has no start offsets.")
    } else {
        (
            "Committed offsets",
            5,
            "The group has committed no offsets.",
        )
    };
    let body = html! {
        (table(title, &headings[..columns], rows, empty))
        (pager(request, pluralize(offsets.matched, "offset"), offsets.next_page_token.as_ref()))
    };
    card(title, &body)
}

fn uncommitted(detail: &GroupDetail, is_share: bool) -> Markup {
    let kind = if is_share { "start" } else { "committed" };
    let title = format!("Assigned, without a {kind} offset");
    let rows = detail.uncommitted.iter().take(ROWS_SHOWN);
    let rows =
        rows.map(|it| html! { td { (topic_link(&it.topic)) } td { (ranges(&it.partitions)) } });
    html! {
        @if !detail.uncommitted.is_empty() {
            (table_card(&title, &["Topic", "Partitions"], rows, ""))
        }
    }
}

fn staged_offsets(offsets: &GroupOffsets) -> Markup {
    let rows = offsets.pending.iter().flat_map(|txn| {
        txn.offsets.iter().map(|entry| {
            let id = Some(&txn.transactional_id).filter(|it| !it.is_empty());
            html! {
                td { (partition_link(&entry.topic, entry.partition)) }
                td.num { (number(entry.offset)) }
                td { (or_unavailable(id.map(|id| txn_link(id)))) }
                td { (producer(txn.producer_id, txn.producer_epoch)) }
            }
        })
    });
    let headings = [
        "Partition",
        "#Offset",
        "Takes effect when this commits",
        "Producer",
    ];
    let empty = if offsets.source.unavailable.is_empty() {
        "No open transaction has staged offsets for this group."
    } else {
        "None were found, but the search is incomplete."
    };
    table_card("Staged offsets", &headings, rows.take(ROWS_SHOWN), empty)
}

fn members(detail: &GroupDetail) -> Markup {
    let rows = detail.members.iter().take(ROWS_SHOWN).map(|member| {
        let target = member
            .target_assignment
            .as_ref()
            .filter(|to| **to != member.assignment);
        html! {
            td.id { (member.client_id) }
            td.nowrap { (member.host) }
            td {
                (partitions(&member.assignment))
                @if let Some(target) = target {
                    div.muted { "target: " (partitions(target)) }
                }
            }
            td.id.muted {
                (member.member_id)
                @if let Some(instance) = &member.instance_id { div { "static: " (instance) } }
                @if let Some(epoch) = member.member_epoch {
                    div { (member.member_type) " protocol, epoch " (epoch) }
                }
            }
        }
    });
    let headings = ["Client id", "Host", "Assignment", "Member id"];
    let empty = detail
        .summary
        .member_count
        .map_or("Unavailable.", |_| "The group has no members.");
    table_card("Members", &headings, rows, empty)
}
