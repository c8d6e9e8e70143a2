//! Deliberate bugs for mutation testing. A test *plants* (enables) one, and expects the simulation
//! to detect it. Each description below is the buggy behavior. Without the cargo feature
//! `planted-faults`, every check is a constant `false` and the faulty code is compiled out.

/// One deliberate fault. Each names the rule that it breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fault {
    /// The deduplication window records a batch when it is queued, before it is durable.
    WindowBeforeCommit,
    /// A duplicate of a queued batch is acknowledged before that batch is durable.
    DuplicateEarly,
    /// The journal writer does not check after its fdatasync that it still owns the journal.
    NoClaimCheck,
    /// A takeover removes the temporary files of earlier owners only once instead of twice.
    NoSecondSweep,
    /// A producer snapshot is used without finding its last batch in the log.
    SnapshotUnchecked,
    /// A directory is not fsynced after a file is created in it.
    DirectoryNotSynced,
    /// A caller does not wait for a shared directory sync. The tests of owned files detect it.
    SyncNotAwaited,
    /// A file whose name may be reused is unlinked without first writing an intent file. The tests
    /// of owned files detect it.
    RemovalNotAnnounced,
    /// Recovery exposes a journal tail that it read but did not fdatasync.
    TailNotSynced,
    /// Producer IDs are handed out before their block's reservation is durable.
    BlockBeforeDurable,
    /// An offset commit is acknowledged before the group's file is replaced.
    OffsetBeforeDurable,
    /// A new group coordinator does not read a group's file.
    OffsetsNotRead,
    /// A partition does not replay its log when it is opened.
    WindowNotReplayed,
    /// InitProducerId bumps the epoch without aborting the open transaction.
    RejoinWithoutAbort,
    /// The first batch of a transaction on a partition is not verified.
    NotVerified,
    /// A transaction state change is acknowledged before it is durable.
    PrepareBeforeDurable,
    /// A marker is appended even if the partition has already ended that transaction.
    MarkerRepeated,
    /// A rewritten journal file replaces the old one before it is durable.
    DraftNotSynced,
    /// Merging journal files drops their batches.
    JoinedNotWhole,
    /// Staged transactional offsets are not written to their group's file.
    StagedInMemory,
    /// Fencing a producer epoch also rejects the marker that ends its open transaction.
    FenceJudgesMarkers,
    /// A marker for another broker counts as written if the file that requests it is missing.
    OwedDropped,
    /// An ID's next transaction begins before other brokers have written the last one's markers.
    GateLeftOut,
    /// Inspection shows coordinator state that has not been loaded yet as empty.
    UnreadShown,
    /// Inspection shows a transaction as complete while markers are pending on other brokers.
    OwedNotShown,
    /// Compaction keeps a key's older records and removes its newest.
    NewestNotKept,
    /// An administrator's marker is accepted without querying the coordinators on other brokers.
    OthersNotAsked,
    /// A member receives its assignment before the previous generation's commits are durable.
    SyncBeforeDurable,
}

impl Fault {
    /// Every fault, in the order of the list above.
    pub const ALL: [Fault; 28] = [
        Fault::WindowBeforeCommit,
        Fault::DuplicateEarly,
        Fault::NoClaimCheck,
        Fault::NoSecondSweep,
        Fault::SnapshotUnchecked,
        Fault::DirectoryNotSynced,
        Fault::SyncNotAwaited,
        Fault::RemovalNotAnnounced,
        Fault::TailNotSynced,
        Fault::BlockBeforeDurable,
        Fault::OffsetBeforeDurable,
        Fault::OffsetsNotRead,
        Fault::WindowNotReplayed,
        Fault::RejoinWithoutAbort,
        Fault::NotVerified,
        Fault::PrepareBeforeDurable,
        Fault::MarkerRepeated,
        Fault::DraftNotSynced,
        Fault::JoinedNotWhole,
        Fault::StagedInMemory,
        Fault::FenceJudgesMarkers,
        Fault::OwedDropped,
        Fault::GateLeftOut,
        Fault::UnreadShown,
        Fault::OwedNotShown,
        Fault::NewestNotKept,
        Fault::OthersNotAsked,
        Fault::SyncBeforeDurable,
    ];
}

/// More deliberate faults. New ones go here, because [`Fault`] is released and exhaustive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Flaw {
    /// A batch that reuses the sequence numbers of an aborted one is acknowledged as a duplicate.
    ReuseAcknowledged,
    /// A share group's acknowledgement is confirmed before it is durable.
    ShareAckBeforeDurable,
    /// A broker delivers records to a share group without confirming that it is still the leader.
    ShareLeaderUnconfirmed,
    /// After an outage of the store, the first broker to reconnect takes over from the others.
    CoversBeforeRecovery,
    /// Recovery mistakes a compacted journal file for one of a fenced owner.
    CompactedFileDropped,
    /// A partition moves to another shard although its old log is not sealed.
    SourceNotSealed,
    /// A record is finished before its dead letter is durable.
    DeadLetterForgotten,
    /// A member of a streams group receives a task that another has yet to revoke.
    TaskNotRevoked,
}

impl Flaw {
    /// Every flaw.
    pub const ALL: &[Flaw] = &[
        Flaw::ReuseAcknowledged,
        Flaw::ShareAckBeforeDurable,
        Flaw::ShareLeaderUnconfirmed,
        Flaw::CoversBeforeRecovery,
        Flaw::CompactedFileDropped,
        Flaw::SourceNotSealed,
        Flaw::DeadLetterForgotten,
        Flaw::TaskNotRevoked,
    ];
}

#[cfg(any(test, feature = "planted-faults"))]
mod active {
    use std::cell::Cell;

    use super::{Fault, Flaw};

    thread_local! {
        static PLANTED: Cell<Option<Fault>> = const { Cell::new(None) };
        static FLAW: Cell<Option<Flaw>> = const { Cell::new(None) };
    }

    /// Enables `fault` (or none) on this thread. The simulation is single-threaded, so this covers
    /// exactly one simulated cluster.
    pub fn plant(fault: Option<Fault>) {
        PLANTED.with(|planted| planted.set(fault));
    }

    /// Whether `fault` is planted on this thread.
    pub fn planted(fault: Fault) -> bool {
        PLANTED.with(|planted| planted.get() == Some(fault))
    }

    /// Like [`plant`], for a flaw.
    pub fn plant_flaw(flaw: Option<Flaw>) {
        FLAW.set(flaw);
    }

    /// Whether `flaw` is planted on this thread.
    pub fn has_flaw(flaw: Flaw) -> bool {
        FLAW.get() == Some(flaw)
    }
}

#[cfg(any(test, feature = "planted-faults"))]
pub use active::{has_flaw, plant, plant_flaw, planted};

/// Whether `fault` is planted: never, without the feature.
#[cfg(not(any(test, feature = "planted-faults")))]
#[inline]
pub const fn planted(_fault: Fault) -> bool {
    false
}

/// Whether `flaw` is planted: never, without the feature.
#[cfg(not(any(test, feature = "planted-faults")))]
#[inline]
pub const fn has_flaw(_flaw: Flaw) -> bool {
    false
}
