//! Aborts, in two steps: a dry run that asks for a reason, then the abort. Both name the
//! transaction that was shown, so neither can affect the producer's next one.

use axum::body::Bytes;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};

use crate::console::frame::{Page, STUCK, show};
use crate::console::parts::{client, few, group_link, partition_link, producer, subject, txn_path};
use crate::console::visit::{Failed, Visit, url};
use crate::console::words::{counted, duration, number};
use crate::explain::segment;
use crate::model::{AbortOutcome, HangingAbort, HeldPartition};

fn form(path: &str, target: &[(&str, String)]) -> Markup {
    let action = url(path, target.iter().map(|(name, value)| (*name, &**value)));
    html! { form method="post" action=(action) { button.danger { "Abort transaction…" } } }
}

/// A button that starts the dry run of aborting a transaction that its coordinator knows.
pub(super) fn button(id: &str, (pid, epoch): (i64, i16), txn_seq: u64) -> Markup {
    let target = [
        ("id", id.to_owned()),
        ("producer_id", pid.to_string()),
        ("producer_epoch", epoch.to_string()),
        ("txn_seq", txn_seq.to_string()),
    ];
    form("/ui/abort", &target)
}

pub(super) fn hanging_button(held: &HeldPartition, pid: i64) -> Markup {
    let target = [
        ("topic", held.topic.clone()),
        ("partition", held.partition.to_string()),
        ("producer_id", pid.to_string()),
        ("start_offset", held.first_offset.to_string()),
    ];
    form("/ui/abort-hanging", &target)
}

#[derive(Default, serde::Deserialize)]
struct Confirmation {
    /// Absent in the first step.
    reason: Option<String>,
}

impl Confirmation {
    fn read(body: &[u8]) -> Self {
        serde_urlencoded::from_bytes(body).unwrap_or_default()
    }

    fn is_given(&self) -> bool {
        self.reason.as_ref().is_some_and(|it| !it.trim().is_empty())
    }

    fn page(&self, visit: &Visit, name: &str, effects: &Markup, back: &str) -> Page {
        let body = html! {
            (subject(&html! { a href=(STUCK.1) { (STUCK.0) } }, name, &html! {}))
            section.card.problem.narrow {
                h2 { "Abort this transaction?" }
                .padded {
                    p { "This was a dry run, and nothing has changed yet. The abort will:" }
                    ul.effects { (effects) }
                    p { strong { "An abort cannot be undone." } }
                }
                form.confirm method="post" action=(visit.with("", "")) {
                    @if self.reason.is_some() { p.notice.bad role="alert" { "Enter a reason." } }
                    label {
                        "Reason, for the audit log"
                        input name="reason" required maxlength="256" autocomplete="off";
                    }
                    .actions {
                        button.danger.primary { "Abort transaction" }
                        a.button href=(back) { "Cancel" }
                    }
                }
            }
        };
        Page::still("Abort transaction", body)
    }
}

fn integer(visit: &Visit, name: &str) -> Result<i64, Failed> {
    let why = format!("{name}: must be an integer");
    (visit.name(name).parse()).map_err(|_| Failed::new(400, "Invalid parameter", &why))
}

enum Step {
    Confirm(Page),
    /// The transaction was aborted. Holds the URL of the page that shows the result.
    Done(String),
}

async fn respond(visit: &Visit, outcome: Result<Step, Failed>) -> Response {
    match outcome {
        Ok(Step::Done(next)) => Redirect::to(&next).into_response(),
        Ok(Step::Confirm(page)) => show(visit, STUCK, async { Ok(page) }).await,
        Err(failed) if failed.status == 412 => {
            let why = "the transaction that was shown has ended, so nothing was aborted";
            let failed = Failed::new(412, "Transaction has ended", why);
            show(visit, STUCK, async { Err(failed) }).await
        }
        Err(failed) => show(visit, STUCK, async { Err(failed) }).await,
    }
}

pub(crate) async fn transaction(visit: Visit, body: Bytes) -> Response {
    let (sent, id) = (Confirmation::read(&body), visit.name("id"));
    let outcome = async {
        let path = format!(
            "transactions/{}/abort?dry_run={}",
            segment(id),
            !sent.is_given()
        );
        let body = serde_json::json!({
            "producerId": integer(&visit, "producer_id")?,
            "producerEpoch": integer(&visit, "producer_epoch")?,
            "txnSeq": integer(&visit, "txn_seq")?,
            "reason": sent.reason,
        });
        let done: AbortOutcome = visit.post(&path, body).await?;
        let page = txn_path(id);
        if done.dry_run {
            return Ok(Step::Confirm(sent.page(&visit, id, &effects(&done), &page)));
        }
        let joint = if page.contains('?') { '&' } else { '?' };
        Ok(Step::Done(format!(
            "{page}{joint}txn_seq={}",
            done.before.txn_seq
        )))
    };
    respond(&visit, outcome.await).await
}

fn effects(done: &AbortOutcome) -> Markup {
    let (plan, txn) = (&done.plan, &done.before);
    html! {
        li {
            "End transaction " (txn.txn_seq) ", which began "
            (duration(txn.age_ms.unwrap_or(0))) " ago."
        }
        @if plan.partition_count > 0 {
            li {
                "Write an abort marker to " (counted(plan.partition_count, "partition")) ". "
                code { "read_committed" } " consumers skip the transaction's records."
                (few(&plan.partitions, 10, |it| html! {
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
                "Discard the offsets staged for " (counted(plan.groups.len(), "group")) "."
                (few(&plan.groups, 10, |it| group_link(it)))
            }
        }
        li {
            "Fence producer " (producer(plan.fenced_producer_id, plan.fenced_producer_epoch))
            ". If it is still running, its application may need a restart."
            div { span.muted { "Client " } (client(txn.client.as_ref())) }
        }
    }
}

pub(crate) async fn hanging(visit: Visit, body: Bytes) -> Response {
    let (sent, topic) = (Confirmation::read(&body), visit.name("topic"));
    let outcome = async {
        let (partition, pid) = (
            integer(&visit, "partition")?,
            integer(&visit, "producer_id")?,
        );
        let offset = integer(&visit, "start_offset")?;
        let place = format!("topics/{}/partitions/{partition}", segment(topic));
        let path = format!("{place}/producers/{pid}/abort?dry_run={}", !sent.is_given());
        let body = serde_json::json!({ "startOffset": offset, "reason": sent.reason });
        let done: HangingAbort = visit.post(&path, body).await?;
        if !done.dry_run {
            return Ok(Step::Done(format!("/ui/{place}?offset={offset}")));
        }
        let effects = html! {
            li {
                "Write an abort marker for producer "
                (producer(pid, done.transaction.producer_epoch)) " to this partition only."
            }
            li {
                "Make " code { "read_committed" } " consumers skip its records from offset "
                (number(offset)) ". It holds back " (counted(done.held_back, "offset")) "."
            }
        };
        Ok(Step::Confirm(sent.page(
            &visit,
            &format!("{topic}-{partition}"),
            &effects,
            STUCK.1,
        )))
    };
    respond(&visit, outcome.await).await
}
