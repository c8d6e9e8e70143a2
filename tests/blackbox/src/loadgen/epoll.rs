//! Waits for sockets on Linux.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use super::wire::Wire;

const EVENTS_MAX: usize = 256;
/// Event data of the timer; connections have their index.
const TIMER: u64 = u64::MAX;

pub(super) struct Poller {
    epoll: OwnedFd,
    /// epoll's own time-out may be rounded to milliseconds; rates need better.
    timer: OwnedFd,
    ready: Vec<Event>,
}

impl Poller {
    pub(super) fn new() -> Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        epoll::add(&epoll, &timer, EventData::new_u64(TIMER), EventFlags::IN)?;
        Ok(Self {
            epoll,
            timer,
            ready: Vec::with_capacity(EVENTS_MAX),
        })
    }

    pub(super) fn watch(&self, wire: &Wire, index: u64, writable: bool) -> Result<()> {
        let interest = interest(writable);
        Ok(epoll::add(
            &self.epoll,
            wire.stream(),
            EventData::new_u64(index),
            interest,
        )?)
    }

    pub(super) fn rewatch(&self, wire: &Wire, index: u64, writable: bool) -> Result<()> {
        let interest = interest(writable);
        Ok(epoll::modify(
            &self.epoll,
            wire.stream(),
            EventData::new_u64(index),
            interest,
        )?)
    }

    /// Waits for a socket, for `due`, or for 100 ms. Returns the indexes that are ready.
    pub(super) fn wait(
        &mut self,
        due: Option<Instant>,
        now: Instant,
    ) -> Result<impl Iterator<Item = u64>> {
        // Set the timer even if nothing is due, because that clears an unread expiration.
        let wait = due.map_or(Duration::ZERO, |due| due.saturating_duration_since(now));
        let mut timeout = Timespec {
            tv_sec: 0,
            tv_nsec: 100_000_000,
        };
        if due.is_some() && wait.is_zero() {
            timeout.tv_nsec = 0;
        }
        let value = Timespec {
            tv_sec: i64::try_from(wait.as_secs())?,
            tv_nsec: wait.subsec_nanos().into(),
        };
        let timer = Itimerspec {
            it_interval: Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            },
            it_value: value,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &timer)?;
        match epoll::wait(&self.epoll, spare_capacity(&mut self.ready), Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {
                Ok(self.ready.drain(..).map(|it| it.data.u64()))
            }
            Err(e) => Err(e).context("epoll"),
        }
    }
}

fn interest(writable: bool) -> EventFlags {
    if writable {
        EventFlags::IN | EventFlags::OUT
    } else {
        EventFlags::IN
    }
}
