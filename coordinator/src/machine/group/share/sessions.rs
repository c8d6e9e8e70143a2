//! A broker's share sessions: the partitions that each member fetches, and its request counter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::machine::group::consumer::{Partition, Partitions};

/// The epoch of the request that closes a session.
pub const FINAL_EPOCH: i32 = -1;
/// The partitions of all sessions together.
const PARTITIONS_MAX: usize = 1 << 20;

/// A group ID and a member ID.
pub type SessionKey = (Arc<str>, Arc<str>);

/// Why a request has no session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The member has none.
    NotFound,
    /// The request is not the next one.
    InvalidEpoch,
    /// There are too many sessions or partitions.
    Full,
}

#[derive(Debug)]
struct Session<T> {
    next_epoch: i32,
    partitions: Partitions,
    attachment: T,
}

/// The sessions, each with an attachment of the caller.
#[derive(Debug)]
pub struct Sessions<T> {
    all: BTreeMap<SessionKey, Session<T>>,
    partition_count: usize,
}

impl<T> Default for Sessions<T> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            partition_count: 0,
        }
    }
}

impl<T> Sessions<T> {
    /// Opens or replaces a session, whose first request has epoch 0.
    pub fn open(&mut self, key: SessionKey, attachment: T, max: usize) -> Result<(), SessionError> {
        self.close(&key);
        if self.all.len() >= max {
            return Err(SessionError::Full);
        }
        let session = Session {
            next_epoch: 0,
            partitions: BTreeSet::new(),
            attachment,
        };
        self.all.insert(key, session);
        Ok(())
    }

    /// Counts a request, and returns the partitions that are new in its session.
    pub fn advance(
        &mut self,
        key: &SessionKey,
        epoch: i32,
        (listed, forgotten): (&[Partition], &[Partition]),
    ) -> Result<Partitions, SessionError> {
        let session = self.all.get_mut(key).ok_or(SessionError::NotFound)?;
        if epoch == FINAL_EPOCH {
            return Ok(Partitions::new());
        } else if epoch != session.next_epoch {
            return Err(SessionError::InvalidEpoch);
        }
        let added = listed.iter().filter(|it| !session.partitions.contains(it));
        let added: Partitions = added.copied().collect();
        if self.partition_count + added.len() > PARTITIONS_MAX {
            return Err(SessionError::Full);
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.partitions.extend(&added);
        self.partition_count += added.len();
        for partition in forgotten {
            self.partition_count -= usize::from(session.partitions.remove(partition));
        }
        Ok(added)
    }

    /// A session's partitions and attachment.
    pub fn get(&self, key: &SessionKey) -> Option<(&Partitions, &T)> {
        self.all.get(key).map(|it| (&it.partitions, &it.attachment))
    }

    /// Removes a session, if it exists.
    pub fn close(&mut self, key: &SessionKey) {
        self.partition_count -= self.all.remove(key).map_or(0, |it| it.partitions.len());
    }
}
