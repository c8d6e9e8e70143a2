//! The console's evidence for the outcome of a hanging transaction, and its forms that write the
//! marker. They identify the transaction by its first offset.

use axum::body::Bytes;
use axum::response::Response;
use maud::{Markup, html};

use super::abort::{Confirmation, Step, form, integer_param, records, respond};
use crate::console::components::{badge, producer};
use crate::console::layout::STUCK;
use crate::console::page_request::{PageError, PageRequest};
use crate::console::text::{number, pluralize};
use crate::model::{Finding, HangingAbort, HeldPartition, TxnOutcome};
use crate::params::encode_segment;

pub(super) fn evidence(outcome: &TxnOutcome) -> Markup {
    html! {
        p { strong { "Outcome " } (badge(outcome.result.name())) }
        ul.effects { @for sentence in &outcome.evidence { li { (sentence) } } }
    }
}

/// A button that starts the dry run of the marker that the outcome calls for.
pub(super) fn button(partition: &HeldPartition, finding: &Finding) -> Markup {
    let target = [
        ("topic", partition.topic.clone()),
        ("partition", partition.partition.to_string()),
        ("producer_id", finding.producer_id.to_string()),
        ("start_offset", partition.first_offset.to_string()),
    ];
    if finding
        .outcome
        .as_ref()
        .is_some_and(TxnOutcome::is_committed)
    {
        form("Commit", "/ui/commit-hanging", &target)
    } else {
        form("Abort", "/ui/abort-hanging", &target)
    }
}

pub(crate) async fn abort(request: PageRequest, body: Bytes) -> Response {
    respond(&request, submit(&request, &body, "Abort").await).await
}

pub(crate) async fn commit(request: PageRequest, body: Bytes) -> Response {
    respond(&request, submit(&request, &body, "Commit").await).await
}

async fn submit(request: &PageRequest, body: &[u8], verb: &str) -> Result<Step, PageError> {
    let (confirmation, topic) = (Confirmation::read(body), request.path_param("topic"));
    let partition = integer_param(request, "partition")?;
    let pid = integer_param(request, "producer_id")?;
    let offset = integer_param(request, "start_offset")?;
    let partition_path = format!("topics/{}/partitions/{partition}", encode_segment(topic));
    let path = format!("{partition_path}/producers/{pid}/{}", verb.to_lowercase());
    let body = serde_json::json!({ "startOffset": offset, "reason": confirmation.reason });
    let result: HangingAbort = if verb == "Abort" {
        confirmation.abort(request, &path, body).await?
    } else {
        let path = format!("{path}?dry_run={}", !confirmation.has_reason());
        request.post(&path, body).await?
    };
    if !result.dry_run {
        return Ok(Step::Done(format!("/ui/{partition_path}?offset={offset}")));
    }
    let name = format!("{topic}-{partition}");
    Ok(Step::Confirm(confirmation.page(
        request,
        verb,
        &name,
        &effects(&result),
        &result.checks,
        STUCK.1,
    )))
}

fn effects(result: &HangingAbort) -> Markup {
    let txn = &result.transaction;
    let (count, marker, reaction) = match result.commits {
        Some(_) => (records("Commit", result.commits), "a commit", "receive"),
        None => (records("Discard", result.discards), "an abort", "skip"),
    };
    html! {
        (count)
        li {
            "Write " (marker) " marker for producer "
            (producer(txn.producer_id, txn.producer_epoch)) " to this partition only."
        }
        li {
            "Make " code { "read_committed" } " consumers " (reaction) " its records from offset "
            (number(txn.first_offset)) ". It holds back "
            (pluralize(result.held_back, "offset")) "."
            @if let Some(warning) = &result.warning { div { strong { (warning) } } }
        }
    }
}
