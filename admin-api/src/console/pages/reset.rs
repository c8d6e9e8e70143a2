//! The console's forms for resetting a group's offsets: the choice of a position, a dry run that
//! prompts for a reason, and then the reset.

use axum::body::Bytes;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};

use super::abort::Confirmation;
use crate::console::components::{
    card, detail_heading, field, group_path, partition_link, select_field, table,
};
use crate::console::layout::{GROUPS, Page, render};
use crate::console::page_request::{PageError, PageRequest, parse_time, url};
use crate::console::text::{number, or_dash, pluralize};
use crate::model::{GroupSummary, OffsetReset};
use crate::params::encode_segment;

const PATH: &str = "/ui/reset";
const FIELDS: [&str; 5] = ["id", "to", "value", "topic", "partition"];

pub(super) fn form(request: &PageRequest, group: &GroupSummary) -> Markup {
    let targets = [
        ("", "Earliest"),
        ("latest", "Latest"),
        ("timestamp", "A time"),
        ("offset", "An offset"),
    ];
    let body = html! {
        @if !request.allows_actions() {
            p.empty { (request.read_only_note()) }
        } @else if group.member_count != Some(0) {
            p.empty { "Stop the group's consumers to reset its offsets." }
        } @else {
            form.filters method="post" action=(url(PATH, [("id", &*group.group)])) {
                (select_field(request, "Reset to", "to", &targets))
                (field(request, "Time (UTC) or offset", "value"))
                (field(request, "Only topic", "topic"))
                (field(request, "Only partition", "partition"))
                button.danger { "Reset offsets…" }
            }
        }
    };
    card("Reset offsets", &body)
}

fn parse_integer(text: &str) -> Result<i64, PageError> {
    let detail = format!("{text:?} is not an integer");
    // Pages show offsets with thousands separators.
    let parsed = text.trim().replace(',', "").parse();
    parsed.map_err(|_| PageError::new(400, "Invalid parameter", &detail))
}

pub(crate) async fn submit(request: PageRequest, body: Bytes) -> Response {
    // The first form sends the fields in its body, and the confirmation in its URL.
    let sent: Vec<(String, String)> = serde_urlencoded::from_bytes(&body).unwrap_or_default();
    let field = |name: &str| {
        let sent = sent.iter().find(|it| it.0 == name).map(|it| it.1.trim());
        request.param(name).or(sent).filter(|it| !it.is_empty())
    };
    let (confirmation, id) = (Confirmation::read(&body), request.path_param("id"));
    let result = async {
        let to = field("to").unwrap_or("earliest");
        let parse = if to == "timestamp" {
            parse_time
        } else {
            parse_integer
        };
        let body = serde_json::json!({
            "to": to,
            "value": field("value").map(parse).transpose()?,
            "topic": field("topic"),
            "partition": field("partition").map(parse_integer).transpose()?,
            "reason": confirmation.reason,
        });
        let (id, dry_run) = (encode_segment(id), !confirmation.has_reason());
        let path = format!("groups/{id}/offsets/reset?dry_run={dry_run}");
        request.post::<OffsetReset>(&path, body).await
    };
    let result = result.await;
    if result.as_ref().is_ok_and(|it| !it.dry_run) {
        return Redirect::to(&group_path(id)).into_response();
    }
    let action = url(
        PATH,
        FIELDS.iter().filter_map(|name| Some((*name, field(name)?))),
    );
    render(&request, GROUPS, async {
        let plan = result?;
        let form = confirmation.form(&action, "Reset offsets", &group_path(id), &plan.checks);
        Ok(dry_run_page(id, &plan, &form))
    })
    .await
}

fn dry_run_page(id: &str, plan: &OffsetReset, form: &Markup) -> Page {
    let rows = plan.offsets.iter().map(|it| {
        html! {
            td { (partition_link(&it.topic, it.partition)) }
            td.num { (or_dash(it.before)) }
            td.num { (number(it.after)) }
            td {
                @match it.before.map(|before| it.after.saturating_sub(before)) {
                    None => { "No earlier commit" }
                    Some(0) => { span.muted { "No change" } }
                    Some(count @ 1..) => { span.held { "Skips " (pluralize(count, "offset")) } }
                    Some(count) => { "Rereads " (pluralize(count.unsigned_abs(), "offset")) }
                }
            }
        }
    });
    let body = html! {
        (detail_heading(&html! { a href=(GROUPS.1) { (GROUPS.0) } }, id, &html! {}))
        section.card.problem.narrow {
            h2 { "Reset these offsets?" }
            p.padded {
                "This was a dry run, and nothing has changed yet. The start and end of each log \
                 are looked up again when you confirm."
            }
            @if let Some(warning) = &plan.warning { p.padded { strong { (warning) } } }
            (table("New offsets", &["Partition", "#Now", "#After", "Effect"], rows, ""))
            (form)
        }
    };
    Page::fixed("Reset offsets", body)
}
