//! A mirror's progress, in messages and metrics.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use gateway_commands::monitor::{Monitor, Status};
use gateway_commands::output::print_diagnostic;
use store_adapter::runtime::{Clock, Env};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Progress {
    pub(super) bytes: Cell<u64>,
    /// Number of offsets still to copy, up to the high watermarks that were last read.
    pub(super) remaining: Cell<i64>,
    /// When the last complete pass began, or else the command.
    pub(super) caught_up_at: Cell<Duration>,
    pub(super) problems: RefCell<Vec<String>>,
    pub(super) monitor: Monitor,
    pub(super) clock: Arc<dyn Clock>,
    printed_warnings: RefCell<BTreeSet<String>>,
}

impl Progress {
    pub(super) fn new() -> Self {
        let clock = Env::real().clock;
        Self {
            bytes: Cell::new(0),
            remaining: Cell::new(0),
            caught_up_at: Cell::new(clock.monotonic()),
            problems: RefCell::default(),
            monitor: Monitor::new("mirror"),
            clock,
            printed_warnings: RefCell::default(),
        }
    }

    /// Prints a warning, unless it has been printed before.
    pub(super) fn warn(&self, text: &str) {
        if self.printed_warnings.borrow_mut().insert(text.to_owned()) {
            print_diagnostic(&format!("warning: {text}"));
        }
    }

    pub(super) async fn show(&self) -> std::convert::Infallible {
        let (clock, mut reported_bytes) = (&self.clock, 0);
        loop {
            let age = clock.monotonic().saturating_sub(self.caught_up_at.get());
            self.monitor.set_statuses(Some(vec![Status {
                command: "mirror",
                lag: self.remaining.get().max(0),
                oldest_pending_seconds: age.as_secs().cast_signed(),
                problems: self.problems.borrow().clone(),
                ..Status::default()
            }]));
            clock.sleep(PROGRESS_INTERVAL).await;
            let bytes = self.bytes.get();
            if bytes > reported_bytes {
                let rate = (bytes - reported_bytes) / PROGRESS_INTERVAL.as_secs() / 1_000;
                let (copied, left) = (bytes / 1_000, self.remaining.get().max(0));
                print_diagnostic(&format!(
                    "copied {copied} kB at {rate} kB/s; {left} offsets to go"
                ));
                reported_bytes = bytes;
            }
        }
    }
}
