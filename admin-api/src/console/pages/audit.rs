//! The console's audit log page, which shows operators who ran each admin action and why.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::components::{badge, heading, pager, table, time, txn_link};
use crate::console::layout::{AUDIT, Page, show};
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
        let lead = "Aborts, passes and fault changes through the console and the admin API.";
        let body = html! {
            (heading("Audit log", lead))
            .card {
                (table("Audit log", &headings, audit.entries.iter().map(row), "No entries yet."))
                (pager(
                    &request,
                    "Each broker keeps its last 1,000 entries until it stops, and logs them all.",
                    audit.next_page_token.as_ref(),
                ))
            }
        };
        Ok(Page::live("Audit log", body))
    };
    show(&request, AUDIT, page).await
}

fn row(it: &AuditEntry) -> Markup {
    html! {
        td { (time(it.at_ms)) }
        td.nowrap { (it.action) }
        td {
            @match (&*it.action, &it.target) {
                ("abort" | "abort-dry-run", Some(id)) => { (txn_link(id)) }
                (_, target) => { span.id { (target.as_deref().unwrap_or("–")) } }
            }
        }
        td.wide { (it.reason.as_deref().unwrap_or("–")) }
        td { @if it.status >= 400 { (badge("failed")) " " } (it.outcome) }
        td.mono { (it.who.as_deref().unwrap_or("–")) }
    }
}
