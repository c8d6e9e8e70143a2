//! Reads and filters the records of one partition, on its leader.

use std::ops::Range;

use gateway_schemas::{Decoder, KeyFormat};
use memchr::memmem::Finder;
use serde::Serialize;

use super::explain::CoordinatorState;
use crate::app::App;
use crate::model::{RecordList, Source};
use crate::params::{Params, encode_segment};
use crate::problem::Problem;
use crate::views::{Decoding, Record, Scan};

const LIMIT: usize = 50;
const LIMIT_MAX: usize = 500;
/// How long one read continues to look up schemas.
const LOOK_UPS_MS: i64 = 2_000;
const BYTES: usize = 16 << 20;
const WHOLE_BYTES: usize = 1 << 20;
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// The parameters that the routes of a partition and of a topic share.
pub(crate) const FILTERS: [&str; 9] = [
    "limit",
    "isolation",
    "key",
    "key_format",
    "value",
    "header",
    "producer_id",
    "from_ms",
    "max_bytes",
];

/// The parameters of a partition's records route, which documents them.
#[derive(Debug, Clone, Serialize)]
#[allow(clippy::struct_excessive_bools, reason = "parameters")]
pub(crate) struct RecordQuery {
    pub(crate) offset: Option<i64>,
    pub(crate) end_offset: Option<i64>,
    pub(crate) from_ms: Option<i64>,
    pub(crate) last: Option<i64>,
    pub(crate) limit: usize,
    pub(crate) max_bytes: usize,
    pub(crate) count: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    markers: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    whole: bool,
    pub(crate) producer_id: Option<i64>,
    isolation: Option<&'static str>,
    pub(crate) key_format: Option<KeyFormat>,
    /// False if the contents are not used.
    #[serde(skip)]
    pub(crate) decodes: bool,
    key: Option<String>,
    value: Option<String>,
    header: Option<String>,
}

impl Default for RecordQuery {
    fn default() -> Self {
        Self {
            offset: None,
            end_offset: None,
            from_ms: None,
            last: None,
            limit: LIMIT,
            max_bytes: BYTES,
            count: false,
            markers: false,
            whole: false,
            producer_id: None,
            isolation: None,
            key_format: None,
            decodes: false,
            key: None,
            value: None,
            header: None,
        }
    }
}

impl RecordQuery {
    pub(crate) fn parse(params: &Params, hides_contents: bool) -> Result<Self, Problem> {
        let text = |name| match params.single(name)?.filter(|it| !it.is_empty()) {
            Some(_) if hides_contents => Err(Problem::forbidden(
                "record contents are hidden, so they cannot be searched",
            )),
            text => Ok(text.map(str::to_owned)),
        };
        let query = Self {
            offset: params.number("offset")?,
            end_offset: params.number("end_offset")?,
            from_ms: params.number("from_ms")?,
            last: params.number("last")?,
            limit: params.number("limit")?.unwrap_or(LIMIT),
            max_bytes: params.number("max_bytes")?.unwrap_or(BYTES),
            count: params.flag("count")?,
            markers: params.flag("markers")?,
            whole: false,
            producer_id: params.number("producer_id")?,
            isolation: match params.single("isolation")? {
                None | Some("read_uncommitted") => None,
                Some("read_committed") => Some("read_committed"),
                Some(_) => {
                    let reason = "must be read_committed or read_uncommitted";
                    return Err(Problem::invalid("isolation", reason));
                }
            },
            key_format: (params.single("key_format")?.map(str::parse).transpose())
                .map_err(|reason: &str| Problem::invalid("key_format", reason))?,
            decodes: !hides_contents,
            key: text("key")?,
            value: text("value")?,
            header: text("header")?,
        };
        if !(1..=LIMIT_MAX).contains(&query.limit) {
            return Err(Problem::invalid("limit", "must be between 1 and 500"));
        }
        if query.max_bytes > BYTES_MAX {
            return Err(Problem::invalid(
                "max_bytes",
                format!("must be at most {BYTES_MAX}"),
            ));
        }
        Ok(query)
    }

    /// The same, without cutting keys, values and headers.
    pub(crate) fn whole(self) -> Self {
        Self {
            whole: true,
            decodes: self.decodes && self.has_filter(),
            max_bytes: self.max_bytes.clamp(1, WHOLE_BYTES),
            ..self
        }
    }

    /// The records of one producer, from `offset` up to `end_offset` or the end of the log.
    pub(crate) fn of_producer(pid: i64, offset: i64, end_offset: Option<i64>) -> Self {
        Self {
            offset: Some(offset),
            end_offset,
            producer_id: Some(pid),
            ..Self::default()
        }
    }

    /// One producer's markers from a time on.
    pub(crate) fn markers(pid: i64, from_ms: i64, end_offset: Option<i64>) -> Self {
        Self {
            from_ms: Some(from_ms.max(0)),
            end_offset,
            markers: true,
            producer_id: Some(pid),
            limit: LIMIT_MAX,
            max_bytes: BYTES / 4,
            ..Self::default()
        }
    }

    /// Reads nothing, so that the response's next offset is the first one at a time.
    pub(crate) fn locate(from_ms: i64) -> Self {
        Self {
            from_ms: Some(from_ms),
            max_bytes: 0,
            ..Self::default()
        }
    }

    pub(crate) fn has_filter(&self) -> bool {
        let texts = [&self.key, &self.value, &self.header];
        self.producer_id.is_some() || texts.iter().any(|it| it.is_some())
    }

    /// Where the records that this query may see end.
    pub(crate) fn end(&self, last_stable: i64, high_watermark: i64) -> i64 {
        let end = self.isolation.map_or(high_watermark, |_| last_stable);
        end.min(self.end_offset.unwrap_or(end))
    }

    async fn scan(
        &self,
        app: &App,
        partition: (&str, i32),
        offsets: Range<i64>,
    ) -> Result<Scan, Problem> {
        let finder = |text: &Option<String>| Some(Finder::new(text.as_ref()?).into_owned());
        // With one more committed record, the next offset skips markers and aborted records.
        let extra = usize::from(self.isolation.is_some() && self.last.is_none());
        let scan = Scan {
            remaining: offsets,
            max_bytes: self.max_bytes,
            is_whole: self.whole,
            only_markers: self.markers,
            only_committed: self.isolation.is_some(),
            producer_id: self.producer_id,
            key: finder(&self.key),
            value: finder(&self.value),
            header: finder(&self.header),
            limit: if self.count { 0 } else { self.limit + extra },
            keeps_last: self.count || self.last.is_some(),
            decoding: Decoding::new(Decoder::new(
                app.registry.clone().filter(|_| self.decodes),
                self.key_format,
                partition.0,
            )),
            ..Scan::default()
        };
        let mut scan = app.gateway.data().scan(partition, scan).await?;
        let deadline_ms = app.gateway.now_ms() + LOOK_UPS_MS;
        while scan
            .decoding
            .look_up(app.gateway.now_ms() > deadline_ms)
            .await
        {
            scan = app.gateway.data().scan(partition, scan).await?;
        }
        Ok(scan)
    }

    /// Runs the query on a partition that this broker leads.
    pub(crate) async fn run_local(
        &self,
        app: &App,
        partition: (&str, i32),
    ) -> Result<RecordList, Problem> {
        let view = app
            .gateway
            .partition(partition.0, partition.1, &mut |_| ())?;
        let data = app.gateway.data();
        let end = self.end(view.last_stable, view.high_watermark);
        let start = match (self.offset, self.from_ms, self.last) {
            (Some(offset), ..) => offset,
            (_, Some(at_ms), _) => data.offset_at(partition, at_ms).await?.unwrap_or(end),
            (.., last) => last.map_or(0, |last| end - last),
        };
        let wanted = start.max(view.log_start);
        let mut start = wanted;
        let mut scan = self.scan(app, partition, start..end).await?;
        // The newest records must be listed, so the byte limit shortens the range at its start.
        let is_newest = self.last.is_some() && self.offset.or(self.from_ms).is_none();
        while is_newest && !self.count && (start + 1..end).contains(&scan.remaining.start) {
            start = end - ((scan.remaining.start - start) * 3 / 4).max(1);
            scan = self.scan(app, partition, start..end).await?;
        }
        if let Some(next) = scan.records.remove(self.limit) {
            (scan.remaining.start, scan.matched) = (next.offset, self.limit);
        }
        for record in &mut scan.records {
            record.held_back = record.status == "committed" && record.offset >= view.last_stable;
        }
        Ok(RecordList {
            source: Source::owner(&*app.gateway),
            log_start_offset: view.log_start,
            last_stable_offset: view.last_stable,
            high_watermark: view.high_watermark,
            contents_hidden: false,
            records: scan.records.into(),
            next_offset: Some(scan.remaining.start).filter(|next| *next < end),
            shortened: start > wanted,
            matched: scan.matched,
            undecoded: Some(scan.undecoded).filter(|it| *it > 0),
            scanned_bytes: scan.bytes.max(scan.decoding.bytes),
        })
    }

    /// Runs the query on whichever broker leads the partition.
    pub(crate) async fn run(
        &self,
        app: &App,
        (topic, n): (&str, i32),
    ) -> Result<RecordList, Problem> {
        match app.other_leader((topic, n)) {
            Some(leader) => {
                let query = serde_urlencoded::to_string(self).unwrap_or_default();
                let topic = encode_segment(topic);
                let path = format!("topics/{topic}/partitions/{n}/records?omit_ids&{query}");
                // A download moves megabytes, and fails as a whole.
                if self.whole {
                    app.await_from_peer(leader, &path).await
                } else {
                    app.get_from_peer(leader, &path).await
                }
            }
            None => self.run_local(app, (topic, n)).await,
        }
    }
}

/// Adds the transactional ID to each record of a transaction.
pub(crate) async fn name_producers(
    app: &App,
    mut records: Vec<&mut Record>,
) -> Result<(), Problem> {
    records.retain(|it| it.transactional);
    let pids = records.iter().filter_map(|it| it.producer_id).collect();
    let owners = CoordinatorState::of_producers(app, pids).await?;
    for record in records {
        record.transactional_id = record
            .producer_id
            .and_then(|it| owners.transactional_id(it));
    }
    Ok(())
}
