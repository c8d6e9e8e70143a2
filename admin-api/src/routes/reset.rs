//! The route that resets a group's offsets, as `kafka-consumer-groups --reset-offsets` does.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::AuditedRequest;
use crate::body::{Body, validate_reason};
use crate::checks::{Check, Policy, no_staged_offsets};
use crate::model::{OffsetChange, OffsetReset, Source};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::groups::Group;
use crate::queries::offsets::TopicOffsets;
use crate::queries::record_search::CONCURRENCY;
use crate::queries::records::RecordQuery;

const SHARE_WARNING: &str = "A reset discards the share group's acknowledgements and delivery \
    counts on these partitions. Every record from the new start offset on is delivered again, \
    even if that offset does not change.";

/// Where to reset to. `latest` is the high watermark.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ResetTarget {
    Earliest,
    Latest,
    Offset,
    Timestamp,
}

/// The body of a request to reset offsets.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResetRequest {
    to: ResetTarget,
    /// For `offset`, the offset, which is kept within each log. For `timestamp`, the time in ms
    /// since the Unix epoch.
    #[schema(minimum = 0)]
    value: Option<i64>,
    /// Reset the partitions of this topic. Default: those that have a committed offset.
    topic: Option<String>,
    /// Reset only this partition of `topic`.
    partition: Option<i32>,
    /// Reason for the audit log, at most 1,024 bytes. Required except in a dry run.
    reason: Option<String>,
}

/// Reset the committed offsets or start offsets of a group that has no members.
#[utoipa::path(
    post,
    path = "/api/v1/groups/{group}/offsets/reset",
    tag = "groups",
    params(
        ("group" = String, Path, description = "Group id, percent-encoded."),
        ("dry_run" = Option<bool>, Query, description = "Report the offsets without committing.")
    ),
    request_body = ResetRequest,
    responses(
        (status = 200, body = OffsetReset),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json",
            description = "The group has members, or a transaction has staged offsets for it."),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn reset(
    State(app): State<App>,
    PathParams(group): PathParams<String>,
    uri: Uri,
    body: Body<ResetRequest>,
) -> ApiResult<OffsetReset> {
    let dry_run = Params::read(&uri, &["dry_run"])?.flag("dry_run")?;
    let mut request = body.content;
    request.reason = validate_reason(request.reason)?;
    let audit = AuditedRequest {
        caller: body.caller,
        action: if dry_run {
            "reset-offsets-dry-run"
        } else {
            "reset-offsets"
        },
        target: Some(group.clone()),
        reason: request.reason.clone(),
        ..AuditedRequest::default()
    };
    let task_app = app.clone();
    let task = async move {
        let result = request.run(&task_app, &group, dry_run).await;
        // The log is then the only record of the earlier offsets.
        for it in result
            .iter()
            .filter(|_| !dry_run)
            .flat_map(|it| &it.offsets)
        {
            let OffsetChange {
                topic,
                partition,
                before,
                after,
            } = it;
            tracing::info!(group, topic, partition, before, after, "reset an offset");
        }
        let outcome = result.as_ref().map(|it| &*it.outcome);
        (task_app.audit).record_result(task_app.gateway.now_ms(), audit, dry_run, outcome);
        result
    };
    app.run_to_completion(task).await?.map(Json)
}

impl ResetRequest {
    fn validate(&self, dry_run: bool) -> Result<(), Problem> {
        let needs_value = matches!(self.to, ResetTarget::Offset | ResetTarget::Timestamp);
        let (field, reason) = if !dry_run && self.reason.is_none() {
            ("reason", "is required for the audit log")
        } else if needs_value && self.value.is_none_or(|it| it < 0) {
            ("value", "is required, and must not be negative")
        } else if !needs_value && self.value.is_some() {
            (
                "value",
                "applies only to a reset to an offset or a timestamp",
            )
        } else if self.partition.is_some() && self.topic.is_none() {
            ("partition", "requires a topic")
        } else {
            return Ok(());
        };
        Err(Problem::invalid(field, reason))
    }

    /// The selected partitions with their committed offsets.
    fn select(
        &self,
        app: &App,
        group: &Group,
    ) -> Result<BTreeMap<(String, i32), Option<i64>>, Problem> {
        let committed = group.committed_offsets();
        let committed = committed.map(|(topic, n, offset)| ((topic.to_owned(), n), Some(offset)));
        let mut selected: BTreeMap<_, _> = committed.collect();
        if let Some(topic) = &self.topic {
            for n in 0..app.gateway.data().topic(topic)?.partition_count {
                selected.entry((topic.clone(), n)).or_default();
            }
            selected.retain(|it, _| it.0 == *topic && self.partition.is_none_or(|n| n == it.1));
        }
        if selected.is_empty() {
            return Err(Problem::resource_not_found(
                "there is nothing to reset; name a topic and partition that exist",
            ));
        }
        Ok(selected)
    }

    async fn new_offset(
        &self,
        app: &App,
        offsets: &TopicOffsets,
        (topic, n): (&str, i32),
    ) -> Result<i64, Problem> {
        let unavailable = || Problem::retry_later(format!("{topic}-{n} is unavailable"));
        let log = offsets.get(topic, n).ok_or_else(unavailable)?;
        let value = self.value.unwrap_or(0);
        Ok(match self.to {
            ResetTarget::Earliest => log.log_start_offset,
            ResetTarget::Latest => log.high_watermark,
            ResetTarget::Offset => value.min(log.high_watermark).max(log.log_start_offset),
            ResetTarget::Timestamp => {
                let found = RecordQuery::locate(value).run(app, (topic, n)).await?;
                found.next_offset.unwrap_or(found.high_watermark)
            }
        })
    }

    async fn run(&self, app: &App, id: &str, dry_run: bool) -> Result<OffsetReset, Problem> {
        self.validate(dry_run)?;
        let group = Group::read(app, id)?;
        let members = (group.member_count() != Some(0))
            .then(|| "the group has members; stop its consumers first".to_owned());
        let mut checks = Check::unless(
            "group-idle",
            Vec::from_iter(members),
            "the group has no members",
        );
        let selected = self.select(app, &group);
        let mut is_staged = group.staged_offsets().next().is_some();
        let external = app.gateway.external().filter(|_| !group.is_share());
        if let (Some(cluster), Ok(selected)) = (external, &selected) {
            is_staged |= cluster
                .is_staged(id, selected.keys().cloned().collect())
                .await?;
        }
        checks.extend(no_staged_offsets(id, is_staged));
        Problem::enforce(&checks, &Policy::default())?;
        let selected = selected?;
        let topics = selected.keys().map(|it| it.0.clone()).collect();
        let logs = &TopicOffsets::fetch(app, topics).await?;
        let changes = stream::iter(selected).map(|((topic, partition), before)| async move {
            let after = self.new_offset(app, logs, (&topic, partition)).await?;
            Ok::<_, Problem>(OffsetChange {
                topic,
                partition,
                before,
                after,
            })
        });
        let offsets: Vec<_> = changes.buffered(CONCURRENCY).try_collect().await?;
        if !dry_run {
            let commit = |it: &OffsetChange| ((it.topic.clone(), it.partition), it.after);
            let commits = offsets.iter().map(commit).collect();
            app.gateway.data().commit_offsets(id, &commits).await?;
        }
        Ok(OffsetReset {
            source: Source::owner(&*app.gateway),
            dry_run,
            outcome: if dry_run { "would-reset" } else { "reset" }.to_owned(),
            checks,
            offsets,
            warning: group.is_share().then(|| SHARE_WARNING.to_owned()),
        })
    }
}
