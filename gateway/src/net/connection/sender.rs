//! Threads that send the file-backed *segments* (byte ranges) of responses straight from the page
//! cache.
//!
//! On a cache miss the system call blocks on the disk, so it must not run on an async worker. A
//! thread waits for a full socket only briefly, and only if it has no other job. After that, the
//! connection's writer task does the waiting.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::event::{PollFd, PollFlags, Timespec};
use store_adapter::runtime::Runtime;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot};

use super::outgoing::WriteBuffer;

const THREADS: usize = 2;
/// Queue capacity of each thread. When the queue is full, writers wait.
const JOBS_MAX: usize = 256;
/// How long an otherwise idle thread waits for a full socket to become writable. Returning the job
/// to the writer task costs about 0.1 ms each time the socket buffer fills.
const WRITABLE_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 1_000_000,
};
/// A job returns after this many bytes, so that other connections are not starved.
const JOB_BYTES_MAX: usize = 4 << 20;

/// A handle to the sender threads, which exit when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Senders(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    threads: Vec<mpsc::Sender<Job>>,
    next_thread: AtomicUsize,
}

/// Segments to send, and the channel that returns them with the number of bytes sent.
#[derive(Debug)]
struct Job {
    half: Option<Arc<OwnedWriteHalf>>,
    out: WriteBuffer,
    done: oneshot::Sender<(WriteBuffer, io::Result<usize>)>,
}

impl Senders {
    /// Starts the threads.
    pub fn new(runtime: &dyn Runtime) -> Self {
        let threads = (0..THREADS).map(|n| {
            let (jobs, queue) = mpsc::channel(JOBS_MAX);
            // The thread exits when its queue is closed.
            drop(runtime.spawn_io(&format!("send-{n}"), Box::pin(run(queue))));
            jobs
        });
        Self(Arc::new(Inner {
            threads: threads.collect(),
            next_thread: AtomicUsize::new(0),
        }))
    }

    /// Sends as much as the socket accepts and returns the byte count. Without a socket, loads the
    /// next file segments into memory for TLS. If the future is dropped, a job that has started
    /// still runs to its end.
    pub(super) async fn send(
        &self,
        half: Option<Arc<OwnedWriteHalf>>,
        outgoing: &mut WriteBuffer,
    ) -> io::Result<usize> {
        let ended = || io::Error::other("the thread that sends file data has stopped");
        let index = self.0.next_thread.fetch_add(1, Ordering::Relaxed);
        let thread = self.0.threads.get(index % THREADS).ok_or_else(ended)?;
        let out = std::mem::take(outgoing);
        let (done, sent) = oneshot::channel();
        let job = Job { half, out, done };
        thread.send(job).await.map_err(|_| ended())?;
        let (out, sent) = sent.await.map_err(|_| ended())?;
        *outgoing = out;
        sent
    }
}

async fn run(mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        let Job {
            half,
            mut out,
            done,
        } = job;
        if done.is_closed() {
            continue;
        }
        // Prefetch all uncached file ranges. Sending would wait for each in turn.
        out.read_ahead();
        let sent = match &half {
            Some(half) => send((**half).as_ref(), &mut out, || jobs.is_empty()),
            None => out.load(JOB_BYTES_MAX).map(|()| 0),
        };
        // Drop this before replying, so that the writer is the socket's only owner again.
        drop(half);
        // The connection may have ended.
        done.send((out, sent)).unwrap_or_default();
    }
}

fn send(
    socket: &TcpStream,
    out: &mut WriteBuffer,
    is_idle: impl Fn() -> bool,
) -> io::Result<usize> {
    let would_block = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
    let (mut sent, mut waited) = (0, false);
    while !out.is_done() && sent < JOB_BYTES_MAX {
        let mut result = out.send_now(socket.as_fd());
        if result.as_ref().is_err_and(would_block) {
            if !waited && is_idle() && becomes_writable(socket) {
                waited = true;
                continue;
            }
            // Retry through tokio, so that it clears the socket's readiness and wakes the writer
            // only when the socket is writable again.
            result = socket.try_io(Interest::WRITABLE, || out.send_now(socket.as_fd()));
        }
        match result {
            Ok(bytes) => {
                sent += bytes;
                waited = false;
            }
            Err(error) if would_block(&error) && sent > 0 => break,
            Err(error) => return Err(error),
        }
    }
    Ok(sent)
}

/// Whether the socket becomes writable within [`WRITABLE_TIMEOUT`].
fn becomes_writable(socket: &TcpStream) -> bool {
    let mut ready = [PollFd::new(socket, PollFlags::OUT)];
    rustix::event::poll(&mut ready, Some(&WRITABLE_TIMEOUT)).is_ok_and(|ready| ready > 0)
}
