//! The console's configuration page: each config of the responding broker, and where it was set.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{badge, heading, prose, search, table_card};
use crate::console::layout::{CONFIG, Page, render};
use crate::console::page_request::PageRequest;
use crate::model::Config;
use crate::views::ConfigEntry;

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let config: Config = request.get("config").await?;
        let substring = request.param("key").unwrap_or_default().to_lowercase();
        let matching = config
            .configs
            .iter()
            .filter(|it| it.key.contains(&substring));
        let (defaults, overrides): (Vec<_>, Vec<_>) =
            matching.partition(|it| it.origin == "default");
        let subtitle = match config.source.broker {
            ..0 => "Of one of the brokers. Secrets are never shown.".to_owned(),
            id => format!("Of broker {id}. Secrets are never shown."),
        };
        let has_descriptions = config.configs.iter().any(|it| !it.description.is_empty());
        let headings = &["Key", "Value", "Description"][..2 + usize::from(has_descriptions)];
        let row = |config| row(config, has_descriptions);
        let body = html! {
            (heading("Configuration", &subtitle))
            (search(&request, "Key contains", "key"))
            (table_card("Set explicitly", headings, overrides.into_iter().map(row), "None."))
            (table_card("Defaults", headings, defaults.into_iter().map(row), "None."))
        };
        Ok(Page::fixed("Configuration", body))
    };
    render(&request, CONFIG, page).await
}

fn row(config: &ConfigEntry, has_description: bool) -> Markup {
    html! {
        td.key-name { span.id { (config.key) } }
        td.key-value {
            @match config.value.as_deref() {
                _ if config.ignored => { (badge("ignored")) }
                None => { span.muted { "hidden" } }
                Some("") => { span.muted { "not set" } }
                Some(value) => { span.id { (value) } }
            }
            @if config.origin != "default" { .muted { (config.origin) } }
        }
        @if has_description {
            td.wide.muted { (prose(&config.description)) }
        }
    }
}
