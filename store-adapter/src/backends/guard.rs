//! Catches panics during drop. A sled database panics on drop if its files cannot be written.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static DROPPING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread will be caught and logged by the caller, so that the panic hook
/// should not report it as a bug.
pub fn panics_are_told() -> bool {
    DROPPING.get()
}

/// Drops `value`. Returns `false` if that panicked.
#[cfg_attr(
    not(feature = "sled"),
    allow(dead_code, reason = "nothing else is dropped so")
)]
pub(crate) fn dropped<T>(value: T) -> bool {
    let before = DROPPING.replace(true);
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(value))).is_ok();
    DROPPING.set(before);
    dropped
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    struct Breaks(Arc<AtomicBool>);

    impl Drop for Breaks {
        fn drop(&mut self) {
            self.0.store(panics_are_told(), Ordering::Relaxed);
            panic!("as a database whose disk is gone");
        }
    }

    #[test]
    fn a_panic_while_dropping_is_caught_and_known_to_be() {
        let told = Arc::new(AtomicBool::new(false));
        assert!(!dropped(Breaks(Arc::clone(&told))));
        assert!(told.load(Ordering::Relaxed) && !panics_are_told());
        assert!(dropped(5) && !panics_are_told());
    }
}
