//! `/metrics`: the process's counters, preceded by gauges that are derived from its state at each
//! scrape. A broker reports only what it owns, so sums over a cluster count nothing twice.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};

use crate::app::App;
use crate::model::{Cluster, Source, age};
use crate::params::Params;
use crate::problem::Problem;
use crate::queries::groups::Group;
use crate::queries::offsets::TopicOffsets;
use crate::queries::search::Search;
use crate::queries::summary::TxnStats;
use crate::queries::{faults, stuck};
use crate::views::{LedPartition, PollStatus};

/// As in Kafka, a transaction is late this long after `transaction.max.timeout.ms`.
const LATE_PADDING_MS: i64 = 300_000;

/// Gauges in the text format. They are written directly, so that the labels of a partition are
/// formatted once for all its series.
#[derive(Default)]
struct Gauges(String);

fn label(name: &str, value: impl Display) -> String {
    let value = value.to_string().replace('\\', r"\\").replace('"', "\\\"");
    format!("{name}=\"{}\"", value.replace('\n', r"\n"))
}

#[allow(clippy::cast_precision_loss, reason = "exact below 285,000 years")]
fn seconds_since(at_ms: Option<i64>, now_ms: i64) -> f64 {
    at_ms.map_or(0.0, |at_ms| age(at_ms, now_ms) as f64 / 1000.0)
}

impl Gauges {
    fn family<L: Display, V: Display>(
        &mut self,
        (name, help): (&str, &str),
        series: impl IntoIterator<Item = (L, V)>,
    ) {
        // Writing to a string cannot fail.
        writeln!(self.0, "# HELP {name} {help}.\n# TYPE {name} gauge").unwrap_or_default();
        for (labels, value) in series {
            writeln!(self.0, "{name}{{{labels}}} {value}").unwrap_or_default();
        }
    }

    fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.family::<&str, i8>((name, help), []);
        writeln!(self.0, "{name} {value}").unwrap_or_default();
    }

    fn transactions(&mut self, stats: &TxnStats, now_ms: i64) {
        self.family(
            ("fencepost_transactions", "Transactional ids, by state"),
            stats
                .by_state()
                .map(|(state, n)| (label("state", state), n)),
        );
        let oldest = stats.oldest.as_ref().and_then(|(_, entry)| entry.start_ms);
        self.single(
            "fencepost_transaction_oldest_age_seconds",
            "Age of the oldest transaction that is not complete",
            seconds_since(oldest, now_ms),
        );
        self.single(
            "fencepost_transaction_oldest_prepared_seconds",
            "Longest time that a decided transaction has waited for its markers",
            seconds_since(stats.prepared_since_ms, now_ms),
        );
    }

    /// Describes the last poll of an external cluster.
    fn poll(&mut self, poll: &PollStatus, now_ms: i64) {
        if !poll.unavailable.is_empty() {
            // The totals so far are only lower bounds, and a zero would pass for an all-clear.
            let lines = self.0.split_inclusive('\n');
            self.0 = lines.filter(|line| !line.ends_with(" 0\n")).collect();
        }
        let help = "1 if the last poll read everything";
        self.single(
            "fencepost_console_complete",
            help,
            u8::from(poll.unavailable.is_empty()),
        );
        let age = seconds_since(Some(poll.at_ms), now_ms);
        self.single(
            "fencepost_console_poll_age_seconds",
            "Age of the last poll",
            age,
        );
    }

    fn broker(&mut self, app: &App, stats: &TxnStats, now_ms: i64) {
        let queued = stats.marker_queues.iter();
        self.family(
            (
                "fencepost_marker_queue_entries",
                "Unconfirmed entries queued for other brokers",
            ),
            queued.map(|(broker, (entries, _))| (label("target", broker), entries)),
        );
        self.single(
            "fencepost_marker_queue_oldest_age_seconds",
            "Age of the oldest unconfirmed entry queued for another broker",
            seconds_since(stats.marker_queues.values().map(|it| it.1).min(), now_ms),
        );
        let ages = app.gateway.data().poll_ages().into_iter();
        self.family(
            (
                "fencepost_watcher_poll_age_seconds",
                "Time since a poll of shared files succeeded",
            ),
            ages.map(|(kind, age)| (label("kind", kind), age.as_secs_f64())),
        );
        let faults = faults::active(app).len();
        self.single("fencepost_faults_active", "Active injected faults", faults);
        let cluster = app.gateway.cluster();
        let cluster = cluster.map(|it| Cluster::of(Source::file(&*app.gateway), it));
        let dead = cluster.iter().flat_map(|it| &it.members);
        let dead = dead.filter(|it| it.state == "dead");
        // Slots (partitions of coordinator state) and shards (sets of topic partitions) are
        // unavailable until they move off a dead broker.
        let orphans = dead.map(|it| it.txn_slots.len() + it.group_slots.len() + it.shards.len());
        // A slot is "elsewhere" if another broker owns it.
        let unready = stats
            .missing_slots
            .iter()
            .filter(|gap| gap.state != "elsewhere");
        self.single(
            "fencepost_ownerless_slots",
            "Slots and shards of dead brokers, and own transaction slots that are not loaded",
            orphans.sum::<usize>() + unready.count(),
        );
        self.single("kafka_brokers", "Live brokers", app.live_peers().len() + 1);
        let address = label("address", app.gateway.kafka_address());
        let labels = format!("{address},{}", label("id", app.gateway.broker()));
        self.family(("kafka_broker_info", "This broker"), [(labels, 1)]);
    }

    fn late_transactions(&mut self, app: &App, local: &TopicOffsets, now_ms: i64) {
        let timeout = app.gateway.data().setting("transaction.max.timeout.ms");
        let timeout: i64 = timeout.and_then(|it| it.parse().ok()).unwrap_or(0);
        let is_late = |since| age(since, now_ms) > timeout.saturating_add(LATE_PADDING_MS);
        // `held_since_ms` is when the oldest open transaction first wrote. Mirror topics are
        // skipped, because their transactions belong to the cluster that they are copied from.
        let late = local.0.iter().flat_map(|(topic, partitions)| {
            let late = partitions
                .iter()
                .filter(move |it| it.held_since_ms.is_some_and(is_late));
            late.filter(|_| !app.gateway.data().is_mirror(topic))
        });
        self.single(
            "kafka_server_replicamanager_partitionswithlatetransactionscount",
            "Partitions with a transaction open for 5 minutes longer than the maximum timeout",
            late.count(),
        );
    }

    fn partitions(&mut self, app: &App, local: &TopicOffsets, now_ms: i64) {
        type Gauge = (&'static str, &'static str, fn(&LedPartition) -> i64);
        const PARTITION: [Gauge; 7] = [
            ("current_offset", "High watermark", |it| it.high_watermark),
            ("oldest_offset", "Log start offset", |it| {
                it.log_start_offset
            }),
            ("leader", "Id of the leader", |it| it.leader.into()),
            // Records are replicated by the store, so a partition is its own only replica.
            ("replicas", "Replicas", |_| 1),
            ("in_sync_replica", "In-sync replicas", |_| 1),
            (
                "leader_is_preferred",
                "1 if the preferred replica leads",
                |_| 1,
            ),
            ("under_replicated_partition", "1 if under-replicated", |_| 0),
        ];
        let rows = local.0.iter().flat_map(|(topic, partitions)| {
            let (is_mirror, topic) = (app.gateway.data().is_mirror(topic), label("topic", topic));
            let labels = move |it: &LedPartition| format!("partition=\"{}\",{topic}", it.partition);
            partitions.iter().map(move |it| (labels(it), it, is_mirror))
        });
        let rows: Vec<_> = rows.collect();
        // Only the leader of partition 0 reports a topic, so that it is counted once.
        let local_topics = local.0.keys().filter(|topic| local.get(topic, 0).is_some());
        let topics = local_topics.filter_map(|topic| app.gateway.data().topic(topic).ok());
        self.family(
            ("kafka_topic_partitions", "Partitions of a topic"),
            topics.map(|it| (label("topic", it.name), it.partition_count)),
        );
        // The gauges of replicas hold only for Fencepost.
        let count = app.gateway.external().map_or(PARTITION.len(), |_| 3);
        for (name, help, value) in PARTITION.into_iter().take(count) {
            let series = rows.iter().map(|(labels, it, _)| (labels, value(it)));
            self.family((&format!("kafka_topic_partition_{name}"), help), series);
        }
        self.family(
            (
                "fencepost_partition_lso_lag",
                "High watermark minus last stable offset",
            ),
            rows.iter()
                .map(|(labels, it, _)| (labels, it.high_watermark - it.last_stable_offset)),
        );
        // The open transactions of a mirror topic belong to the cluster that it is copied from.
        let is_known = |it: &LedPartition| {
            it.held_since_ms.is_some() || it.last_stable_offset == it.high_watermark
        };
        let local = rows
            .iter()
            .filter(|(_, it, is_mirror)| !is_mirror && is_known(it));
        self.family(
            (
                "fencepost_partition_lso_pinned_seconds",
                "Time since the oldest open write",
            ),
            local.map(|(labels, it, _)| (labels, seconds_since(it.held_since_ms, now_ms))),
        );
    }

    fn groups(&mut self, groups: &[Group], offsets: &TopicOffsets) {
        // For each partition and each topic: offset, lag, and lag to the last stable offset.
        let (mut rows, mut sums) = (Vec::new(), BTreeMap::new());
        for group in groups {
            let name = label("consumergroup", &group.id);
            for (topic, partition, offset) in group.committed_offsets() {
                let [lag, to_lso] = group.lags((topic, partition, offset), offsets);
                let (topic, values) = (label("topic", topic), [Some(offset), lag, to_lso]);
                rows.push((format!("{name},partition=\"{partition}\",{topic}"), values));
                let sum = sums
                    .entry(format!("{name},{topic}"))
                    .or_insert([Some(0_i64); 3]);
                for (sum, value) in sum.iter_mut().zip(values) {
                    *sum = sum.zip(value).map(|(sum, value)| sum.saturating_add(value));
                }
            }
        }
        let sums: Vec<_> = sums.into_iter().collect();
        for (name, help, rows, column) in [
            (
                "kafka_consumergroup_current_offset",
                "Committed offset",
                &rows,
                0,
            ),
            (
                "kafka_consumergroup_current_offset_sum",
                "Committed offsets of a topic",
                &sums,
                0,
            ),
            (
                "kafka_consumergroup_lag",
                "Lag to the high watermark",
                &rows,
                1,
            ),
            ("kafka_consumergroup_lag_sum", "Lag of a topic", &sums, 1),
            (
                "fencepost_group_lag_to_lso",
                "Lag to the last stable offset",
                &sums,
                2,
            ),
        ] {
            let series = rows
                .iter()
                .filter_map(|(labels, all)| Some((labels, all[column]?)));
            self.family((name, help), series);
        }
        self.family(
            ("kafka_consumergroup_members", "Members of a group"),
            groups
                .iter()
                .filter_map(|it| Some((label("consumergroup", &it.id), it.member_count()?))),
        );
    }
}

async fn gauges(app: &App) -> Result<String, Problem> {
    let is_detailed = app.is_enabled("admin.partition.metrics.enable");
    let lags = async {
        let groups = app
            .run_blocking(move |app| Group::all(app, |_| is_detailed))
            .await?;
        // Groups that are still loading have no series yet.
        let groups = groups.unwrap_or_default();
        let offsets =
            TopicOffsets::fetch(app, groups.iter().flat_map(Group::topics).collect()).await?;
        Ok((groups, offsets))
    };
    let search = Search {
        only_hanging: true,
        ..Search::default()
    };
    let ((groups, offsets), findings) = tokio::try_join!(lags, stuck::local(app, search))?;
    app.run_blocking(move |app| {
        let (stats, now_ms) = (TxnStats::collect(app), app.gateway.as_of_ms());
        let mut gauges = Gauges::default();
        let local = TopicOffsets::local(app, app.gateway.data().topic_names());
        gauges.transactions(&stats, now_ms);
        let help = "Transactions on this broker's partitions that no coordinator will end";
        gauges.single("fencepost_transactions_hanging", help, findings.hanging);
        if let Some(cluster) = app.gateway.external() {
            gauges.poll(&cluster.status(), app.gateway.now_ms());
        } else {
            gauges.broker(app, &stats, now_ms);
            gauges.late_transactions(app, &local, now_ms);
        }
        if is_detailed {
            gauges.partitions(app, &local, now_ms);
            gauges.groups(&groups, &offsets);
        }
        gauges.0
    })
    .await
}

/// The text is valid in both formats; `Accept` decides which one it is declared as.
pub(crate) async fn metrics(
    State(app): State<App>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    /// Below the default scrape timeout of Prometheus.
    const GAUGES_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);
    // Reject any query parameter.
    Params::read(&uri, &[])?;
    // A broker that is too busy for the gauges still reports its counters.
    let mut text = tokio::select! {
        biased;
        () = async {}, if app.gateway.is_proxy() => String::new(),
        gauges = gauges(&app) => gauges.unwrap_or_default(),
        () = app.gateway.sleep(GAUGES_TIMEOUT) => String::new(),
    };
    text += &app.monitoring.metrics().map_err(Problem::internal)?;
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let classic = |accept: &str| accept.contains("text/plain") && !accept.contains("openmetrics");
    let format = if accept.is_some_and(classic) {
        CLASSIC
    } else {
        OPEN_METRICS
    };
    Ok(([(CONTENT_TYPE, format)], text).into_response())
}
