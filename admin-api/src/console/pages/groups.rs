//! The console's pages for the list of consumer groups and for one group. Offsets from
//! TxnOffsetCommit are shown as *staged* until their transaction ends.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{
    ago, badge, card, detail_heading, group_link, heading, labeled_values, missing_brokers, pager,
    partition_link, partitions, producer, search, table, table_card, topic_link, truncated_list,
    txn_link,
};
use crate::console::layout::{GROUPS, Page, render};
use crate::console::page_request::PageRequest;
use crate::console::text::{number, or_dash, pluralize};
use crate::model::{GroupDetail, GroupList, GroupOffsets};
use crate::params::encode_segment;

const ROWS_SHOWN: usize = 100;

pub(crate) async fn list(request: PageRequest) -> Response {
    let page = async {
        let path = request.url_with_params(
            "groups",
            &["id_contains", "topic", "page_size", "page_token"],
        );
        let list: GroupList = request.get(&path).await?;
        let subtitle = "Lag counts offsets, including transaction markers. A read_committed \
                    consumer can read only to the last stable offset.";
        let body = html! {
            (heading("Groups", subtitle))
            (search(&request, "Id contains", "id_contains"))
            .banners { (missing_brokers(&list.missing_brokers)) }
            .card {
                (group_table(&list, "No groups found."))
                (pager(&request, pluralize(list.matched, "group"), list.next_page_token.as_ref()))
            }
        };
        Ok(Page::live("Groups", body))
    };
    render(&request, GROUPS, page).await
}

/// The two lag cells. The first is highlighted if only a transaction holds the group back.
fn lags(lag: Option<i64>, to_stable: Option<i64>) -> Markup {
    html! {
        td.num { span.held[lag > to_stable && to_stable == Some(0)] { (or_dash(lag)) } }
        td.num { (or_dash(to_stable)) }
    }
}

pub(super) fn group_table(list: &GroupList, empty: &str) -> Markup {
    let rows = list.groups.iter().map(|group| {
        html! {
            td { (group_link(&group.group)) }
            td { (badge(&group.state)) @if group.pending_count > 0 { " " (badge("staged")) } }
            td { (group.group_type) }
            td { (truncated_list(&group.topics, 3, |topic| topic_link(topic))) }
            td.num { (number(group.member_count)) }
            (lags(group.lag, group.lag_to_last_stable))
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
        let (detail, offsets) = tokio::try_join!(
            request.get::<GroupDetail>(&path),
            request.get::<GroupOffsets>(&offsets)
        )?;
        let summary = &detail.summary;
        let body = html! {
            (detail_heading(&html! { a href=(GROUPS.1) { (GROUPS.0) } }, id, &html! {
                (badge(&summary.state))
                span.muted { "Coordinator: broker " (summary.coordinator) }
                span.muted { "Type: " (summary.group_type) }
                @if let Some(name) = &detail.protocol { span.muted { "Assignor: " (name) } }
                @if let Some(epoch) = detail.group_epoch { span.muted { "Epoch: " (epoch) } }
            }))
            (labeled_values("stats", &[
                ("Members", &number(summary.member_count)),
                ("Lag to high watermark", &or_dash(summary.lag)),
                ("Lag to last stable offset", &or_dash(summary.lag_to_last_stable)),
                ("Staging transactions", &number(summary.pending_count)),
            ]))
            (committed_offsets(&request, &offsets))
            (staged_offsets(&offsets))
            (members(&detail))
        };
        Ok(Page::live(id, body))
    };
    render(&request, GROUPS, page).await
}

fn committed_offsets(request: &PageRequest, offsets: &GroupOffsets) -> Markup {
    let rows = offsets.offsets.iter().map(|entry| {
        html! {
            td {
                (partition_link(&entry.topic, entry.partition))
                @if entry.pending { " " (badge("staged")) }
            }
            td.num { (number(entry.offset)) }
            (lags(entry.lag, entry.lag_to_last_stable))
            td { @if let Some(at_ms) = entry.commit_ms { (ago(at_ms, offsets.source.as_of_ms)) } }
        }
    });
    let headings = [
        "Partition",
        "#Offset",
        "#Lag to high watermark",
        "#Lag to last stable",
        "Committed",
    ];
    let body = html! {
        (table("Committed offsets", &headings, rows, "The group has committed no offsets."))
        (pager(request, pluralize(offsets.matched, "offset"), offsets.next_page_token.as_ref()))
    };
    card("Committed offsets", &body)
}

fn staged_offsets(offsets: &GroupOffsets) -> Markup {
    let rows = offsets.pending.iter().flat_map(|txn| {
        txn.offsets.iter().map(|entry| {
            html! {
                td { (partition_link(&entry.topic, entry.partition)) }
                td.num { (number(entry.offset)) }
                td { (txn_link(&txn.transactional_id)) }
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
    let empty = "No open transaction has staged offsets for this group.";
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
    table_card("Members", &headings, rows, "The group has no members.")
}
