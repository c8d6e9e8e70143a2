//! The I/O task of one shard (a journal shared by many partitions), from recovery until it is
//! closed. File calls block, so both recovery and the writer run on this task.

use std::sync::Arc;

use super::format::file_header::FileId;
use super::recovery::open_shard::{self, OpenRequest};
use super::shard::Shard;
use super::write::writer::{Writer, WriterDeps};
use crate::backends::embedded::queue::{Reply, respond};
use crate::ids::OwnerEpoch;
use crate::store::ShardInfo;
use crate::volume::owned::OwnedFiles;

/// Takes over the shard, fencing owners older than `owner_epoch`, recovers it and sends the result
/// to `reply`. Then runs the writer, and the rewriter that reclaims disk space, until it is closed.
pub(super) async fn run_shard(
    mut deps: WriterDeps,
    owned_files: OwnedFiles,
    shard: Arc<Shard>,
    owner_epoch: OwnerEpoch,
    reply: Reply<ShardInfo>,
) {
    // On a small disk, use smaller journal files, so that a rewrite fits in the reserved space.
    deps.fit_files_to_volume().await;
    // After a failed write, a file's committed length may be known only to this process.
    let committed_lens = deps.committed_lens.lock().clone();
    let (runtime, shard_id) = (Arc::clone(&deps.env.runtime), shard.id);
    let request = OpenRequest {
        files: &deps.files,
        owned_files: &owned_files,
        broker: deps.config.broker,
        shard: shard.id,
        owner: owner_epoch,
        committed_lens: &committed_lens,
        flush: deps.config.flush,
    };
    match open_shard::open(&request).await {
        Ok(mut state) => {
            let unused_files = std::mem::take(&mut state.unused_files);
            let info = state.info.clone();
            // Drop the recorded lengths of files that no longer exist.
            let exists = |id: &FileId| id.shard != shard.id || deps.files.has(*id);
            deps.committed_lens.lock().retain(|id, _| exists(id));
            let writer = Writer::new(deps, shard, state);
            respond(reply, Ok(info));
            let reclaim = Arc::clone(&writer.reclaim);
            let rewriter = Box::pin(writer.rewriter().run());
            let name = format!("journal-rewrite-{}", shard_id.0);
            let rewriter_task = runtime.spawn_io(&name, rewriter);
            writer.run(unused_files).await;
            // Wait for the rewriter, so that no rewrite is in flight when the shard is reopened.
            reclaim.stopped.cancel();
            rewriter_task.await;
        }
        Err(error) => {
            shard.queue.close(&error);
            respond(reply, Err(error));
        }
    }
}
