//! Text for operators about a transaction that holds back a last stable offset: a description, and
//! the requests or commands that unblock its consumers.

use serde_json::json;

use crate::model::{Age, OpenTxn, Remedy, Standing, TxnOutcome, TxnResult};
use crate::params::encode_segment;
use crate::views::TxnViews;

/// The body template of a request that requires a reason.
const REASON_BODY: &str = r#"{"reason":"WHY"}"#;

const UNPROVEN: &str = "Without a proof, --strict stops the command; omit it to accept that risk.";

/// Accompanies advice to abort a hanging transaction whose outcome is not proven. **Internal: it is
/// public only for the `fencepost` binary.**
pub const HANGING_ABORT_WARNING: &str = "A hanging transaction may have committed, and lost only \
    its marker on this partition. An abort then discards committed records here, while those on \
    its other partitions stay visible. On __consumer_offsets it discards committed offsets, so the \
    group processes records again. Check the transaction's history and its other partitions first.";

/// Quotes a shell argument; `None` for text that cannot be typed safely.
pub(crate) fn shell_quote(text: &str) -> Option<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@%+,".contains(c);
    if !text.is_empty() && !text.starts_with('-') && text.chars().all(plain) {
        return Some(text.to_owned());
    }
    if text.chars().any(|c| !(' '..='~').contains(&c)) || text.starts_with('-') {
        return None;
    }
    Some(format!("'{}'", text.replace('\'', r"'\''")))
}

/// A count followed by the singular or plural phrase.
pub(crate) fn pluralize(count: i64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// The noun phrase for a transaction with this status.
pub(crate) fn describe_status(status: Standing) -> &'static str {
    match status {
        Standing::Ongoing => "an open transaction",
        Standing::Deciding | Standing::Queued => "a decided but incomplete transaction",
        Standing::Hanging => "a hanging transaction",
        Standing::Mirrored => "a mirrored transaction",
        Standing::Unknown => "a transaction",
    }
}

/// A transactional id with its producer, or the producer alone.
pub(crate) fn describe_producer(id: Option<&str>, pid: i64) -> String {
    id.map_or_else(
        || format!("producer {pid}"),
        |id| format!("{id:?} (producer {pid})"),
    )
}

/// Describes the transaction that holds a partition back, its age, and what happens next.
pub(crate) fn describe_blocking_txn(txn: &OpenTxn, held_back: i64) -> String {
    let producer = describe_producer(txn.transactional_id.as_deref(), txn.producer_id);
    let since = txn
        .age_ms
        .map_or_else(String::new, |age_ms| format!(" {} ago", Age(age_ms)));
    let description = describe_status(txn.standing);
    let offsets = pluralize(held_back, "offset is", "offsets are");
    format!(
        "{offsets} held back by {description} of {producer}. It started{since} at offset {}. {}",
        txn.first_offset, txn.next.text
    )
}

impl Remedy {
    fn text_only(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            request: None,
            body: None,
            command: None,
        }
    }

    fn request(text: &str, request: impl Into<String>) -> Self {
        Self {
            request: Some(request.into()),
            ..Self::text_only(text)
        }
    }
}

/// One transaction. A remedy names it exactly, so that it cannot affect the producer's next one.
pub(crate) struct Target<'a> {
    pub(crate) id: Option<&'a str>,
    pub(crate) producer_id: i64,
    /// The transaction's number within its transactional ID.
    pub(crate) txn_seq: Option<u64>,
    /// The topic, partition and offset of its first record.
    pub(crate) first_record: Option<(&'a str, i32, i64)>,
    pub(crate) outcome: Option<&'a TxnOutcome>,
}

impl Target<'_> {
    /// The command that writes its marker.
    fn command(&self, verb: &str, views: &dyn TxnViews) -> Option<String> {
        let (topic, partition, offset) = self.first_record?;
        let (address, topic) = (shell_quote(&views.kafka_address())?, shell_quote(topic)?);
        let flags = format!("--topic {topic} --partition {partition} --start-offset {offset}");
        let strict = if verb == "abort" { " --strict" } else { "" };
        Some(format!("fencepost txn -b {address} {verb} {flags}{strict}"))
    }

    fn fence_command(&self, views: &dyn TxnViews) -> Option<String> {
        let (address, id) = (shell_quote(&views.kafka_address())?, shell_quote(self.id?)?);
        Some(format!(
            "fencepost txn -b {address} force-terminate --transactional-id {id}"
        ))
    }
}

fn hanging_remedies(txn: &Target<'_>, views: &dyn TxnViews) -> Vec<Remedy> {
    let place = views
        .external()
        .map_or(" Run the command on the broker's host.", |_| "");
    let marker = |verb, text: &str| Remedy {
        command: txn.command(verb, views),
        ..Remedy::text_only(&format!("{text}{place}"))
    };
    let abort = "write an abort marker to this partition, so that read_committed consumers skip \
                 the transaction's records.";
    match txn.outcome {
        Some(outcome) if outcome.is_committed() => {
            let fence = outcome.needs_fencing.then(|| Remedy {
                command: txn.fence_command(views),
                ..Remedy::text_only(
                    "First stop its producer and fence it, so that it cannot add records.",
                )
            });
            let text = "It committed, so write the missing commit marker to this partition soon, \
                        while the coordinator's log has the proof.";
            fence.into_iter().chain([marker("commit", text)]).collect()
        }
        Some(outcome) if outcome.result == TxnResult::Aborted => {
            vec![marker("abort", &format!("It aborted, so {abort}"))]
        }
        Some(outcome) if outcome.suggests_commit => vec![Remedy::text_only(
            "It may have committed, so do not abort it. A proof needs the coordinator's log: Read \
             on __transaction_state, or the admin port of a Fencepost broker.",
        )],
        Some(outcome) if outcome.is_unreachable() => {
            vec![Remedy::text_only("Retry until the evidence can be read.")]
        }
        _ => vec![marker(
            "abort",
            &format!("{HANGING_ABORT_WARNING} If it did not commit, {abort} {UNPROVEN}"),
        )],
    }
}

/// The remedies for a transaction. `hold_id` is the injected fault that delays its markers, if any.
pub(crate) fn remedies(
    status: Standing,
    txn: &Target<'_>,
    hold_id: Option<u64>,
    views: &dyn TxnViews,
) -> Vec<Remedy> {
    let is_external = views.external().is_some();
    match status {
        _ if views.is_opened() => vec![Remedy::text_only(
            "These files never change. If their cluster still runs, explain the transaction there. \
             An import with fencepost mirror --detach ends it in the copy.",
        )],
        Standing::Ongoing if txn.outcome.is_some_and(TxnOutcome::is_committed) => {
            vec![Remedy::text_only(
                "Let the producer commit. Its marker also decides the records of an earlier \
             transaction, which committed and lost its marker here.",
            )]
        }
        Standing::Ongoing if txn.outcome.is_some_and(|it| it.suggests_commit) => {
            vec![Remedy::text_only(
                "Let the producer commit before its timeout. The open records are older than this \
                 transaction, and may be committed. Its marker also decides those.",
            )]
        }
        Standing::Ongoing => {
            let id = encode_segment(txn.id.unwrap_or_default());
            let body =
                json!({"producerId": txn.producer_id, "txnSeq": txn.txn_seq, "reason": "WHY"});
            let text = "Abort the transaction. This fences its producer, and read_committed \
                        consumers skip its records.";
            vec![
                Remedy::text_only(
                    "Wait for the producer to end the transaction, or for its timeout.",
                ),
                Remedy {
                    body: Some(body.to_string()),
                    command: txn.command("abort", views),
                    ..Remedy::request(
                        text,
                        format!("POST /api/v1/transactions/{id}/abort?strict=true"),
                    )
                },
            ]
        }
        Standing::Mirrored => vec![Remedy::text_only(
            "End the transaction on the source cluster, and keep fencepost mirror running.",
        )],
        Standing::Deciding if is_external => vec![Remedy::text_only(
            "Check that its partitions have a leader and enough in-sync replicas.",
        )],
        Standing::Unknown if is_external => vec![Remedy::text_only(
            "Check that all coordinators are up, and that this client may describe every \
             transactional id.",
        )],
        // The outcome is decided, and the marker is being written or is queued for a broker.
        Standing::Deciding | Standing::Queued => {
            let release = hold_id.map(|number| {
                let request = format!("DELETE /api/v1/faults/{number}");
                let text = format!("Release fault {number}, which is holding the markers.");
                Remedy::request(&text, request)
            });
            let reconcile = Remedy {
                body: Some(REASON_BODY.to_owned()),
                ..Remedy::request(
                    "Run a reconcile pass to retry the markers.",
                    "POST /api/v1/reconcile/run",
                )
            };
            release.into_iter().chain([reconcile]).collect()
        }
        // The coordinator does not know the transaction on this partition, so it will never end it.
        Standing::Hanging => hanging_remedies(txn, views),
        Standing::Unknown => vec![Remedy::request(
            "Check for brokers that are down, state that is still loading, and corrupt files.",
            "GET /readyz?verbose",
        )],
    }
}
