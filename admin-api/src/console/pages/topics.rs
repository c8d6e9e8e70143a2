//! The console's pages for the list of topics and for one topic. Offsets past the last stable
//! offset are shown as *held back* from `read_committed` consumers.

use axum::response::Response;
use maud::{Markup, html};

use super::groups;
use crate::console::charts::offset_bar;
use crate::console::components::{
    badge, card, detail_heading, heading, labeled_values, pager, partition_link, search, table,
    table_card, topic_link,
};
use crate::console::layout::{Page, TOPICS, TRANSACTIONS, render};
use crate::console::page_request::{PageRequest, url};
use crate::console::text::{number, pluralize};
use crate::model::{GroupList, TopicDetail, TopicList};
use crate::params::encode_segment;
use crate::views::{LedPartition, Topic};

pub(crate) async fn list(request: PageRequest) -> Response {
    let page = async {
        let path = request.url_with_params("topics", &["name_contains", "page_size", "page_token"]);
        let list: TopicList = request.get(&path).await?;
        let rows = list.topics.iter().map(|summary| {
            html! {
                td {
                    (topic_link(&summary.topic.name))
                    @if summary.topic.mirror { " " (badge("mirror")) }
                    @if summary.unavailable_count > 0 { " " (badge("partly unavailable")) }
                }
                td.num { (number(summary.topic.partition_count)) }
                td.num { (number(summary.offsets)) }
                td.num { (held_back(summary.held_back)) }
            }
        });
        // `#` marks a column of numbers.
        let headings = ["Topic", "#Partitions", "#Offsets", "#Held back"];
        let body = html! {
            (heading("Topics", "Offset counts include transaction markers and aborted records."))
            (search(&request, "Name contains", "name_contains"))
            .card {
                (table("Topics", &headings, rows, "No topics found."))
                (pager(&request, pluralize(list.matched, "topic"), list.next_page_token.as_ref()))
            }
        };
        Ok(Page::live("Topics", body))
    };
    render(&request, TOPICS, page).await
}

fn held_back(offsets: i64) -> Markup {
    html! { span.held[offsets > 0] { (number(offsets)) } }
}

pub(super) fn mirror_notice(topic: &Topic) -> Markup {
    html! {
        @if topic.mirror {
            p.notice.special {
                strong { "This is a mirror topic. " } code { "fencepost mirror" }
                " fills it from another cluster, and producers cannot write to it."
            }
        }
    }
}

pub(crate) async fn detail_page(request: PageRequest) -> Response {
    let page = async {
        let name = request.path_param("topic");
        let path = format!("topics/{}", encode_segment(name));
        let (path, groups_url) = (
            request.url_with_params(&path, &["page_size", "page_token"]),
            url("groups", [("topic", name)]),
        );
        let (detail, consumers) = tokio::try_join!(
            request.get::<TopicDetail>(&path),
            request.get::<GroupList>(&groups_url)
        )?;
        let (summary, topic) = (&detail.summary, &detail.summary.topic);
        let configs = topic.configs.iter();
        let configs = configs.map(|(key, value)| html! { td.mono { (key) } td.id { (value) } });
        let body = html! {
            (detail_heading(&html! { a href=(TOPICS.1) { (TOPICS.0) } }, name, &html! {
                @if topic.mirror { (badge("mirror")) }
                a.button href=(url(TRANSACTIONS.1, [("topic", name)])) { "Open transactions" }
            }))
            .banners {
                (mirror_notice(topic))
                @if summary.unavailable_count > 0 {
                    p.notice.bad {
                        "Unavailable: " (pluralize(summary.unavailable_count, "partition"))
                    }
                }
            }
            (labeled_values("stats", &[
                ("Partitions", &number(topic.partition_count)),
                ("Offsets", &number(summary.offsets)),
                ("Held back", &held_back(summary.held_back)),
                ("Groups", &number(consumers.matched)),
            ]))
            (partition_table(&request, &detail))
            (card("Groups", &groups::group_table(&consumers, "No group reads this topic.")))
            (table_card("Configs", &["Key", "Value"], configs, "The broker's defaults apply."))
        };
        Ok(Page::live(name, body))
    };
    render(&request, TOPICS, page).await
}

fn partition_table(request: &PageRequest, detail: &TopicDetail) -> Markup {
    let topic = &detail.summary.topic;
    let row = |entry: &LedPartition| {
        html! {
            td { (partition_link(&topic.name, entry.partition)) }
            td.num { (entry.leader) }
            td.drawing {
                (offset_bar(entry.log_start_offset, entry.last_stable_offset, entry.high_watermark))
            }
            td.num { (number(entry.log_start_offset)) }
            td.num { (number(entry.last_stable_offset)) }
            td.num { (number(entry.high_watermark)) }
            td.num { (held_back(entry.high_watermark - entry.last_stable_offset)) }
        }
    };
    let headings = [
        "Partition",
        "#Leader",
        "Log",
        "#Log start",
        "#Last stable",
        "#High watermark",
        "#Held back",
    ];
    let (rows, total) = (detail.partitions.iter().map(row), topic.partition_count);
    let body = html! {
        (table("Partitions", &headings, rows, "No partition is available."))
        (pager(request, pluralize(total, "partition"), detail.next_page_token.as_ref()))
    };
    card("Partitions", &body)
}
