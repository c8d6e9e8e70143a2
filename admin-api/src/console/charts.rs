//! The console's SVG charts. Positions are percentages and the labels are HTML, so they fit any
//! width. A `tone` is a CSS color class.

#![allow(clippy::cast_precision_loss, reason = "positions on a screen")]

use maud::{Markup, html};

use super::components::{group_link, partition_link};
use super::text::{duration, number, pluralize};
use crate::model::{Lane, Outcomes, Timeline};

/// `part` of `whole` in percent, from 0 to 100.
fn percent_of(part: i64, whole: i64) -> f64 {
    (part as f64 * 100.0 / whole.max(1) as f64).clamp(0.0, 100.0)
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// The age of a transaction against its timeout.
pub(super) fn age_bar(age_ms: i64, timeout_ms: i32) -> Markup {
    let used = percent_of(age_ms, timeout_ms.into());
    let tone = match used {
        ..75.0 => "info",
        ..100.0 => "warn",
        _ => "bad",
    };
    html! {
        span.nowrap { (duration(age_ms)) span.muted { " of " (duration(timeout_ms.into())) } }
        svg.meter aria-hidden="true" {
            rect.track width="100%" height="100%" rx="2" {}
            rect.(tone) width=(percent(used.max(2.0))) height="100%" rx="2" {}
        }
    }
}

fn lso_percent(start: i64, stable: i64, end: i64) -> f64 {
    match (stable > start, end > stable) {
        // Keep a non-empty part wide enough to see.
        (true, true) => percent_of(stable - start, end - start).clamp(2.0, 98.0),
        (is_readable, _) => f64::from(u8::from(is_readable)) * 100.0,
    }
}

/// The label of the last stable offset, drawn below its position in a [`offset_bar`].
pub(super) fn lso_label(start: i64, stable: i64, end: i64) -> Markup {
    let position = lso_percent(start, stable, end);
    let (x, (anchor, gap)) = (
        percent(position),
        if position < 50.0 {
            ("start", 8)
        } else {
            ("end", -8)
        },
    );
    html! {
        svg.pointer aria-hidden="true" {
            line x1=(x) x2=(x) y1="0" y2="100%" {}
            text x=(x) dx=(gap) y="85%" text-anchor=(anchor) { "Last stable " (number(stable)) }
        }
    }
}

/// A partition from its log start to its high watermark, split at the last stable offset.
pub(super) fn offset_bar(start: i64, stable: i64, end: i64) -> Markup {
    let readable = lso_percent(start, stable, end);
    let label = format!("Log start {start}, last stable offset {stable}, high watermark {end}");
    html! {
        svg.strip role="img" aria-label=(label) {
            rect.track width="100%" height="100%" {}
            rect.good width=(percent(readable)) height="100%" {}
            @if end > stable {
                rect.warn x=(percent(readable)) width=(percent(100.0 - readable)) height="100%" {}
                line x1=(percent(readable)) x2=(percent(readable)) y1="0" y2="100%" {}
            }
        }
    }
}

/// A bar chart with one bar per interval, headed by the rate of the last complete interval.
pub(super) fn rate_chart(
    (name, tone): (&str, &str),
    outcomes: &[Outcomes],
    interval_ms: i64,
    count: fn(&Outcomes) -> u64,
) -> Markup {
    // The last interval is still in progress.
    if outcomes.len() < 2 {
        let reason = "Unavailable until __transaction_state has been read.";
        return html! { section.card.padded.chart { h2 { (name) } p.muted { (reason) } } };
    }
    let peak = outcomes.iter().map(count).max().unwrap_or(0);
    let total: u64 = outcomes.iter().map(count).sum();
    let rate = |count: u64| format!("{:.1}", count as f64 * 1000.0 / interval_ms as f64);
    let last = outcomes.iter().rev().nth(1).map_or(0, count);
    let span = duration(interval_ms * i64::try_from(outcomes.len()).unwrap_or(0));
    let summary = format!("{} in {span}, peak {}/s", number(total), rate(peak));
    let view = format!("0 0 {} 100", outcomes.len() * 10);
    html! {
        section.card.padded.chart {
            h2 { (name) }
            p { strong { (rate(last)) } " per second " span.muted { "· " (summary) } }
            svg role="img" aria-label=(summary) viewBox=(view) preserveAspectRatio="none" {
                @for (index, interval) in outcomes.iter().enumerate() {
                    @let height = (count(interval) * 98).div_ceil(peak.max(1)) + 2;
                    rect.(if height > 2 { tone } else { "track" })
                        x=(index * 10 + 1) width="8" y=(100 - height) height=(height) {}
                }
            }
            .axis aria-hidden="true" { span { (span) " ago" } span { "now" } }
        }
    }
}

/// Maps the times of one transaction to horizontal positions.
struct Scale<'a> {
    timeline: &'a Timeline,
    end_ms: i64,
}

impl Scale<'_> {
    fn position(&self, ms: i64) -> f64 {
        percent_of(
            ms - self.timeline.start_ms,
            self.end_ms - self.timeline.start_ms,
        )
    }

    fn elapsed(&self, ms: i64) -> String {
        format!("+{}", duration(ms - self.timeline.start_ms))
    }

    fn tone(&self) -> &'static str {
        match self.timeline.commit {
            None => "info",
            Some(true) => "good",
            Some(false) => "bad",
        }
    }

    /// One row: a bar from `first` to `last`, or to the end while the transaction is active.
    fn row(
        &self,
        name: &Markup,
        first: Option<i64>,
        last: Option<i64>,
        steps: &[String],
    ) -> Markup {
        let until = last.or(self.timeline.active.then_some(self.end_ms));
        html! {
            li {
                .name { (name) }
                svg aria-hidden="true" {
                    line.rail x1="0" x2="100%" y1="50%" y2="50%" {}
                    @if let (Some(from), Some(to)) = (first, until) {
                        rect.span.(self.tone()) x=(percent(self.position(from)))
                            y="35%" height="30%"
                            width=(percent((self.position(to) - self.position(from)).max(0.0)))
                            rx="3" {}
                    }
                    @if let Some(ms) = self.timeline.decision_ms {
                        @let x = percent(self.position(ms));
                        line.decision x1=(x) x2=(x) y1="0" y2="100%" {}
                    }
                    @if let Some(ms) = first {
                        circle.(self.tone()) cx=(percent(self.position(ms))) cy="50%" r="6" {}
                    }
                    @if let Some(ms) = last {
                        rect.marker.(self.tone()) x=(percent(self.position(ms))) y="50%" width="12"
                            height="12" transform="translate(-6 -6)" {}
                    }
                }
                .note {
                    @for step in steps { div { (step) } }
                    @if steps.is_empty() { "no times recorded" }
                }
            }
        }
    }

    fn coordinator(&self) -> Markup {
        let timeline = self.timeline;
        let decided = timeline
            .decision_ms
            .map(|ms| format!("decided {}", self.elapsed(ms)));
        let complete = timeline
            .complete_ms
            .map(|ms| format!("complete {}", self.elapsed(ms)));
        let open = timeline.commit.is_none().then(|| "not decided".to_owned());
        let steps: Vec<_> = [open, decided, complete].into_iter().flatten().collect();
        self.row(
            &html! { "Coordinator" },
            Some(timeline.start_ms),
            timeline.complete_ms,
            &steps,
        )
    }

    fn participant(&self, participant: &Lane) -> Markup {
        let (name, first, last) = match (participant.partition, self.timeline.commit) {
            (Some(n), _) => (
                partition_link(&participant.name, n),
                "first write",
                "marker",
            ),
            (None, commit) => (
                html! { span.muted { "group " } (group_link(&participant.name)) },
                "offsets staged",
                if commit == Some(true) {
                    "committed"
                } else {
                    "discarded"
                },
            ),
        };
        let step = |label: &str, ms: Option<i64>, offset: Option<i64>| {
            let offset_text = offset
                .map(|it| format!(", offset {}", number(it)))
                .unwrap_or_default();
            Some(format!("{label} {}{offset_text}", self.elapsed(ms?)))
        };
        let is_pending = self.timeline.active && self.timeline.commit.is_some();
        let steps = [
            step(first, participant.first_write_ms, participant.first_offset),
            step(last, participant.marker_ms, participant.marker_offset)
                .or(is_pending.then(|| "pending".to_owned())),
        ];
        let steps: Vec<_> = steps.into_iter().flatten().collect();
        self.row(
            &name,
            participant.first_write_ms,
            participant.marker_ms,
            &steps,
        )
    }
}

/// A swimlane chart of a transaction: one row for the coordinator, and one for each partition and
/// group.
pub(super) fn timeline(timeline: &Timeline) -> Markup {
    let markers = timeline.lanes.iter().map(|lane| lane.marker_ms);
    let now = timeline.active.then_some(timeline.source.as_of_ms);
    let times = markers.chain([timeline.decision_ms, timeline.complete_ms, now]);
    let end_ms = times.flatten().fold(timeline.start_ms, i64::max);
    let scale = Scale { timeline, end_ms };
    let hidden = timeline.lane_count - timeline.lanes.len();
    html! {
        ol.timeline {
            (scale.coordinator())
            @for lane in &timeline.lanes { (scale.participant(lane)) }
            li aria-hidden="true" {
                div {}
                .axis {
                    span { "start" }
                    span { (scale.elapsed(timeline.start_ms.midpoint(end_ms))) }
                    span { (scale.elapsed(end_ms)) @if timeline.active { " (now)" } }
                }
            }
        }
        p.legend {
            span.key.round.(scale.tone()) { "First write" }
            span.key.dashed { "Decision" }
            span.key.(scale.tone()) { "Marker" }
            @if hidden > 0 { span { (pluralize(hidden, "more row")) " not drawn" } }
        }
    }
}
