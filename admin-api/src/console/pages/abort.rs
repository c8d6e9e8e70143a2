//! The console's forms for aborting a transaction: a dry run that prompts for a reason, then the
//! abort. Both identify the displayed transaction, by its number within its transactional ID
//! (`txn_seq`), so neither can affect the producer's next one.

use axum::body::Bytes;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::checks::{Check, Verdict};
use crate::console::components::{
    badge, client, detail_heading, group_link, partition_link, producer, truncated_list, txn_path,
};
use crate::console::layout::{Page, STUCK, render};
use crate::console::page_request::{PageError, PageRequest, url};
use crate::console::text::{duration, number, pluralize};
use crate::model::{AbortOutcome, Discards};
use crate::params::encode_segment;

/// `verb` is `Abort` or `Commit`.
pub(super) fn form(verb: &str, path: &str, target: &[(&str, String)]) -> Markup {
    let action = url(path, target.iter().map(|(name, value)| (*name, &**value)));
    html! { form method="post" action=(action) { button.danger { (verb) " transaction…" } } }
}

/// A button that starts the dry run of aborting a transaction that its coordinator knows.
pub(super) fn button(id: &str, (pid, epoch): (i64, i16), txn_seq: u64) -> Markup {
    let target = [
        ("id", id.to_owned()),
        ("producer_id", pid.to_string()),
        ("producer_epoch", epoch.to_string()),
        ("txn_seq", txn_seq.to_string()),
    ];
    form("Abort", "/ui/abort", &target)
}

#[derive(Default, serde::Deserialize)]
pub(super) struct Confirmation {
    /// Absent in the first step.
    pub(super) reason: Option<String>,
    /// The worst result of a check that the user has accepted.
    accepted: Option<Verdict>,
}

fn check_list(checks: &[Check]) -> Markup {
    html! {
        h3 { "Checks" }
        ul.checks {
            @for check in checks {
                li {
                    (badge(check.result.name())) " " code { (check.name) } ": " (check.detail) "."
                }
            }
        }
    }
}

impl Confirmation {
    pub(super) fn read(body: &[u8]) -> Self {
        serde_urlencoded::from_bytes(body).unwrap_or_default()
    }

    /// Aborts, if the user has given a reason and accepted every check that does not hold.
    /// Otherwise does a dry run, which no check stops.
    pub(super) async fn abort<T: DeserializeOwned>(
        &self,
        request: &PageRequest,
        path: &str,
        body: Value,
    ) -> Result<T, PageError> {
        let post = async |query| request.post(&format!("{path}?{query}"), body.clone()).await;
        if self.has_reason() {
            let query = match self.accepted {
                Some(Verdict::Fails) => "force=true",
                Some(Verdict::Unknown) => "strict=false",
                Some(Verdict::Holds) | None => "strict=true",
            };
            match post(query).await {
                Err(error) if !error.checks.is_empty() => {}
                outcome => return outcome,
            }
        }
        post("dry_run=true&force=true").await
    }

    pub(super) fn has_reason(&self) -> bool {
        self.reason.as_ref().is_some_and(|it| !it.trim().is_empty())
    }

    /// The form that shows the checks, asks for the reason, and posts it to `action`.
    pub(super) fn form(
        &self,
        action: &str,
        label: &str,
        cancel_url: &str,
        checks: &[Check],
    ) -> Markup {
        let has_reason = self.has_reason();
        let has_failed = checks.iter().any(|it| it.result == Verdict::Fails);
        let risk = if has_failed {
            Verdict::Fails
        } else {
            Verdict::Unknown
        };
        html! {
            form.confirm method="post" action=(action) {
                @if !checks.is_empty() { (check_list(checks)) }
                @if self.reason.is_some() {
                    p.notice.bad role="alert" {
                        @if has_reason { "Nothing was changed. Review the checks, and confirm." }
                        @else { "Enter a reason." }
                    }
                }
                @if !has_failed && checks.iter().any(|it| it.unreachable) {
                    p.notice.bad { "The abort cannot continue until that evidence can be read." }
                } @else if !checks.iter().all(Check::holds) {
                    label.accept {
                        input type="checkbox" name="accepted" value=(risk.name()) required;
                        @if has_failed { "Override the failed check. " }
                        @else { "Continue although a check is unknown. " }
                        "Committed records may be lost."
                    }
                }
                label {
                    "Reason, for the audit log"
                    input name="reason" required maxlength="256" autocomplete="off";
                }
                .actions {
                    button.danger.primary { (label) }
                    a.button href=(cancel_url) { "Cancel" }
                }
            }
        }
    }

    /// The confirmation page, whose form posts to the current URL. `STUCK` holds the title and path
    /// of the console's "Stuck consumers" section.
    pub(super) fn page(
        &self,
        request: &PageRequest,
        verb: &str,
        name: &str,
        effects: &Markup,
        checks: &[Check],
        cancel_url: &str,
    ) -> Page {
        let (title, noun) = (format!("{verb} transaction"), verb.to_lowercase());
        let body = html! {
            (detail_heading(&html! { a href=(STUCK.1) { (STUCK.0) } }, name, &html! {}))
            section.card.problem.narrow {
                h2 { (verb) " this transaction?" }
                .padded {
                    p { "This was a dry run, and nothing has changed yet. The " (noun) " will:" }
                    ul.effects { (effects) }
                    p { strong { "This cannot be undone." } }
                }
                (self.form(&request.with_param("", ""), &title, cancel_url, checks))
            }
        };
        Page::fixed(&title, body)
    }
}

pub(super) fn integer_param(request: &PageRequest, name: &str) -> Result<i64, PageError> {
    let detail = format!("{name}: must be an integer");
    (request.path_param(name).parse())
        .map_err(|_| PageError::new(400, "Invalid parameter", &detail))
}

pub(super) enum Step {
    Confirm(Page),
    /// The transaction has ended. Holds the URL of the page that shows the result.
    Done(String),
}

pub(super) async fn respond(request: &PageRequest, outcome: Result<Step, PageError>) -> Response {
    match outcome {
        Ok(Step::Done(next)) => Redirect::to(&next).into_response(),
        Ok(Step::Confirm(page)) => render(request, STUCK, async { Ok(page) }).await,
        Err(error) if error.status == 412 => {
            let detail = "the transaction that was shown has ended, so nothing was changed";
            let error = PageError::new(412, "Transaction has ended", detail);
            render(request, STUCK, async { Err(error) }).await
        }
        Err(error) => render(request, STUCK, async { Err(error) }).await,
    }
}

pub(crate) async fn transaction(request: PageRequest, body: Bytes) -> Response {
    let (confirmation, id) = (Confirmation::read(&body), request.path_param("id"));
    let outcome = async {
        let path = format!("transactions/{}/abort", encode_segment(id));
        let body = serde_json::json!({
            "producerId": integer_param(&request, "producer_id")?,
            "producerEpoch": integer_param(&request, "producer_epoch")?,
            "txnSeq": integer_param(&request, "txn_seq")?,
            "reason": confirmation.reason,
        });
        let result: AbortOutcome = confirmation.abort(&request, &path, body).await?;
        let page = txn_path(id);
        if result.dry_run {
            return Ok(Step::Confirm(confirmation.page(
                &request,
                "Abort",
                id,
                &effects(&result),
                &result.checks,
                &page,
            )));
        }
        let separator = if page.contains('?') { '&' } else { '?' };
        Ok(Step::Done(format!(
            "{page}{separator}txn_seq={}",
            result.before.txn_seq
        )))
    };
    respond(&request, outcome.await).await
}

pub(super) fn records(verb: &str, count: Option<Discards>) -> Markup {
    html! {
        li {
            @match count {
                Some(it) if it.complete => { (verb) " " (pluralize(it.records, "record")) "." }
                Some(it) if it.records > 0 => {
                    (verb) " at least " (pluralize(it.records, "record")) "."
                }
                _ => { (verb) " its records, whose number is unavailable." }
            }
        }
    }
}

fn effects(result: &AbortOutcome) -> Markup {
    let (plan, txn) = (&result.plan, &result.before);
    html! {
        li {
            @if result.source.is_polled() { "End the transaction that began " }
            @else { "End transaction " (txn.txn_seq) ", which began " }
            (duration(txn.age_ms.unwrap_or(0))) " ago."
        }
        (records("Discard", plan.discards))
        @if plan.partition_count > 0 {
            li {
                "Write an abort marker to " (pluralize(plan.partition_count, "partition")) ". "
                code { "read_committed" } " consumers skip the transaction's records."
                (truncated_list(&plan.partitions, 10, |it| html! {
                    (partition_link(&it.topic, it.partition))
                    span.muted {
                        @if let Some(offset) = it.first_offset { " from offset " (number(offset)) }
                        @if it.holds_last_stable_offset { ", blocked by this transaction" }
                    }
                }))
            }
        }
        @if !plan.groups.is_empty() {
            li {
                "Discard the offsets staged for " (pluralize(plan.groups.len(), "group")) "."
                (truncated_list(&plan.groups, 10, |it| group_link(it)))
            }
        }
        li {
            "Fence producer " (producer(plan.fenced_producer_id, plan.fenced_producer_epoch))
            ". If it is still running, its application may need a restart."
            div { span.muted { "Client " } (client(txn.client.as_ref())) }
            @if let Some(warning) = &plan.warning { div { strong { (warning) } } }
        }
    }
}
