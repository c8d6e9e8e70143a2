//! One thread, virtual time, seeded order: the executor of the simulation and of the
//! coordinator's tests.
//!
//! Tasks belong to *nodes*: a node is one process (a broker instance, or the clients). Killing a
//! node drops its tasks wherever they wait; pausing one leaves them unscheduled while time goes
//! on. Nothing here reads a real clock, and nothing depends on hash order or addresses, so the
//! same seed gives the same run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::node::NodeHandle;
use crate::runtime::{BoxFuture, Env};

/// A process of the simulated world. One that [`World::node`] did not create has an exact clock,
/// cannot be paused, and can start new tasks after it was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u32);

type TaskId = u64;

/// The order in which tasks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The seed chooses among the ready tasks. Timers that are due together fire together.
    Seeded,
    /// Tasks run as they were woken, whatever the seed. When none is ready, one timer fires.
    Fifo,
}

/// Why a run ended without a result.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("the task was dropped")]
    Dropped,
    #[error("no end within the limit: {0}")]
    Limit(String),
    #[error("nothing can run: {0}")]
    Deadlock(String),
}

struct Task {
    node: NodeId,
    name: String,
    /// `None` while the task is being polled.
    future: Option<BoxFuture<'static, ()>>,
}

pub(super) struct Node {
    name: String,
    alive: bool,
    paused: bool,
    /// Added to the world's wall clock: brokers disagree about the time.
    pub(super) skew_ms: i64,
}

pub(super) struct State {
    pub(super) now: Duration,
    pub(super) random: fastrand::Rng,
    next_task: TaskId,
    pub(super) next_timer: u64,
    tasks: BTreeMap<TaskId, Task>,
    /// The timers that have not fired, by deadline and number.
    pub(super) timers: BTreeMap<(Duration, u64), Waker>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    steps: u64,
    log: Vec<String>,
    pub(super) on_workers: BTreeSet<String>,
}

/// Runnable tasks. Separate from `State`, because wakers fire while that is locked.
#[derive(Default)]
struct Ready(Mutex<Vec<TaskId>>);

struct TaskWaker {
    id: TaskId,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.0.lock().push(self.id);
    }
}

/// The simulated world. A clone is the same world.
#[derive(Clone)]
pub struct World {
    pub(super) order: Order,
    pub(super) state: Arc<Mutex<State>>,
    ready: Arc<Ready>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(
            f,
            "World {{ now: {:?}, steps: {} }}",
            state.now, state.steps
        )
    }
}

impl World {
    /// An empty world whose every choice follows from `seed`.
    pub fn new(seed: u64) -> Self {
        Self::with_order(seed, Order::Seeded)
    }

    pub fn with_order(seed: u64, order: Order) -> Self {
        let state = State {
            now: Duration::ZERO,
            random: fastrand::Rng::with_seed(seed),
            next_task: 0,
            next_timer: 0,
            tasks: BTreeMap::new(),
            timers: BTreeMap::new(),
            nodes: BTreeMap::new(),
            steps: 0,
            log: Vec::new(),
            on_workers: BTreeSet::new(),
        };
        Self {
            order,
            state: Arc::new(Mutex::new(state)),
            ready: Arc::default(),
        }
    }

    /// A new process.
    pub fn node(&self, name: &str) -> NodeId {
        let mut state = self.state.lock();
        let id = NodeId(u32::try_from(state.nodes.len()).unwrap_or(u32::MAX));
        let skew_ms = state.random.i64(-2_000..=2_000);
        let node = Node {
            name: name.to_owned(),
            alive: true,
            paused: false,
            skew_ms,
        };
        state.nodes.insert(id, node);
        id
    }

    /// The environment of a process: its clock, tasks and randomness.
    pub fn env(&self, node: NodeId) -> Env {
        let handle = Arc::new(NodeHandle {
            world: self.clone(),
            node,
        });
        Env {
            clock: handle.clone(),
            runtime: handle.clone(),
            random: handle,
        }
    }

    /// Drops every task of a process, as kill -9 does.
    pub fn kill(&self, node: NodeId) {
        let dropped: Vec<Task> = {
            let mut state = self.state.lock();
            if let Some(node) = state.nodes.get_mut(&node) {
                node.alive = false;
            }
            let ids: Vec<TaskId> = state
                .tasks
                .iter()
                .filter(|(_, task)| task.node == node)
                .map(|(id, _)| *id)
                .collect();
            ids.iter().filter_map(|id| state.tasks.remove(id)).collect()
        };
        self.note(&format!("kill {}", self.name(node)));
        // Outside the lock: dropping a task may wake others.
        drop(dropped);
    }

    /// Stops scheduling a process, while time keeps advancing.
    pub fn pause(&self, node: NodeId) {
        self.set_paused(node, true);
    }

    /// Schedules a paused process again.
    pub fn resume(&self, node: NodeId) {
        self.set_paused(node, false);
    }

    fn set_paused(&self, node: NodeId, paused: bool) {
        if let Some(node) = self.state.lock().nodes.get_mut(&node) {
            node.paused = paused;
        }
        self.note(&format!(
            "{} {}",
            if paused { "pause" } else { "resume" },
            self.name(node)
        ));
    }

    /// Whether a process was not killed.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.state
            .lock()
            .nodes
            .get(&node)
            .is_none_or(|node| node.alive)
    }

    fn name(&self, node: NodeId) -> String {
        self.state
            .lock()
            .nodes
            .get(&node)
            .map(|node| node.name.clone())
            .unwrap_or_default()
    }

    /// Adds a line to the event log.
    pub fn note(&self, line: &str) {
        let mut state = self.state.lock();
        let line = format!("{:>12?} {line}", state.now);
        state.log.push(line);
    }

    /// The event log so far.
    pub fn log(&self) -> Vec<String> {
        self.state.lock().log.clone()
    }

    /// Virtual time since the start.
    pub fn now(&self) -> Duration {
        self.state.lock().now
    }

    /// The names of the tasks that were spawned for worker threads, which must not be kept busy.
    pub fn on_workers(&self) -> BTreeSet<String> {
        self.state.lock().on_workers.clone()
    }

    /// Scheduling steps taken.
    pub fn steps(&self) -> u64 {
        self.state.lock().steps
    }

    /// A random number below `bound`; 0 for a bound of 0.
    pub fn below(&self, bound: u64) -> u64 {
        if bound == 0 {
            0
        } else {
            self.state.lock().random.u64(0..bound)
        }
    }

    /// A random index below `len`; 0 if `len` is 0.
    pub fn index(&self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or(0)
    }

    /// A random number below `bound`, which must be positive.
    pub fn small(&self, bound: i32) -> i32 {
        i32::try_from(self.below(u64::from(bound.unsigned_abs()))).unwrap_or(0)
    }

    /// True with a probability of `percent`.
    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Runs `future` as a task of `node` and returns what it yields, running everything else too.
    ///
    /// # Errors
    /// When nothing can run any more, or `step_limit` scheduling steps were taken.
    pub fn run<T: Send + 'static>(
        &self,
        node: NodeId,
        step_limit: u64,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RunError> {
        let limit = self.steps() + step_limit;
        self.run_while(node, || self.steps() < limit, future)
    }

    /// Like [`World::run`], with any limit.
    pub fn run_while<T: Send + 'static>(
        &self,
        node: NodeId,
        is_within_limit: impl Fn() -> bool,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RunError> {
        let (send, mut receive) = oneshot::channel();
        self.spawn(
            node,
            "main",
            Box::pin(async move {
                let outcome = future.await;
                // The receiver is held below until the end of the run.
                drop(send.send(outcome));
            }),
        );
        loop {
            match receive.try_recv() {
                Ok(outcome) => return Ok(outcome),
                Err(oneshot::error::TryRecvError::Closed) => return Err(RunError::Dropped),
                Err(oneshot::error::TryRecvError::Empty) => {}
            }
            if !is_within_limit() {
                return Err(RunError::Limit(self.describe_tasks()));
            }
            if !self.step() {
                return Err(RunError::Deadlock(self.describe_tasks()));
            }
        }
    }

    fn describe_tasks(&self) -> String {
        let state = self.state.lock();
        let names: Vec<String> = state
            .tasks
            .values()
            .map(|task| format!("{}/{}", task.node.0, task.name))
            .take(40)
            .collect();
        format!("at {:?}, tasks: {}", state.now, names.join(" "))
    }

    /// Drops all remaining tasks to release their resources.
    pub fn shut_down(&self) {
        let tasks = std::mem::take(&mut self.state.lock().tasks);
        drop(tasks);
    }

    pub(super) fn spawn(&self, node: NodeId, name: &str, future: BoxFuture<'static, ()>) {
        let id = {
            let mut state = self.state.lock();
            if state.nodes.get(&node).is_some_and(|node| !node.alive) {
                return;
            }
            let id = state.next_task;
            state.next_task += 1;
            let task = Task {
                node,
                name: name.to_owned(),
                future: Some(future),
            };
            state.tasks.insert(id, task);
            id
        };
        self.ready.0.lock().push(id);
    }

    /// Polls one ready task, or moves time to the next timer.
    /// `false` when there is neither.
    fn step(&self) -> bool {
        let Some((id, mut future)) = self.choose() else {
            return self.advance();
        };
        let waker = Waker::from(Arc::new(TaskWaker {
            id,
            ready: self.ready.clone(),
        }));
        let done = future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_ready();
        let mut state = self.state.lock();
        state.steps += 1;
        let finished = if done {
            state.tasks.remove(&id);
            Some(future)
        } else if let Some(task) = state.tasks.get_mut(&id) {
            task.future = Some(future);
            None
        } else {
            // The task killed its own node.
            Some(future)
        };
        drop(state);
        drop(finished);
        true
    }

    fn choose(&self) -> Option<(TaskId, BoxFuture<'static, ()>)> {
        let mut state = self.state.lock();
        let mut ready = self.ready.0.lock();
        ready.retain(|id| state.tasks.contains_key(id));
        if self.order == Order::Seeded {
            ready.sort_unstable();
            ready.dedup();
        }
        let runnable: Vec<usize> = (0..ready.len())
            .filter(|index| {
                let node = state
                    .tasks
                    .get(&ready[*index])
                    .and_then(|task| state.nodes.get(&task.node));
                node.is_none_or(|node| !node.paused)
            })
            .collect();
        if runnable.is_empty() {
            return None;
        }
        let chosen = ready.remove(match self.order {
            Order::Seeded => runnable[state.random.usize(0..runnable.len())],
            Order::Fifo => runnable[0],
        });
        let future = state
            .tasks
            .get_mut(&chosen)
            .and_then(|task| task.future.take());
        future.map(|future| (chosen, future))
    }

    fn advance(&self) -> bool {
        let mut state = self.state.lock();
        let Some((&(at, _), _)) = state.timers.first_key_value() else {
            return false;
        };
        state.now = state.now.max(at);
        let mut due = Vec::new();
        while let Some(entry) = state.timers.first_entry() {
            if entry.key().0 > at || (self.order == Order::Fifo && !due.is_empty()) {
                break;
            }
            due.push(entry.remove());
        }
        drop(state);
        for waker in due {
            waker.wake();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn race(seed: u64) -> Vec<String> {
        let world = World::new(seed);
        let node = world.node("a");
        let env = world.env(node);
        for task in 0..4_u64 {
            let (env, world) = (env.clone(), world.clone());
            let inner = env.clone();
            drop(env.runtime.spawn(
                "racer",
                Box::pin(async move {
                    for round in 0..3 {
                        let ms = inner.random.next_u64() % 3;
                        inner.clock.sleep(Duration::from_millis(ms)).await;
                        world.note(&format!("task {task} round {round}"));
                    }
                }),
            ));
        }
        let env = world.env(node);
        world
            .run(node, 10_000, async move {
                env.clock.sleep(Duration::from_secs(1)).await;
            })
            .unwrap();
        world.log()
    }

    #[test]
    fn the_same_seed_gives_the_same_log() {
        assert_eq!(race(7), race(7));
        assert_ne!(race(7), race(8));
    }

    #[test]
    fn killed_node_stops_and_paused_node_resumes() {
        let world = World::new(1);
        let (brokers, clients) = (world.node("broker"), world.node("client"));
        let env = world.env(brokers);
        let (ticker, noter) = (env.clone(), world.clone());
        drop(env.runtime.spawn(
            "ticker",
            Box::pin(async move {
                loop {
                    ticker.clock.sleep(Duration::from_millis(10)).await;
                    noter.note("tick");
                }
            }),
        ));
        let (env, driver) = (world.env(clients), world.clone());
        let ticks = |world: &World| {
            world
                .log()
                .iter()
                .filter(|line| line.contains("tick"))
                .count()
        };
        let counts = world
            .run(clients, 10_000, async move {
                let after = |ms| env.clock.sleep(Duration::from_millis(ms));
                after(35).await;
                let running = ticks(&driver);
                driver.pause(brokers);
                after(100).await;
                let paused = ticks(&driver);
                driver.resume(brokers);
                after(25).await;
                let resumed = ticks(&driver);
                driver.kill(brokers);
                after(100).await;
                (running, paused, resumed, ticks(&driver))
            })
            .unwrap();
        assert_eq!(counts.0, 3);
        assert_eq!(counts.1, counts.0);
        assert!(counts.2 > counts.1);
        assert_eq!(counts.3, counts.2);
        assert!(!world.is_alive(brokers));
    }
}
