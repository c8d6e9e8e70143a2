//! The I/O task of one shard, from recovery until it is closed.

use std::sync::Arc;

use super::file::FileId;
use super::queue::Reply;
use super::recovery::{self, Request};
use super::shard::Shard;
use super::writer::{Parts, Writer};
use crate::ids::OwnerEpoch;
use crate::store::ShardInfo;
use crate::volume::owned::OwnedFiles;

/// Recovers a shard, sends the result to `opened`, and runs its writer and rewriter until the shard
/// is closed.
pub(super) async fn run_shard(
    mut parts: Parts,
    owned: OwnedFiles,
    shard: Arc<Shard>,
    owner: OwnerEpoch,
    opened: Reply<ShardInfo>,
) {
    parts.fit_files_to_volume().await;
    let known = parts.known.lock().clone();
    let (runtime, rewriter_of) = (Arc::clone(&parts.env.runtime), shard.id);
    let request = Request {
        files: &parts.files,
        owned: &owned,
        broker: parts.config.broker,
        shard: shard.id,
        owner,
        known: &known,
        flush: parts.config.flush,
    };
    match recovery::open(&request).await {
        Ok(mut state) => {
            let dead = std::mem::take(&mut state.dead);
            let info = state.info.clone();
            // Drop the recorded lengths of files that no longer exist.
            let there = |id: &FileId| id.shard != shard.id || parts.files.has(*id);
            parts.known.lock().retain(|id, _| there(id));
            let writer = Writer::new(parts, shard, state);
            super::queue::answer(opened, Ok(info));
            let garbage = Arc::clone(&writer.garbage);
            let rewriter = Box::pin(writer.rewriter().run());
            let name = format!("journal-space-{}", rewriter_of.0);
            let rewriting = runtime.spawn_io(&name, rewriter);
            writer.run(dead).await;
            // Wait for the rewriter, so that no rewrite is in flight when the shard is reopened.
            garbage.ended.cancel();
            rewriting.await;
        }
        Err(error) => {
            shard.queue.close(&error);
            super::queue::answer(opened, Err(error));
        }
    }
}
