//! The console's cluster page: brokers, the slots (partitions of coordinator state) and shards
//! (sets of topic partitions) that each owns, injected faults, and the files that brokers write for
//! each other.

use std::collections::BTreeMap;

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{
    ago, badge, card, group_link, heading, or_unavailable, pager, partition_link, partitions,
    producer, prose, table, table_card, truncated_list, txn_link,
};
use crate::console::layout::{CLUSTER, Page, TRANSACTIONS, render};
use crate::console::page_request::{PageRequest, optional, url};
use crate::console::text::{duration, number, or_dash, pluralize, ranges, size};
use crate::model::{
    Balance, Cluster, ClusterHealth, ClusterMember, Fences, MarkerQueue, ProducerIds,
};
use crate::views::FetchedBytes;

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        if request.is_polled() {
            let (cluster, health): (Cluster, _) =
                tokio::try_join!(request.get("cluster"), request.get("health"))?;
            let id = format!("Cluster id {}", cluster.cluster_id);
            let body = html! { (heading("Cluster", &id)) (brokers(&cluster, &health)) };
            return Ok(Page::live("Cluster", body));
        }
        let page_token = request.query().filter(|it| it.0 == "page_token");
        let fences_url = url("fences", page_token.chain([("page_size", "20")]));
        let (cluster, balance, health, queue, fence_page, ids) = tokio::try_join!(
            async { optional(request.get::<Cluster>("cluster").await) },
            async { optional(request.get::<Balance>("cluster/moves").await) },
            request.get::<ClusterHealth>("health"),
            request.get::<MarkerQueue>("marker-queue?page_size=50"),
            request.get::<Fences>(&fences_url),
            request.get::<ProducerIds>("producer-ids"),
        )?;
        let id = cluster
            .as_ref()
            .map(|it| format!("Cluster id {}", it.cluster_id));
        let body = html! {
            (heading("Cluster", &id.unwrap_or_default()))
            @if let Some(cluster) = &cluster {
                (brokers(cluster, &health)) (racks(cluster, &health)) (ownership(cluster))
            }
            @if let Some(it) = health.brokers.iter().find_map(|it| it.durability.as_ref()) {
                p.notice.info { "Durability: " (it) "." }
            }
            @if let Some(it) = balance.filter(|it| !it.brokers.is_empty()) { (load(&it)) }
            @if health.brokers.iter().any(|it| it.archive.is_some()) { (archive(&health)) }
            #faults { (faults(&health)) }
            (marker_queue(&queue))
            (fences(&request, &fence_page))
            (id_blocks(&ids))
        };
        Ok(Page::live("Cluster", body))
    };
    render(&request, CLUSTER, page).await
}

fn health_label<'a>(member: &'a ClusterMember, health: &ClusterHealth) -> &'a str {
    let member_health = health.brokers.iter().find(|it| it.broker == member.broker);
    match member_health.map(|it| &it.problems) {
        _ if member.state != "alive" => &member.state,
        None if health.source.is_polled() => "responding",
        None => "unreachable",
        Some(problems) if problems.iter().any(|it| it.failed) => "not ready",
        Some(problems) if problems.is_empty() => "healthy",
        Some(_) => "degraded",
    }
}

pub(super) fn brokers(cluster: &Cluster, health: &ClusterHealth) -> Markup {
    let rows = cluster.members.iter().map(|member| {
        html! {
            td.nowrap {
                "Broker " (member.broker)
                @if Some(member.broker) == cluster.controller { " " (badge("controller")) }
            }
            td { (badge(health_label(member, health))) }
            td.mono { @for (name, address) in &member.listeners { div { (name) "://" (address) } } }
            td { (or_unavailable(member.version.as_ref())) }
            td.num {
                // Topics may be hidden.
                @if !cluster.source.unavailable.is_empty() { "at least " }
                (number(member.partitions))
            }
        }
    });
    // A leading `#` marks a numeric column.
    let headings = [
        "Broker",
        "Health",
        "Listeners",
        "Version",
        "#Partitions led",
    ];
    table_card("Brokers", &headings, rows, "No broker has registered.")
}

fn racks(cluster: &Cluster, health: &ClusterHealth) -> Markup {
    let mut racks = BTreeMap::<&str, Vec<&ClusterMember>>::new();
    for member in &cluster.members {
        member
            .rack
            .as_ref()
            .inspect(|it| racks.entry(it).or_default().push(member));
    }
    let rows = racks.iter().map(|(rack, members)| {
        let ids: Vec<_> = members.iter().map(|it| it.broker.cast_unsigned()).collect();
        let own = health.brokers.iter();
        let own = own.filter(|it| ids.contains(&it.broker.cast_unsigned()));
        let fetched = own.filter_map(|it| it.fetched_bytes);
        let total = |part: fn(FetchedBytes) -> u64| size(fetched.clone().map(part).sum::<u64>());
        html! {
            td.id { (rack) }
            td { (ranges(&ids)) }
            td.num { (number(members.iter().map(|it| it.partitions).sum::<usize>())) }
            td.num { (total(|it| it.same_rack)) }
            td.num { (total(|it| it.other_rack)) }
            td.num { (total(|it| it.unknown_rack)) }
        }
    });
    let headings = [
        "Rack",
        "Brokers",
        "#Partitions led",
        "#Fetched within it",
        "#From other racks",
        "#Without client.rack",
    ];
    let body = html! {
        (table("Racks", &headings, rows, ""))
        p.notice.info { "The bytes count from the start of each running broker." }
    };
    html! { @if !racks.is_empty() { (card("Racks", &body)) } }
}

fn ownership(cluster: &Cluster) -> Markup {
    let rows = cluster.members.iter().map(|member| {
        html! {
            td.nowrap { "Broker " (member.broker) }
            @for owned in [&member.txn_slots, &member.group_slots, &member.shards] {
                td {
                    strong { (owned.len()) }
                    @if !owned.is_empty() { " " span.muted { "(" (ranges(owned)) ")" } }
                }
            }
        }
    });
    let headings = ["Owner", "Transaction slots", "Group slots", "Shards"];
    let body = html! {
        (table("Ownership", &headings, rows, "Nothing is assigned."))
        @if !cluster.pending_moves.is_empty() {
            p.notice.warn { "Waiting for a new owner: " (cluster.pending_moves.join(", ")) }
        }
        @for note in &cluster.notes { p.notice.info { (prose(note)) } }
    };
    card("Ownership", &body)
}

fn load(balance: &Balance) -> Markup {
    const SHOWN_MAX: usize = 50;
    let brokers = balance.brokers.iter().map(|it| {
        html! {
            td.nowrap { "Broker " (it.broker) }
            td.num { (size(it.bytes_per_second)) "/s" }
            td.num { (number(it.requests_per_second)) "/s" }
            td.num { (number(it.pinned_partitions)) }
        }
    });
    let headings = [
        "Broker",
        "#Written and read",
        "#Requests",
        "#Pinned partitions",
    ];
    let body = html! {
        (table("Load", &headings, brokers, ""))
        @if balance.misplaced_partitions > 0 {
            p.notice.info {
                "A rebalance would help. " code { "fencepost cluster rebalance" } " would copy "
                (pluralize(balance.misplaced_partitions, "partition")) "."
            }
        }
    };
    let mut moves: Vec<_> = balance.moves.iter().collect();
    moves.sort_by_key(|it| (it.problem.is_none(), it.copied_bytes == 0));
    let moves = moves.into_iter().take(SHOWN_MAX).map(|it| {
        html! {
            td { (partition_link(&it.topic, it.partition.cast_signed())) }
            td.nowrap { "Broker " (it.from) }
            td.nowrap { "Broker " (it.to) }
            td.num { (size(it.copied_bytes)) " of " (size(it.bytes)) }
            td {
                @if it.cancelled { (badge("cancelled")) " " }
                @if let Some(problem) = &it.problem { (problem) }
            }
        }
    });
    let title = format!("Moves in progress: {}", number(balance.moves.len()));
    let headings = ["Partition", "From", "To", "#Copied", "Remark"];
    html! {
        (card("Load", &body))
        @if !balance.moves.is_empty() { (table_card(&title, &headings, moves, "")) }
    }
}

fn archive(health: &ClusterHealth) -> Markup {
    let rows = health.brokers.iter().filter_map(|broker| {
        let usage = broker.archive.as_ref()?;
        let problem = |name| broker.problems.iter().find(|it| it.name == name);
        let problem = problem("damage").or_else(|| problem("archive"));
        Some(html! {
            td.nowrap { "Broker " (broker.broker) }
            @for bytes in [usage.local_bytes, usage.remote_bytes, usage.backlog_bytes] {
                td.num { (size(bytes)) }
            }
            td {
                @if let Some(it) = problem { (badge("degraded")) " " (it.reason) }
                @else { (badge("healthy")) }
            }
        })
    });
    let headings = [
        "Broker",
        "#In the database",
        "#In the archive",
        "#Backlog",
        "Status",
    ];
    table_card("Archive", &headings, rows, "")
}

pub(super) fn faults(health: &ClusterHealth) -> Markup {
    let rows = health.brokers.iter().flat_map(|broker| {
        broker.faults.iter().map(|fault| {
            let rule = serde_json::json!(fault.rule);
            let fields = rule.as_object().into_iter().flatten();
            html! {
                td.nowrap {
                    @if broker.broker >= 0 { "Broker " (broker.broker) ", fault " } (fault.id)
                }
                td { (badge(&fault.rule.kind)) }
                td.id {
                    @for (name, value) in fields.filter(|it| it.0 != "kind") {
                        (name) "=" (value.to_string()) " "
                    }
                }
                td.num { (number(fault.fired)) }
                td { (ago(fault.since_ms, health.source.as_of_ms)) }
            }
        })
    });
    let headings = ["Fault", "Kind", "Rule", "#Fired", "Injected"];
    table_card("Active faults", &headings, rows, "No fault is injected.")
}

/// The transaction markers that coordinators have queued for other brokers to write.
fn marker_queue(queue: &MarkerQueue) -> Markup {
    let rows = queue.entries.iter().map(|entry| {
        html! {
            td.nowrap { "Broker " (entry.to) }
            td {
                @if let Some(id) = &entry.transactional_id { (txn_link(id)) }
                @else { (producer(entry.producer_id, entry.record_epoch)) }
            }
            td {
                @if let Some(error) = &entry.error { (badge("unreadable")) " " (error) }
                @else if entry.done { "confirmed" }
                @else if entry.commit == Some(true) { (badge("commit marker")) }
                @else { (badge("abort marker")) }
            }
            td { (partitions(&entry.partitions)) }
            td { (truncated_list(&entry.groups, 3, |group| group_link(group))) }
            td.nowrap { (entry.age_ms.map(duration).unwrap_or_default()) }
        }
    });
    let title = format!(
        "Marker queue: {} waiting",
        number(queue.waiting + queue.not_shown)
    );
    let headings = [
        "Queued for",
        "Transaction",
        "Status",
        "Partitions",
        "Groups",
        "Age",
    ];
    table_card(
        &title,
        &headings,
        rows,
        "No markers are waiting for another broker.",
    )
}

/// The lowest epoch that each fenced producer may still use, as each broker has published it.
fn fences(request: &PageRequest, page: &Fences) -> Markup {
    let rows = page.brokers.iter().flat_map(|file| {
        file.fences.iter().map(|fence| {
            let id = fence.producer_id.to_string();
            html! {
                td.nowrap { "Broker " (file.broker) }
                td.mono { a href=(url(TRANSACTIONS.1, [("producer_id", &*id)])) { (id) } }
                td.num { (fence.producer_epoch) }
                td { @if let Some(at_ms) = fence.seen_ms { (ago(at_ms, page.source.as_of_ms)) } }
            }
        })
    });
    let headings = [
        "Published by",
        "Producer",
        "#Lowest accepted epoch",
        "Last raised or used",
    ];
    let count: usize = page.brokers.iter().map(|it| it.count).sum();
    let body = html! {
        @for error in page.brokers.iter().filter_map(|it| it.error.as_ref()) {
            p.notice.bad { (error) }
        }
        (table("Fences", &headings, rows, "No producer is fenced."))
        @if count > 0 { (pager(request, pluralize(count, "fence"), page.next_page_token.as_ref())) }
    };
    card("Fences", &body)
}

fn id_blocks(ids: &ProducerIds) -> Markup {
    let rows = ids.brokers.iter().map(|block| {
        html! {
            td.nowrap { "Broker " (block.broker) }
            td.mono { (block.first_producer_id) }
            td.mono {
                @if let Some(next) = block.next_producer_id { (next) }
                @if let Some(error) = &block.error { (badge("unreadable")) " " (error) }
            }
            td.num { (or_dash(block.reserved)) }
        }
    });
    let headings = [
        "Broker",
        "First id",
        "Next block starts at",
        "#Reserved ids",
    ];
    table_card(
        "Producer id blocks",
        &headings,
        rows,
        "No broker has reserved producer ids yet.",
    )
}
