//! The console's configuration page: each config of the responding broker, and where it was set.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{badge, heading, search, table_card};
use crate::console::layout::{CONFIG, Page, show};
use crate::console::page_request::PageRequest;
use crate::model::Config;
use crate::views::ConfigEntry;

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let config: Config = request.get("config").await?;
        let part = request.param("key").unwrap_or_default().to_lowercase();
        let matching = config.configs.iter().filter(|it| it.key.contains(&part));
        let (defaults, set): (Vec<_>, Vec<_>) = matching.partition(|it| it.origin == "default");
        let lead = format!(
            "Of broker {}. Secrets are never shown.",
            config.source.broker
        );
        let headings = ["Key", "Value", "Description"];
        let body = html! {
            (heading("Configuration", &lead))
            (search(&request, "Key contains", "key"))
            (table_card("Set explicitly", &headings, set.into_iter().map(row), "None."))
            (table_card("Defaults", &headings, defaults.into_iter().map(row), "None."))
        };
        Ok(Page::fixed("Configuration", body))
    };
    show(&request, CONFIG, page).await
}

fn row(it: &ConfigEntry) -> Markup {
    html! {
        td.key-name { span.id { (it.key) } }
        td.key-value {
            @match it.value.as_deref() {
                _ if it.ignored => { (badge("ignored")) }
                None => { span.muted { "hidden" } }
                Some("") => { span.muted { "not set" } }
                Some(value) => { span.id { (value) } }
            }
            @if it.origin != "default" { .muted { (it.origin) } }
        }
        td.wide.muted {
            // Descriptions mark code with backticks.
            @for (index, part) in it.description.split('`').enumerate() {
                @if index % 2 == 1 { code { (part) } } @else { (part) }
            }
        }
    }
}
