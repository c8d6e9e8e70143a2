//! The commands of the I/O task that can run concurrently, because each uses its own files. In a
//! database, their reads and writes then share statements.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use store_adapter::ids::LogId;

use super::command::{Command, PendingResponse, Reply, respond};
use super::controller::Controller;
use super::error::{NodeError, TopicError};
use super::files::partitions::{PartitionContent, PartitionFile, PartitionStore};
use super::topic_limits::NewTopic;
use super::watcher::Shared;
use crate::service::metadata::view::Topic;

#[derive(Debug)]
enum Access {
    Read(Reply<Result<PartitionContent, NodeError>>),
    Write(Box<PartitionFile>, Reply<Result<(), NodeError>>),
}

#[derive(Debug, Default)]
pub(super) struct Concurrent {
    partitions: BTreeMap<LogId, Access>,
    topics: Vec<NewTopic>,
    topic_replies: Vec<Reply<Result<Arc<Topic>, TopicError>>>,
}

impl Concurrent {
    pub(super) fn len(&self) -> usize {
        self.partitions.len() + self.topics.len()
    }

    /// Returns the command if it cannot run with the others.
    pub(super) fn add(&mut self, command: Command) -> Option<Command> {
        match command {
            Command::ReadPartition(log, reply) if !self.partitions.contains_key(&log) => {
                self.partitions.insert(log, Access::Read(reply));
            }
            Command::WritePartition(log, file, reply) if !self.partitions.contains_key(&log) => {
                self.partitions.insert(log, Access::Write(file, reply));
            }
            Command::CreateTopic(new, reply)
                if self.topics.iter().all(|it| it.name != new.name) =>
            {
                self.topics.push(new);
                self.topic_replies.push(reply);
            }
            command => return Some(command),
        }
        None
    }

    pub(super) async fn run(
        self,
        shared: &Shared,
        partitions: &mut PartitionStore,
        controller: Option<&mut Controller>,
    ) -> Vec<PendingResponse> {
        let (view, mut accesses) = (shared.view.borrow().clone(), Vec::new());
        let mut failed_claims = BTreeMap::new();
        for (log, access) in self.partitions {
            let shard = view
                .topics
                .by_id(log.topic)
                .and_then(|it| it.shard(log.partition));
            let files = match failed_claims.get(&shard).cloned() {
                Some(error) => Err(error),
                None => partitions.open(&shared.files, &view, log).await,
            };
            if let Err(error) = &files {
                failed_claims.insert(shard, error.clone());
            }
            accesses.push(async move {
                match access {
                    Access::Read(reply) => respond(reply, async { files?.read().await }.await),
                    Access::Write(file, reply) => {
                        respond(reply, async { files?.write(*file).await }.await);
                    }
                }
            });
        }
        join_all(accesses).await;
        let outcomes = match controller {
            Some(controller) => controller.create_all(self.topics).await,
            None => vec![Err(TopicError::NotController); self.topics.len()],
        };
        outcomes
            .into_iter()
            .zip(self.topic_replies)
            .map(|(outcome, reply)| PendingResponse::TopicChanged(outcome, reply))
            .collect()
    }
}
