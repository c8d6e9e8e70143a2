//! Groups a process's calls into statements: one task sends the changes, and one the reads. The
//! queues are bounded by the I/O tasks that wait for them.
//!
//! Commits are numbered, and the server rejects one that arrives after a later one. After a
//! failure, the next read waits for another commit, so that the failed one can no longer take
//! effect (`INV-V3`).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{SetOnce, mpsc, oneshot};

use super::io_error;
use super::lifecycle::Server;
use super::statements::{self, Change, FileRead, Found, Kind, Read};
use crate::backends::postgres::PostgresConfig;
use crate::backends::postgres::connection::{Session, store_error};
use crate::backends::postgres::pool::{Pool, Purpose};
use crate::runtime::Env;
use crate::store::StoreError;
use crate::volume::{VolumeError, VolumePath};

/// The timeout of a statement. A commit gets one more second per MiB.
const TIMEOUT: Duration = Duration::from_secs(10);
const CALLS_MAX: usize = 256;
/// A commit takes no more changes once it has this size. The write buffer has the same limit.
const BYTES_MAX: usize = 4 << 20;
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

type Call<T, R> = (T, oneshot::Sender<Result<R, VolumeError>>);

#[derive(Debug, Default)]
struct State {
    /// The number of the last commit that succeeded.
    acknowledged: i64,
    /// Whether a commit has failed since.
    is_uncertain: bool,
    /// Writes that have not been sent, in order.
    buffered: Vec<Change>,
    /// The files of the buffered writes, including those in flight.
    unsynced: BTreeSet<VolumePath>,
}

impl State {
    /// Merges a write into the file's previous one if it continues or overwrites that one's end.
    fn buffer(&mut self, write: Change) {
        self.unsynced.insert(write.path.clone());
        if let Some(last) = self.buffered.iter_mut().rfind(|it| it.id == write.id)
            && let Some(Ok(kept)) = write.offset.checked_sub(last.offset).map(usize::try_from)
            && (kept..=kept + write.bytes().len()).contains(&last.bytes().len())
        {
            last.content = Some([&last.bytes()[..kept], write.bytes()].concat().into());
        } else {
            self.buffered.push(write);
        }
    }
}

fn size(changes: &[Change]) -> usize {
    changes.iter().map(|it| it.bytes().len()).sum()
}

/// A handle to the two tasks, which end when the last one is dropped.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) server: Arc<Server>,
    state: Arc<Mutex<State>>,
    changes: mpsc::UnboundedSender<Call<Change, bool>>,
    reads: mpsc::UnboundedSender<Call<Read, Found>>,
}

async fn call<T, R>(
    queue: &mpsc::UnboundedSender<Call<T, R>>,
    request: T,
) -> Result<R, VolumeError> {
    let (reply, outcome) = oneshot::channel();
    drop(queue.send((request, reply)));
    let stopped = |_| io_error(&VolumePath::root(), "use", "the process is shutting down");
    outcome.await.map_err(stopped)?
}

impl Queue {
    pub(super) async fn connect(
        env: Env,
        config: PostgresConfig,
        will_write: bool,
    ) -> Result<Self, StoreError> {
        let server = Arc::new(Server {
            env,
            pool: Arc::new(Pool::new(config)),
            session: OnceLock::new(),
            rollback: SetOnce::new(),
        });
        (server.pool.connector.is_broker).store(will_write, Ordering::SeqCst);
        server
            .spawn(|it| async move { it.pool.start().await })
            .await?;
        let (changes, queued_changes) = mpsc::unbounded_channel();
        let (reads, queued_reads) = mpsc::unbounded_channel();
        let (runtime, state) = (&server.env.runtime, Arc::default());
        let worker = || Worker {
            server: Arc::clone(&server),
            state: Arc::clone(&state),
        };
        drop(runtime.spawn("state-writer", Box::pin(worker().write(queued_changes))));
        drop(runtime.spawn("state-reader", Box::pin(worker().read(queued_reads))));
        Ok(Self {
            server,
            state,
            changes,
            reads,
        })
    }

    pub(super) fn new_file_id(&self) -> i64 {
        self.server.env.random.next_u64().cast_signed()
    }

    async fn flush(&self, path: &VolumePath) -> Result<(), VolumeError> {
        (call(&self.changes, Change::new(Kind::Sync, path)).await).map(drop)
    }

    /// Makes the buffered writes to a file durable, and the outcome of every failed change final.
    pub(super) async fn sync(&self, path: &VolumePath) -> Result<(), VolumeError> {
        let is_needed = |state: &State| state.is_uncertain || state.unsynced.contains(path);
        if is_needed(&self.state.lock()) {
            self.flush(path).await?;
        }
        Ok(())
    }

    /// Returns `false` if the change has a guard that does not match.
    pub(super) async fn change(&self, change: Change) -> Result<bool, VolumeError> {
        if self.state.lock().unsynced.contains(&change.path) {
            self.flush(&change.path).await?;
        }
        call(&self.changes, change).await
    }

    /// Accepts a write, which is sent within [`FLUSH_INTERVAL`] and retried until it succeeds.
    pub(super) async fn buffer(&self, write: Change) -> Result<(), VolumeError> {
        if self.server.rollback.initialized() || size(&self.state.lock().buffered) >= BYTES_MAX {
            self.flush(&write.path).await?;
        }
        self.state.lock().buffer(write);
        Ok(())
    }

    pub(super) async fn read(
        &self,
        path: &VolumePath,
        offset: u64,
        len: u64,
    ) -> Result<Found, VolumeError> {
        self.sync(path).await?;
        let path = path.clone();
        call(&self.reads, Read { path, offset, len }).await
    }

    pub(super) async fn read_file(
        &self,
        path: &VolumePath,
        offset: u64,
        len: u64,
    ) -> Result<FileRead, VolumeError> {
        match self.read(path, offset, len).await? {
            Found::File(file) => Ok(file),
            Found::Dir(_) => Err(io_error(path, "read", "is a directory")),
        }
    }
}

struct Worker {
    server: Arc<Server>,
    state: Arc<Mutex<State>>,
}

impl Worker {
    /// Records a failed statement, and returns its cause.
    fn fail(&self, error: StoreError) -> String {
        // After a failed read, a commit finds out whether the server has lost writes.
        self.state.lock().is_uncertain = self.server.session.get().is_some();
        self.server.pool.close_all();
        error.into_reason()
    }

    async fn read(self, mut queue: mpsc::UnboundedReceiver<Call<Read, Found>>) {
        let mut calls = Vec::new();
        while queue.recv_many(&mut calls, CALLS_MAX).await > 0 {
            let (reads, replies): (Vec<_>, Vec<_>) = calls.drain(..).unzip();
            let token = self.server.session.get().map(|it| it.0);
            let (session, reads) = ((token, self.state.lock().acknowledged), &reads);
            let work = async move |client: &mut Session| {
                (statements::read(client, session, reads).await).map_err(store_error)
            };
            let work = self.server.pool.with_session(Purpose::Read, work);
            let rows = self.server.with_timeout(TIMEOUT, work).await;
            let mut rows = rows.map(Vec::into_iter).map_err(|it| self.fail(it));
            for (Read { path, .. }, reply) in reads.iter().zip(replies) {
                let not_found = || VolumeError::NotFound {
                    path: path.to_string(),
                };
                drop(reply.send(match &mut rows {
                    Ok(rows) => rows.next().flatten().ok_or_else(not_found),
                    Err(cause) => Err(io_error(path, "read", &*cause)),
                }));
            }
        }
    }

    async fn write(self, mut queue: mpsc::UnboundedReceiver<Call<Change, bool>>) {
        let (clock, interval) = (
            &self.server.env.clock,
            self.server.pool.connector.config.interval,
        );
        let mut flush_timer = clock.sleep(FLUSH_INTERVAL);
        for number in 1.. {
            let (mut next, mut flushes) = tokio::select! {
                biased;
                () = &mut flush_timer => {
                    flush_timer = clock.sleep(FLUSH_INTERVAL);
                    (queue.try_recv().ok(), true)
                }
                first = queue.recv() => match first {
                    None => return,
                    first => (first, false),
                }
            };
            let (mut calls, mut bytes) = (Vec::new(), 0);
            while let Some(call) = next.take() {
                flushes |= call.0.kind == Kind::Sync;
                bytes += call.0.bytes().len();
                calls.push(call);
                if bytes < BYTES_MAX && calls.len() < CALLS_MAX {
                    next = queue.try_recv().ok();
                }
            }
            let pause = (!interval.is_zero()).then(|| clock.sleep(interval));
            self.commit(number, calls, flushes).await;
            if let Some(pause) = pause {
                pause.await;
            }
        }
    }

    async fn commit(&self, number: i64, mut calls: Vec<Call<Change, bool>>, flushes: bool) {
        // Processes that lock rows in the same order do not deadlock.
        calls.sort_by(|a, b| a.0.contended_path().cmp(b.0.contended_path()));
        let (mut changes, replies): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        if flushes {
            changes.append(&mut self.state.lock().buffered);
        }
        if changes.is_empty() {
            return;
        }
        let failures = self
            .send(number, &changes)
            .await
            .map_err(|it| self.fail(it));
        let mut state = self.state.lock();
        if failures.is_err() {
            state.buffered.splice(..0, changes.drain(replies.len()..));
        } else {
            (state.acknowledged, state.is_uncertain) = (number, false);
        }
        if flushes {
            state.unsynced = state.buffered.iter().map(|it| it.path.clone()).collect();
        }
        drop(state);
        let failures = failures.unwrap_or_else(|cause| vec![Some(cause); replies.len()]);
        for ((change, reply), failure) in changes.iter().zip(replies).zip(failures) {
            drop(reply.send(change.outcome(failure.as_deref())));
        }
    }

    async fn send(
        &self,
        number: i64,
        changes: &[Change],
    ) -> Result<Vec<Option<String>>, StoreError> {
        let server = &self.server;
        if let Some(message) = server.rollback.get() {
            return Err(StoreError::Offline(message.clone()));
        }
        let read_only = || StoreError::Offline("the state is open for reading".to_owned());
        let &(token, since) = server.session.get().ok_or_else(read_only)?;
        let session = (token, self.state.lock().acknowledged, number);
        let work = async move |client: &mut Session| {
            let failures = statements::write(client, session, changes).await;
            if client.take_unreplicated() {
                return Err(StoreError::Uncertain { fenced: false });
            }
            failures.map_err(store_error)
        };
        let commit = async {
            match server.pool.with_session(Purpose::Write, work).await? {
                Some(failures) => Ok(failures),
                None => Err(StoreError::Offline(server.record_rollback(since).await?)),
            }
        };
        let limit = TIMEOUT + Duration::from_secs(size(changes) as u64 >> 20);
        server.with_timeout(limit, commit).await
    }
}
