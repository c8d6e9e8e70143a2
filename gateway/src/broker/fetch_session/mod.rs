//! Incremental fetch sessions (KIP-227; `FetchSession.scala` of Kafka). Pure: time and session ids
//! are arguments.
//!
//! Bounds: at most `max.incremental.fetch.session.cache.slots` sessions, of [`SESSION_MAX`] bytes
//! each and [`TOTAL_MAX`] together. A full fetch that exceeds them is served without a session. A
//! session that outgrows them is closed, and its client falls back to a full fetch.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{FetchParams as FetchWish, ResponseSummary as Answered};

/// Idle time after which a session may be evicted (Kafka's
/// `MIN_INCREMENTAL_FETCH_SESSION_EVICTION_MS`).
const EVICTION_MS: u64 = 120_000;

/// Memory limit of one session: about the partitions that fit in a 1 MiB request.
const SESSION_MAX: usize = 8 << 20;
/// Memory limit of all sessions together.
const TOTAL_MAX: usize = 64 << 20;
/// Memory per partition in both maps, excluding the topic name.
const ENTRY_BYTES: usize = 256;

/// Session epoch of a full fetch that creates a session.
const FULL_EPOCH: i32 = 0;
/// Session epoch of a full fetch that closes its session or uses none.
const FINAL_EPOCH: i32 = -1;

/// How a partition is named in one session: by topic id from v13 on, by name before.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchKey {
    /// Topic id; nil up to v12.
    pub topic_id: Uuid,
    /// Name; empty from v13 on.
    pub name: StrBytes,
    /// Partition number.
    pub partition: i32,
}

/// The fetch parameters of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchParams {
    /// First offset wanted.
    pub fetch_offset: i64,
    /// Byte limit of the partition.
    pub max_bytes: i32,
    /// The client's leader epoch, -1 for none.
    pub current_leader_epoch: i32,
    /// Epoch of the last record that the client has, -1 for none.
    pub last_fetched_epoch: i32,
}

/// One partition's response, summarized to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseSummary {
    /// High watermark.
    pub high_watermark: i64,
    /// Log start offset.
    pub log_start: i64,
    /// Whether records were returned.
    pub has_records: bool,
    /// Whether there is an error or a diverging epoch.
    pub has_error: bool,
}

/// A session error, returned as the response's top-level error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// `FETCH_SESSION_ID_NOT_FOUND (70)`.
    #[error("fetch session not found")]
    NotFound,
    /// `INVALID_FETCH_SESSION_EPOCH (71)`.
    #[error("invalid fetch session epoch")]
    InvalidEpoch,
    /// `FETCH_SESSION_TOPIC_ID_ERROR (106)`.
    #[error("a fetch session cannot switch between topic names and topic ids")]
    TopicIdMismatch,
}

/// The partitions to read for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPlan {
    /// Session id of the response; 0 for none.
    pub session_id: i32,
    /// Whether the response omits unchanged partitions.
    pub incremental: bool,
    /// The partitions to read and their parameters, in the order in which they are served.
    pub wishes: Vec<(FetchKey, FetchParams)>,
}

/// The session-related fields of a Fetch request.
#[derive(Debug, Clone)]
pub struct SessionRequest {
    /// Session id of the request; 0 for none.
    pub session_id: i32,
    /// Session epoch: -1 final or sessionless, 0 full, else what the session expects next.
    pub epoch: i32,
    /// Whether topics are named by id (v13+).
    pub by_id: bool,
    /// The requested partitions and their parameters.
    pub wishes: Vec<(FetchKey, FetchParams)>,
    /// Partitions to forget.
    pub forgotten: Vec<FetchKey>,
}

#[derive(Debug)]
struct Entry {
    params: FetchParams,
    /// Position in the read order.
    position: u64,
    /// The high watermark and log start offset last sent.
    last_sent: Option<(i64, i64)>,
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    by_id: bool,
    created_ms: u64,
    last_used_ms: u64,
    next_position: u64,
    entries: BTreeMap<FetchKey, Entry>,
    order: BTreeMap<u64, FetchKey>,
    /// Memory used by the entries.
    bytes: usize,
}

/// All sessions of a broker.
#[derive(Debug)]
pub struct FetchSessions {
    slots: usize,
    sessions: BTreeMap<i32, Session>,
    /// Memory used by all sessions.
    bytes: usize,
}

impl FetchSessions {
    /// An empty cache of at most `slots` sessions; 0 switches sessions off.
    pub fn new(slots: usize) -> Self {
        Self {
            slots,
            sessions: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Sessions held.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether no session is held.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Creates, updates or closes the request's session, and returns the partitions to read. A new
    /// session's id is derived from `random`.
    pub fn plan(
        &mut self,
        request: SessionRequest,
        now_ms: u64,
        random: u64,
    ) -> Result<FetchPlan, SessionError> {
        if matches!(request.epoch, FINAL_EPOCH | FULL_EPOCH) {
            self.close(request.session_id);
            let partitions = dedup_partitions(request.wishes);
            let request = SessionRequest {
                wishes: partitions,
                ..request
            };
            let session_id = if request.epoch == FULL_EPOCH {
                self.open(&request, now_ms, random)
            } else {
                0
            };
            return Ok(FetchPlan {
                session_id,
                incremental: false,
                wishes: request.wishes,
            });
        }
        self.plan_incremental(request, now_ms)
    }

    fn plan_incremental(
        &mut self,
        request: SessionRequest,
        now_ms: u64,
    ) -> Result<FetchPlan, SessionError> {
        let id = request.session_id;
        let session = self.sessions.get_mut(&id).ok_or(SessionError::NotFound)?;
        if session.epoch != request.epoch {
            return Err(SessionError::InvalidEpoch);
        }
        if session.by_id != request.by_id {
            return Err(SessionError::TopicIdMismatch);
        }
        session.epoch = if session.epoch == i32::MAX {
            1
        } else {
            session.epoch + 1
        };
        session.last_used_ms = now_ms;
        let before = session.bytes;
        let forgotten: BTreeSet<FetchKey> = request.forgotten.into_iter().collect();
        for key in &forgotten {
            session.forget(key);
        }
        let mut fits = true;
        // As in Kafka, a partition that is both requested and forgotten is forgotten.
        let requested = request.wishes.into_iter();
        for (key, params) in requested.filter(|(key, _)| !forgotten.contains(key)) {
            fits = session.put(key, params);
            if !fits {
                break;
            }
        }
        self.bytes = self.bytes - before + session.bytes;
        if session.entries.is_empty() {
            self.close(id);
            return Ok(FetchPlan {
                session_id: 0,
                incremental: false,
                wishes: Vec::new(),
            });
        }
        let fits = fits && self.evict_for_bytes(0, now_ms);
        match self.sessions.get(&id) {
            Some(session) if fits => Ok(FetchPlan {
                session_id: id,
                incremental: true,
                wishes: session.partitions(),
            }),
            _ => {
                self.close(id);
                Err(SessionError::NotFound)
            }
        }
    }

    /// Records a partition's response. Returns whether an incremental response must include it.
    pub fn record_response(
        &mut self,
        session_id: i32,
        key: &FetchKey,
        summary: ResponseSummary,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return true;
        };
        let Some(entry) = session.entries.get_mut(key) else {
            return true;
        };
        let offsets = (summary.high_watermark, summary.log_start);
        let changed = entry.last_sent != Some(offsets);
        // After an error, the next response includes the partition even if it is unchanged.
        entry.last_sent = (!summary.has_error).then_some(offsets);
        if summary.has_records {
            // Move it to the end of the read order, so that it cannot starve the other partitions.
            session.order.remove(&entry.position);
            entry.position = session.next_position;
            session.order.insert(session.next_position, key.clone());
            session.next_position += 1;
        }
        changed || summary.has_records || summary.has_error
    }

    /// Creates a session and returns its ID, or 0 if it is empty or does not fit in the cache.
    fn open(&mut self, request: &SessionRequest, now_ms: u64, random: u64) -> i32 {
        let bytes = request.wishes.iter().map(|(key, _)| key.bytes()).sum();
        if request.wishes.is_empty() || bytes > SESSION_MAX || self.slots == 0 {
            return 0;
        }
        if !self.evict_for_bytes(bytes, now_ms)
            || !self.evict_for_slot(request.wishes.len(), now_ms)
        {
            return 0;
        }
        let mut id = i32::try_from(random & 0x7fff_ffff).unwrap_or(1).max(1);
        while self.sessions.contains_key(&id) {
            id = if id == i32::MAX { 1 } else { id + 1 };
        }
        let mut session = Session {
            epoch: 1,
            by_id: request.by_id,
            created_ms: now_ms,
            last_used_ms: now_ms,
            next_position: 0,
            entries: BTreeMap::new(),
            order: BTreeMap::new(),
            bytes: 0,
        };
        for (key, params) in &request.wishes {
            session.put(key.clone(), *params);
        }
        self.bytes += session.bytes;
        self.sessions.insert(id, session);
        id
    }

    fn close(&mut self, id: i32) -> bool {
        let closed = self.sessions.remove(&id);
        self.bytes -= closed.as_ref().map_or(0, |session| session.bytes);
        closed.is_some()
    }

    /// Evicts idle sessions until `bytes` more fit. Returns whether they do.
    fn evict_for_bytes(&mut self, bytes: usize, now_ms: u64) -> bool {
        while self.bytes + bytes > TOTAL_MAX {
            let idle = self.evictable_lru(now_ms);
            if !idle.is_some_and(|id| self.close(id)) {
                return false;
            }
        }
        true
    }

    /// The least recently used session, if it has been idle long enough to evict.
    fn evictable_lru(&self, now_ms: u64) -> Option<i32> {
        let idle = |session: &Session| now_ms.saturating_sub(session.last_used_ms) >= EVICTION_MS;
        let idle = self.sessions.iter().filter(|(_, session)| idle(session));
        idle.min_by_key(|(id, session)| (session.last_used_ms, **id))
            .map(|(id, _)| *id)
    }

    /// Makes space for a session of `size` partitions, and returns whether it could. Evicts an idle
    /// session, or else a smaller one that is older than [`EVICTION_MS`].
    fn evict_for_slot(&mut self, size: usize, now_ms: u64) -> bool {
        if self.sessions.len() < self.slots {
            return true;
        }
        let old = |session: &Session| now_ms.saturating_sub(session.created_ms) >= EVICTION_MS;
        let victim = self.evictable_lru(now_ms).or_else(|| {
            self.sessions
                .iter()
                .filter(|(_, session)| old(session) && session.entries.len() < size)
                .min_by_key(|(id, session)| (session.entries.len(), **id))
                .map(|(id, _)| *id)
        });
        victim.is_some_and(|id| self.close(id))
    }
}

impl FetchKey {
    /// The memory charged for this partition in a session.
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.name.len()
    }
}

/// Removes duplicate partitions, keeping the first position and the last parameters.
fn dedup_partitions(partitions: Vec<(FetchKey, FetchParams)>) -> Vec<(FetchKey, FetchParams)> {
    let mut last = BTreeMap::new();
    for (key, params) in &partitions {
        last.insert(key.clone(), *params);
    }
    let once = |(key, _)| last.remove(&key).map(|params| (key, params));
    partitions.into_iter().filter_map(once).collect()
}

impl Session {
    /// The session's partitions, in read order.
    fn partitions(&self) -> Vec<(FetchKey, FetchParams)> {
        let entry = |key: &FetchKey| {
            self.entries
                .get(key)
                .map(|entry| (key.clone(), entry.params))
        };
        self.order.values().filter_map(entry).collect()
    }

    /// Adds or updates a partition. Returns false if the session is full.
    fn put(&mut self, key: FetchKey, params: FetchParams) -> bool {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.params = params;
            return true;
        }
        if self.bytes + key.bytes() > SESSION_MAX {
            return false;
        }
        self.bytes += key.bytes();
        let position = self.next_position;
        self.next_position += 1;
        self.order.insert(position, key.clone());
        self.entries.insert(
            key,
            Entry {
                params,
                position,
                last_sent: None,
            },
        );
        true
    }

    fn forget(&mut self, key: &FetchKey) {
        if let Some(entry) = self.entries.remove(key) {
            self.order.remove(&entry.position);
            self.bytes -= key.bytes();
        }
    }
}

#[cfg(test)]
mod tests;
