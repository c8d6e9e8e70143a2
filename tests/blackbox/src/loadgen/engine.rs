//! The loop that drives all connections of a run from one thread.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::poller::Poller;
use super::report::Tally;
use super::wire::Wire;
use crate::wallclock;

/// When a run ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// No new request is scheduled after this time.
    pub(super) end: Option<Instant>,
    /// Bytes to move before the run ends.
    pub(super) bytes: Option<u64>,
    /// Longest time without any response.
    pub(super) stall: Duration,
}

impl Limits {
    /// Whether the time or byte limit is reached. `moved` is the number of bytes issued so far.
    pub(super) fn is_over(&self, now: Instant, moved: u64) -> bool {
        self.end.is_some_and(|end| now >= end) || self.bytes.is_some_and(|bytes| moved >= bytes)
    }
}

/// One connection's part in a run.
pub(super) trait Peer {
    /// The connection.
    fn wire(&mut self) -> &mut Wire;
    /// Queues every request that is due, and writes as much as the socket accepts.
    fn send(&mut self, now: Instant, limits: &Limits, tally: &mut Tally) -> Result<()>;
    /// Handles one response. `frame` is its range in the connection's inbox.
    fn on_response(
        &mut self,
        frame: std::ops::Range<usize>,
        now: Instant,
        tally: &mut Tally,
    ) -> Result<()>;
    /// When the next request is due, or `None` if the peer is only waiting for responses.
    fn due(&self) -> Option<Instant>;
    /// Whether the peer has no request in flight and will send no more.
    fn is_done(&self, now: Instant, limits: &Limits, tally: &Tally) -> bool;
}

/// Runs all peers to their end.
pub(super) fn drive<P: Peer>(peers: &mut [P], limits: &Limits, tally: &mut Tally) -> Result<()> {
    let mut poller = Poller::new()?;
    for (index, peer) in (0..).zip(&mut *peers) {
        poller.watch(peer.wire(), index, false)?;
    }
    let mut writable = vec![false; peers.len()];
    let mut last_response = wallclock::now();
    loop {
        let now = wallclock::now();
        let mut due: Option<Instant> = None;
        let mut open = false;
        for (index, peer) in peers.iter_mut().enumerate() {
            peer.send(now, limits, tally)?;
            let backlog = peer.wire().has_backlog();
            if backlog != writable[index] {
                poller.rewatch(peer.wire(), index as u64, backlog)?;
                writable[index] = backlog;
            }
            due = due.into_iter().chain(peer.due()).min();
            open |= !peer.is_done(now, limits, tally);
        }
        if !open {
            return Ok(());
        }
        if now.duration_since(last_response) > limits.stall {
            bail!("no response for {:?}", limits.stall);
        }
        for index in poller.wait(due, now)? {
            let Ok(index) = usize::try_from(index) else {
                continue;
            };
            let Some(peer) = peers.get_mut(index) else {
                continue;
            };
            if receive(peer, tally).with_context(|| format!("connection {index}"))? {
                last_response = wallclock::now();
            }
        }
    }
}

/// Reads once from a ready socket. Returns whether a complete response arrived.
fn receive<P: Peer>(peer: &mut P, tally: &mut Tally) -> Result<bool> {
    let mut has_response = false;
    if peer.wire().fill()? {
        let now = wallclock::now();
        while let Some(frame) = peer.wire().next_frame()? {
            peer.on_response(frame, now, tally)?;
            has_response = true;
        }
    }
    Ok(has_response)
}
