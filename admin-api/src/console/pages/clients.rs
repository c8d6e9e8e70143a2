//! The console's client inventory, which is also the home page of a proxy.

use std::collections::BTreeSet;

use axum::response::Response;
use maud::{Markup, html};

use super::cluster;
use crate::client::{ClientList, KafkaClient};
use crate::console::components::{
    ago, badge, heading, missing_brokers, notice, pager, search, table, truncated_list,
};
use crate::console::layout::{CLIENTS, Page, render};
use crate::console::page_request::PageRequest;
use crate::console::text::{duration, number, pluralize, truncate};
use crate::model::age;

const SHOWN_MAX: usize = 200;
const HEADINGS: [&str; 5] = ["Client", "Principal", "Writes", "Reads", "APIs"];

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let mut list: ClientList = request.get("clients").await?;
        let text = request.param("id_contains").unwrap_or_default();
        list.clients
            .retain(|it| it.identity.client_id.contains(text));
        let rows = list
            .clients
            .iter()
            .take(SHOWN_MAX)
            .map(|it| row(it, list.as_of_ms));
        let total = match list.clients.len() {
            count @ ..=SHOWN_MAX => pluralize(count, "client"),
            count => format!("The first {SHOWN_MAX} of {} clients", number(count)),
        };
        let period = duration(age(list.since_ms, list.as_of_ms));
        let body = html! {
            (heading("Clients", &format!("What each client has requested in the last {period}.")))
            (missing_brokers(&list.missing_brokers))
            @if list.evicted > 0 {
                (notice("warn", &html! {
                    "The inventory is full, and has evicted "
                    (pluralize(list.evicted, "client")) "."
                }))
            }
            (search(&request, "Id contains", "id_contains"))
            .card {
                (table("Clients", &HEADINGS, rows, "No clients."))
                (pager(&request, total, None))
            }
            @if request.is_proxy() { #faults { (cluster::faults(&request.get("health").await?)) } }
            p.muted {
                a href="/api/v1/clients" download="clients.json" { "Download the inventory" }
                " for " code { "fencepost assess --clients" } "."
            }
        };
        Ok(Page::live("Clients", body))
    };
    render(&request, CLIENTS, page).await
}

fn names(label: &str, names: &BTreeSet<String>) -> Markup {
    let show = |name: &&String| html! { span.muted { (label) } span.id { (name) } };
    html! { @if !names.is_empty() { (truncated_list(&Vec::from_iter(names), 3, show)) } }
}

fn row(client: &KafkaClient, now_ms: i64) -> Markup {
    let it = &client.identity;
    html! {
        td {
            @if it.client_id.is_empty() { span.muted { "(no id)" } }
            span.id { (it.client_id) }
            .muted { (truncate(&it.software, 40)) " " (truncate(&it.software_version, 40)) }
            .muted { "seen " (ago(client.last_seen_ms, now_ms)) }
            @if client.truncated { (badge("truncated")) }
        }
        td {
            span.id { (it.principal) }
            .muted { (it.sasl_mechanism) (names("", &client.addresses)) }
        }
        td {
            (names("", &client.produced_topics))
            (names("transactional id ", &client.transactional_ids))
            @for acks in &client.acks {
                .muted { "acks=" @if *acks < 0 { "all" } @else { (acks) } }
            }
        }
        td {
            (names("", &client.consumed_topics))
            (names("group ", &client.groups))
            @for level in &client.isolation_levels { .muted { (level) } }
        }
        td.prose {
            @for api in &client.apis {
                span.nowrap {
                    (api.name)
                    span.muted {
                        " v" (api.min_version)
                        @if api.max_version > api.min_version { "–" (api.max_version) }
                    }
                } " "
            }
        }
    }
}
