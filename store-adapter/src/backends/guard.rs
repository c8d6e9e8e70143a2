//! Catches panics during drop. A sled database panics on drop if its files cannot be written.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::is_catching_panics as panics_are_told;

thread_local! {
    static DROPPING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread will be caught and logged by the caller, so that the panic hook
/// should not report it as a bug.
pub fn is_catching_panics() -> bool {
    DROPPING.get()
}

/// Drops `value`. Returns `false` if that panicked.
#[cfg_attr(
    not(feature = "sled"),
    allow(dead_code, reason = "only the sled store uses it")
)]
pub(crate) fn try_drop<T>(value: T) -> bool {
    let was_dropping = DROPPING.replace(true);
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(value))).is_ok();
    DROPPING.set(was_dropping);
    dropped
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    struct PanicsOnDrop(Arc<AtomicBool>);

    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            self.0.store(is_catching_panics(), Ordering::Relaxed);
            panic!("as a database whose disk is gone");
        }
    }

    #[test]
    fn panic_during_drop_is_caught_and_flagged() {
        let was_catching = Arc::new(AtomicBool::new(false));
        assert!(!try_drop(PanicsOnDrop(Arc::clone(&was_catching))));
        assert!(was_catching.load(Ordering::Relaxed) && !is_catching_panics());
        assert!(try_drop(5) && !is_catching_panics());
    }
}
