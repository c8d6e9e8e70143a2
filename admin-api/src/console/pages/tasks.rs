//! The tasks of a streams group's members, and the transactions that block them.

use maud::{Markup, html};

use crate::console::components::{badge, partition_link, table_card, txn_link};
use crate::console::text::ranges;
use crate::model::{Findings, GroupDetail};
use crate::views::TaskSet;

const ROWS_SHOWN: usize = 200;
/// Of one row.
const BLOCKED_SHOWN: usize = 5;

pub(super) fn card(detail: &GroupDetail, report: &Findings) -> Markup {
    let members = detail.members.iter();
    let sets = members.flat_map(|member| member.tasks.iter().map(move |it| (member, it)));
    let mut sets: Vec<_> = sets
        .map(|(member, it)| (member, it, blockers(it, report)))
        .collect();
    let title = match sets.len() {
        ..=ROWS_SHOWN => "Tasks".to_owned(),
        all => format!("Tasks ({ROWS_SHOWN} of {all} rows, blocked ones first)"),
    };
    sets.sort_by_key(|it| it.2.is_empty());
    let rows = sets
        .iter()
        .take(ROWS_SHOWN)
        .map(|(member, tasks, blockers)| {
            html! {
                td.id { (member.client_id) }
                td { (tasks.subtopology) }
                td { (ranges(&tasks.active)) }
                td { (ranges(&tasks.standby)) }
                td { @for blocker in blockers { div { (blocker) } } }
            }
        });
    let headings = [
        "Client id",
        "Subtopology",
        "Active",
        "Standby",
        "Blocked by",
    ];
    table_card(&title, &headings, rows, "No task is assigned.")
}

/// One line for each partition on which an open transaction holds back an active task.
fn blockers(tasks: &TaskSet, report: &Findings) -> Vec<Markup> {
    let findings = report.findings.iter();
    let held = findings.flat_map(|finding| finding.partitions.iter().map(move |it| (finding, it)));
    let held = held
        .filter(|(_, it)| tasks.active.contains(&it.partition) && tasks.topics.contains(&it.topic));
    let lines = held.take(BLOCKED_SHOWN).map(|(finding, held)| {
        html! {
            (badge("blocked")) " task " (tasks.subtopology) "_" (held.partition) ": "
            @if let Some(id) = &finding.transactional_id { (txn_link(id)) }
            @else { "producer " (finding.producer_id) }
            " on " (partition_link(&held.topic, held.partition))
        }
    });
    lines.collect()
}
