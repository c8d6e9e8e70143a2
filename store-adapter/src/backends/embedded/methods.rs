//! The [`LogStore`](crate::store::LogStore) methods that the journal and kv stores have in common.

/// Expands to those methods, inside an `impl LogStore` whose module imports their types. The store
/// has the fields `shards` and `registry`, and the methods `open`, `close_all`, `log`, `online_log`
/// and `read_batches`.
macro_rules! common_methods {
    () => {
        fn open_shard(&self, shard: ShardId, owner: OwnerEpoch) -> StoreFuture<'_, ShardInfo> {
            Box::pin(self.open(shard, owner))
        }

        fn check_shard(&self, shard: ShardId) -> Result<(), StoreError> {
            self.shards.check(shard)
        }

        fn create<'a>(&'a self, id: LogId, name: &'a str, shard: ShardId) -> StoreFuture<'a, ()> {
            Box::pin(self.shards.create(id, name, shard))
        }

        fn delete(&self, topic: Uuid) -> StoreFuture<'_, ()> {
            Box::pin(self.shards.delete(topic))
        }

        fn list(&self) -> StoreFuture<'_, Vec<LogInfo>> {
            let logs = self.registry.all().into_iter();
            let open = logs.filter(|log| log.shard.check().is_ok());
            let infos = open.map(|log| LogInfo {
                id: log.id,
                name: log.name.to_string(),
                shard: log.shard.id,
                bounds: *log.bounds.borrow(),
            });
            Box::pin(std::future::ready(Ok(infos.collect())))
        }

        fn acquire(&self, id: LogId, epoch: LeaderEpoch) -> StoreFuture<'_, LogState> {
            Box::pin(async move {
                let log = self.log(id)?;
                call_writer(&*log.shard, |reply| Command::Acquire(id, epoch, reply)).await
            })
        }

        fn submit(&self, ops: Vec<Op>) -> Commit {
            let commit = submit(ops, |id| Ok(Arc::clone(&self.log(id)?.shard)));
            commit.unwrap_or_else(|error| Commit::ready(Err(error)))
        }

        fn read(
            &self,
            id: LogId,
            from: i64,
            max_bytes: usize,
            upto: i64,
        ) -> StoreFuture<'_, Vec<StoredBatch>> {
            let params = ReadParams::new(from, max_bytes, upto);
            Box::pin(self.read_batches(id, params))
        }

        fn read_within(
            &self,
            id: LogId,
            from: i64,
            max_bytes: usize,
            upto: i64,
        ) -> StoreFuture<'_, Vec<StoredBatch>> {
            let params = ReadParams::new(from, max_bytes, upto).within();
            Box::pin(self.read_batches(id, params))
        }

        fn bounds(&self, id: LogId) -> Option<Bounds> {
            Some(*self.online_log(id)?.bounds.borrow())
        }

        fn watch(&self, id: LogId) -> Option<watch::Receiver<Bounds>> {
            Some(self.online_log(id)?.bounds.subscribe())
        }

        fn close(&self) -> StoreFuture<'_, ()> {
            Box::pin(self.close_all())
        }
    };
}

pub(crate) use common_methods;
