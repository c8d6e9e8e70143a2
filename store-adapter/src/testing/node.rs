//! The clock, tasks and random numbers of one process in a [`World`].

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::oneshot;

use super::world::{NodeId, Order, World};
use crate::runtime::{BoxFuture, Clock, Random, Runtime};

/// Wall-clock time at the start of every world, ms since the Unix epoch.
const START_WALL_MS: i64 = 1_790_000_000_000;

/// A process's view of the world.
pub(super) struct NodeHandle {
    pub(super) world: World,
    pub(super) node: NodeId,
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHandle({})", self.node.0)
    }
}

impl Clock for NodeHandle {
    fn wall_ms(&self) -> i64 {
        let state = self.world.state.lock();
        let skew = state.nodes.get(&self.node).map_or(0, |node| node.skew_ms);
        let elapsed = i64::try_from(state.now.as_millis()).unwrap_or(i64::MAX);
        START_WALL_MS + skew + elapsed
    }

    fn monotonic(&self) -> Duration {
        self.world.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let world = self.world.clone();
        let mut state = self.world.state.lock();
        let key = (state.now + duration, state.next_timer);
        state.next_timer += 1;
        // In FIFO order, even a sleep of no time lets the ready tasks run first.
        if !duration.is_zero() || world.order == Order::Fifo {
            state.timers.insert(key, Waker::noop().clone());
        }
        Box::pin(Sleep { world, key })
    }
}

impl Runtime for NodeHandle {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.world.state.lock().on_workers.insert(name.to_owned());
        self.spawn_io(name, task)
    }

    fn spawn_io(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let (ended, wait) = oneshot::channel::<()>();
        self.world.spawn(
            self.node,
            name,
            Box::pin(async move {
                let _ended = ended;
                task.await;
            }),
        );
        Box::pin(async move { wait.await.unwrap_or_default() })
    }
}

impl Random for NodeHandle {
    fn next_u64(&self) -> u64 {
        self.world.state.lock().random.u64(..)
    }
}

/// Ends when the world has removed its timer.
struct Sleep {
    world: World,
    key: (Duration, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.world.state.lock();
        let Some(waker) = state.timers.get_mut(&self.key) else {
            return Poll::Ready(());
        };
        waker.clone_from(cx.waker());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        // The world may be locked during the drop. That only leaves a harmless stale timer.
        if let Some(mut state) = self.world.state.try_lock() {
            state.timers.remove(&self.key);
        }
    }
}
