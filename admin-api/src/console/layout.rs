//! The page layout: the HTML document, its response headers, the navigation and the banners.

use std::fmt::Write as _;

use axum::http::StatusCode;
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Markup, html};

use super::components::{badge, missing_brokers, notice};
use super::page_request::{PageError, PageRequest, url};
use super::text::{capitalize, pluralize};
use crate::model::ClusterHealth;

pub(super) const CSP: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// An entry of the navigation: its name and path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Section(pub(super) &'static str, pub(super) &'static str);

pub(super) const OVERVIEW: Section = Section("Overview", "/");
pub(super) const STUCK: Section = Section("Stuck consumers", "/ui/stuck");
pub(super) const TRANSACTIONS: Section = Section("Transactions", "/ui/transactions");
pub(super) const TOPICS: Section = Section("Topics", "/ui/topics");
pub(super) const GROUPS: Section = Section("Groups", "/ui/groups");
pub(super) const CLIENTS: Section = Section("Clients", "/ui/clients");
pub(super) const CLUSTER: Section = Section("Cluster", "/ui/cluster");
pub(super) const AUDIT: Section = Section("Audit log", "/ui/audit");
pub(super) const CONFIG: Section = Section("Configuration", "/ui/config");
const SECTIONS: [Section; 9] = [
    OVERVIEW,
    STUCK,
    TRANSACTIONS,
    TOPICS,
    GROUPS,
    CLIENTS,
    CLUSTER,
    AUDIT,
    CONFIG,
];

pub(super) struct Page {
    title: String,
    body: Markup,
    /// Whether the console's script refreshes the page periodically.
    is_live: bool,
}

impl Page {
    pub(super) fn live(title: &str, body: Markup) -> Self {
        Self {
            is_live: true,
            ..Self::fixed(title, body)
        }
    }

    pub(super) fn fixed(title: &str, body: Markup) -> Self {
        Self {
            title: title.to_owned(),
            body,
            is_live: false,
        }
    }
}

/// Escapes characters that are invisible or reorder the surrounding text, as `\u{...}`. The
/// templates contain none, so this is applied to the whole document and misses no field.
fn escape_invisible(html: &str) -> String {
    let mut escaped = String::with_capacity(html.len());
    for c in html.chars() {
        let is_format = matches!(
            c,
            '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        );
        if c.is_control() || is_format {
            // Writing to a string cannot fail.
            write!(escaped, "{}", c.escape_unicode()).unwrap_or_default();
        } else {
            escaped.push(c);
        }
    }
    escaped
}

pub(super) fn document(status: u16, title: &str, body: &Markup) -> Response {
    let html = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { (title) " · Fencepost" }
                link rel="icon" href="/ui/icon.svg";
                link rel="stylesheet" href="/ui/console.css";
                script src="/ui/console.js" {}
            }
            body { (body) }
        }
    };
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, CSP),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        // With `no-referrer`, forms would be sent with `Origin: null`.
        (REFERRER_POLICY, "same-origin"),
    ];
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, headers, escape_invisible(&html.0)).into_response()
}

pub(super) fn brand() -> Markup {
    html! { a.brand href="/" { img src="/ui/icon.svg" alt="" width="26" height="26"; "Fencepost" } }
}

fn sidebar(request: &PageRequest, current: Section, is_live: bool) -> Markup {
    let is_served = |section: &Section| match *section {
        AUDIT => true,
        CLIENTS => !request.is_polled(),
        _ => !request.is_proxy(),
    };
    html! {
        header.sidebar {
            (brand())
            nav aria-label="Main" {
                @for section in SECTIONS.into_iter().filter(is_served) {
                    a href=(section.1) aria-current=[(section == current).then_some("page")] {
                        (section.0)
                    }
                }
            }
            .tools {
                @if is_live { button #pause type="button" hidden { "Pause updates" } }
                button #theme type="button" hidden { "Switch theme" }
                @if let Some(grant) = &request.grant {
                    @if let Some(person) = &grant.person {
                        p.person { span.id title=(person) { (person) } (badge(grant.role.name())) }
                    }
                    form method="post" action="/ui/sign-out" { button { "Sign out" } }
                }
            }
        }
    }
}

fn banners(request: &PageRequest, health: &ClusterHealth) -> Markup {
    let faults_page = if request.is_proxy() { CLIENTS } else { CLUSTER };
    let faults: usize = health.brokers.iter().map(|it| it.faults.len()).sum();
    html! {
        @if faults > 0 {
            (notice("warn", &html! {
                strong { "Fault injection is active. " }
                a href={ (faults_page.1) "#faults" } { (pluralize(faults, "fault")) }
                " can make requests fail on purpose."
            }))
        }
        (missing_brokers(&health.missing_brokers))
        @for reason in &health.source.unavailable {
            p.notice.warn { strong { "Incomplete. " } (capitalize(reason)) "." }
        }
        @for broker in &health.brokers {
            @for check in &broker.problems {
                (notice(if check.failed { "bad" } else { "warn" }, &html! {
                    strong {
                        @if request.is_proxy() { "The proxy" } @else { "Broker " (broker.broker) }
                        @if check.failed { " is not ready. " } @else { " is degraded. " }
                    }
                    (capitalize(&check.reason)) "."
                }))
            }
        }
    }
}

fn error_page(request: &PageRequest, section: Section, error: &PageError) -> Page {
    let name = request.path_param("id");
    let body = html! {
        header.heading { h1 { (error.title) } }
        section.card.padded {
            p { (capitalize(&error.detail)) "." }
            @if error.status == 404 && section == TRANSACTIONS {
                p.muted {
                    "An id exists once a producer initializes it, and expires when it is unused \
                     for " code { "transactional.id.expiration.ms" } ". Ids are case-sensitive."
                }
            }
            @if matches!(error.status, 409 | 412) {
                p.muted { "Nothing was changed. Check the current state before you try again." }
            }
            .actions {
                a.button.primary href=(section.1) { "Go to " (section.0.to_lowercase()) }
                @if error.status == 404 && !name.is_empty() {
                    a.button href=(url(section.1, [("id_contains", name)])) {
                        "Search for similar ids"
                    }
                }
            }
        }
    };
    Page {
        // A broker that is loading or taking over responds a moment later.
        is_live: error.status == 503 && request.is_get(),
        ..Page::fixed(&error.title, body)
    }
}

/// Renders a page, or the reason why it cannot be shown.
pub(super) async fn render(
    request: &PageRequest,
    section: Section,
    page: impl Future<Output = Result<Page, PageError>>,
) -> Response {
    let (page, health) = tokio::join!(Box::pin(page), request.get::<ClusterHealth>("health"));
    let (status, page) = match page {
        Ok(page) => (200, page),
        Err(error) => (error.status, error_page(request, section, &error)),
    };
    let body = html! {
        a.skip href="#main" { "Skip to content" }
        (sidebar(request, section, page.is_live))
        #stale .notice.bad role="status" hidden {
            @if request.is_polled() { "The console" }
            @else if request.is_proxy() { "The proxy" }
            @else { "The broker" }
            " is not responding. This page is out of date."
        }
        main #main {
            .banners { @if let Ok(health) = &health { (banners(request, health)) } }
            (page.body)
            @if let Ok(health) = &health {
                footer {
                    @if !request.allows_actions() { "Read-only · " }
                    @if request.is_polled() { "Polled at " }
                    @else if request.is_proxy() { "Proxy · " }
                    @else { "Broker " (health.source.broker) " · " }
                    (health.source.as_of) " · "
                    a href="/openapi.json" { "OpenAPI" } " · " a href="/metrics" { "Metrics" }
                }
            }
        }
    };
    document(status, &page.title, &body)
}
