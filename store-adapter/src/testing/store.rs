//! A wrapper of a log store, with hooks to delay, observe or replace its calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::runtime::BoxFuture;
use crate::store::archive::Archive;
use crate::store::distance::{Ceiling, EpochBoundary, Prefetch, Residence};
use crate::store::{
    BatchRange, Bounds, Caps, Commit, FetchedBatch, FetchedLogs, LogBatches, LogInfo, LogState,
    LogStore, Op, Probe, ReadParams, Requests, Rewrite, RewriteReport, ShardInfo, Size, StoreError,
    StoreFuture, StoredBatch, fetch_by_reading,
};

/// Each hook replaces the [`LogStore`] method of its name. The defaults call it on `inner`.
pub trait StoreHooks: Send + Sync + Debug + 'static {
    fn acquire<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        epoch: LeaderEpoch,
    ) -> StoreFuture<'a, LogState> {
        inner.acquire(id, epoch)
    }

    fn submit(&self, inner: &dyn LogStore, ops: Vec<Op>) -> Commit {
        inner.submit(ops)
    }

    /// Also replaces `read_within` and `pass_on`. `read` starts the call on the inner store.
    fn read<'a>(
        &'a self,
        max_bytes: usize,
        read: impl FnOnce() -> StoreFuture<'a, Vec<StoredBatch>> + Send + 'a,
    ) -> StoreFuture<'a, Vec<StoredBatch>>;

    fn find_time<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'a, Option<StoredBatch>>;

    fn pieces<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        from: i64,
        min_bytes: u64,
    ) -> StoreFuture<'a, Vec<BatchRange>> {
        inner.pieces(id, from, min_bytes)
    }

    fn rewrite<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        rewrite: Rewrite,
    ) -> StoreFuture<'a, RewriteReport> {
        inner.rewrite(rewrite)
    }
}

/// Forwards every method to `inner`, through its hook if there is one.
#[derive(Debug)]
pub struct HookedStore<H> {
    pub inner: Arc<dyn LogStore>,
    pub hooks: H,
}

macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&self, $($arg: $type),*) -> $output {
            self.inner.$name($($arg),*)
        }
    )*};
}

macro_rules! hook {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&self, $($arg: $type),*) -> $output {
            self.hooks.$name(&*self.inner, $($arg),*)
        }
    )*};
}

macro_rules! hook_reads {
    ($($name:ident),*) => {$(
        fn $name(
            &self,
            id: LogId,
            from: i64,
            max_bytes: usize,
            upto: i64,
        ) -> StoreFuture<'_, Vec<StoredBatch>> {
            self.hooks.read(max_bytes, move || self.inner.$name(id, from, max_bytes, upto))
        }
    )*};
}

#[deny(clippy::missing_trait_methods)]
impl<H: StoreHooks> LogStore for HookedStore<H> {
    hook_reads!(read, read_within);

    hook! {
        fn acquire(id: LogId, epoch: LeaderEpoch) -> StoreFuture<'_, LogState>;
        fn submit(ops: Vec<Op>) -> Commit;
        fn find_time(id: LogId, from: i64, ms: i64) -> StoreFuture<'_, Option<StoredBatch>>;
        fn pieces(id: LogId, from: i64, min_bytes: u64) -> StoreFuture<'_, Vec<BatchRange>>;
        fn rewrite(rewrite: Rewrite) -> StoreFuture<'_, RewriteReport>;
    }

    forward! {
        fn caps() -> Caps;
        fn open_shard(shard: ShardId, owner: OwnerEpoch) -> StoreFuture<'_, ShardInfo>;
        fn close_shard(shard: ShardId) -> StoreFuture<'_, ()>;
        fn check_shard(shard: ShardId) -> Result<(), StoreError>;
        fn delete(topic: Uuid) -> StoreFuture<'_, ()>;
        fn list() -> StoreFuture<'_, Vec<LogInfo>>;
        fn read_through(logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>>;
        fn read_dense(logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>>;
        fn parts(id: LogId, from: i64) -> Option<Vec<BatchRange>>;
        fn size(id: LogId) -> Option<Size>;
        fn settled(id: LogId) -> Option<i64>;
        fn bounds(id: LogId) -> Option<Bounds>;
        fn watch(id: LogId) -> Option<watch::Receiver<Bounds>>;
        fn probe(probe: Probe) -> StoreFuture<'_, ()>;
        fn prefetch(reads: &[(LogId, ReadParams)], limits: Prefetch) -> BoxFuture<'_, ()>;
        fn residence(id: LogId, from: i64) -> Residence;
        fn find_epoch(id: LogId, bounds: Bounds, epoch: i32)
            -> StoreFuture<'_, Option<EpochBoundary>>;
        fn allow_upgrade(is_allowed: bool) -> ();
        fn erase_compacted(before_ms: BTreeMap<Uuid, i64>) -> ();
        fn set_long_lived(logs: BTreeSet<LogId>) -> ();
        fn ceilings() -> Vec<Ceiling>;
        fn replication() -> StoreFuture<'_, Option<crate::store::distance::Replication>>;
        fn prepare_moves() -> StoreFuture<'_, ()>;
        fn delete_log(id: LogId) -> StoreFuture<'_, ()>;
        fn archive() -> Option<&dyn Archive>;
        fn requests() -> Option<&Requests>;
        fn close() -> StoreFuture<'_, ()>;
    }

    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        self.inner.attach(cluster_id)
    }

    fn create<'a>(&'a self, id: LogId, name: &'a str, shard: ShardId) -> StoreFuture<'a, ()> {
        self.inner.create(id, name, shard)
    }

    /// The hooks see each log's read.
    fn fetch_together<'a>(
        &'a self,
        _reads: &'a [(LogId, ReadParams)],
        _max_bytes: usize,
    ) -> Option<BoxFuture<'a, FetchedLogs>> {
        None
    }

    fn pass_on(&self, id: LogId, params: ReadParams) -> StoreFuture<'_, Vec<FetchedBatch>> {
        fetch_by_reading(self, id, params)
    }
}
