//! The console's audit log page, which shows operators who ran each admin action and why.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{badge, heading, pager, table, time, txn_link};
use crate::console::layout::{AUDIT, Page, render};
use crate::console::page_request::PageRequest;
use crate::model::{Audit, AuditEntry};

pub(crate) async fn page(request: PageRequest) -> Response {
    let page = async {
        let audit: Audit = request
            .get(&request.url_with_params("audit", &["page_size", "page_token"]))
            .await?;
        let headings = [
            "Time (UTC)",
            "Action",
            "Target",
            "Reason",
            "Outcome",
            "From",
        ];
        let subtitle = if request.is_polled() {
            "The actions of this console. Kafka does not report those of other clients."
        } else if request.is_proxy() {
            "Changes to the faults of this proxy."
        } else {
            "Actions through the console and the admin API, and aborts through the Kafka protocol."
        };
        let body = html! {
            (heading("Audit log", subtitle))
            .card {
                (table("Audit log", &headings, audit.entries.iter().map(row), "No entries yet."))
                (pager(
                    &request,
                    "Each process keeps its last 1,000 entries until it stops, and logs them all.",
                    audit.next_page_token.as_ref(),
                ))
            }
        };
        Ok(Page::live("Audit log", body))
    };
    render(&request, AUDIT, page).await
}

fn row(entry: &AuditEntry) -> Markup {
    html! {
        td { (time(entry.at_ms)) }
        td.nowrap { (entry.action) }
        td {
            @match (&*entry.action, &entry.target) {
                ("abort" | "abort-dry-run" | "kafka-fence", Some(id)) => { (txn_link(id)) }
                (_, target) => { span.id { (target.as_deref().unwrap_or("–")) } }
            }
        }
        td.prose { (entry.reason.as_deref().unwrap_or("–")) }
        td.prose { @if entry.status >= 400 { (badge("failed")) " " } (entry.outcome) }
        td.mono {
            @if let Some(principal) = &entry.principal { div { span.id { (principal) } } }
            (entry.who.as_deref().unwrap_or("–"))
        }
    }
}
