//! Simulated connections that carry decoded requests. As in the gateway, each has a reader that
//! starts requests in order and a writer that responds in that order. Requests and responses are
//! delayed, and may be lost with their connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use gateway::api::{
    AnyRequest, AnyResponse, ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged,
};
use gateway::broker::Broker;
use gateway::order::{self, Pipeline, ReadyCounter};
use gateway::turns::Turns;
use parking_lot::Mutex;
use serde_json::Value;
use store_adapter::ids::BrokerId;
use store_adapter::runtime::Env;
use store_adapter::testing::World;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::clients::REQUEST_TIMEOUT;
use super::history::{BatchId, History, TopicPartition};
use super::http;

/// Requests that a connection holds before its client waits.
const REQUESTS_MAX: usize = 64;
/// Maximum pending responses per connection.
const RESPONSES_MAX: usize = 16;

/// Fault rates of the network.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NetRates {
    /// Requests lost with their connection, per thousand.
    pub(crate) lose_request: u64,
    /// Responses lost with their connection, per thousand.
    pub(crate) lose_response: u64,
    /// Maximum delay of a request or response, in microseconds.
    pub(crate) delay_us: u64,
}

/// An instance that can be reached.
#[derive(Clone)]
pub(crate) struct Server {
    /// Its number in the run.
    pub(crate) number: u64,
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) admin: Router,
    /// Cancelled when it reads no further requests.
    pub(crate) stop: CancellationToken,
}

/// A partition, group or transactional ID, which one instance owns at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Partition(TopicPartition),
    Group(String),
    Txn(String),
}

/// The reachable instances, and what each one owns.
#[derive(Default)]
struct Servers {
    /// The running instances, when there are several brokers.
    members: Vec<Server>,
    /// The latest owner of each resource; `None` while it is being moved.
    owners: BTreeMap<Resource, Option<u64>>,
    /// With three brokers, a resource belongs to the instance that has claimed its area.
    areas: BTreeMap<Resource, String>,
    /// The latest generation of each partition that has moved.
    generations: BTreeMap<Resource, u16>,
    /// The newest instance.
    current: Option<Server>,
    /// An older instance that is still alive.
    older: Option<Server>,
    faults_stopped: bool,
}

/// The network.
pub(crate) struct Network {
    pub(super) world: World,
    history: Arc<History>,
    pub(super) rates: NetRates,
    servers: Mutex<Servers>,
    connections: AtomicU64,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

/// A request in flight.
struct Sent {
    call: Call,
    version: i16,
    batches: Vec<BatchId>,
}

/// A request, and the channel to its client.
enum Call {
    Released(ApiRequest, oneshot::Sender<ApiResponse>),
    Any(AnyRequest, oneshot::Sender<AnyResponse>),
}

/// Hands a response to its client, which may have stopped waiting.
type Delivery = Box<dyn FnOnce() + Send>;

fn deliver<R: Send + 'static>(staged: Staged<R>, to: oneshot::Sender<R>) -> Staged<Delivery> {
    staged.map(|response| -> Delivery { Box::new(|| drop(to.send(response))) })
}

/// A client's end of a connection.
pub(crate) struct Connection {
    /// The instance at the other end.
    pub(crate) server: u64,
    requests: mpsc::Sender<Sent>,
}

/// The other end is gone.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Broken;

impl Connection {
    /// Like `send`, for an API that the released enums lack.
    pub(crate) async fn send_any(
        &self,
        request: AnyRequest,
        version: i16,
    ) -> Result<oneshot::Receiver<AnyResponse>, Broken> {
        let (reply, wait) = oneshot::channel();
        let sent = Sent {
            call: Call::Any(request, reply),
            version,
            batches: Vec::new(),
        };
        self.requests.send(sent).await.map_err(|_| Broken)?;
        Ok(wait)
    }

    /// Sends a request. The receiver yields the response, or fails if the connection breaks.
    pub(crate) async fn send(
        &self,
        request: ApiRequest,
        version: i16,
        batches: Vec<BatchId>,
    ) -> Result<oneshot::Receiver<ApiResponse>, Broken> {
        let (reply, wait) = oneshot::channel();
        let sent = Sent {
            call: Call::Released(request, reply),
            version,
            batches,
        };
        self.requests.send(sent).await.map_err(|_| Broken)?;
        Ok(wait)
    }
}

impl Network {
    /// A network without servers.
    pub(crate) fn new(world: &World, history: &Arc<History>, rates: NetRates) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            history: history.clone(),
            rates,
            servers: Mutex::default(),
            connections: AtomicU64::new(0),
        })
    }

    /// Sets the instance that clients reach, and an older one that they sometimes reach instead.
    pub(crate) fn route(&self, current: Option<Server>, older: Option<Server>) {
        let mut servers = self.servers.lock();
        servers.current = current;
        servers.older = older;
        servers.members.clear();
        servers.areas.clear();
    }

    /// Sets the instances that clients reach when there are several brokers.
    pub(crate) fn route_members(&self, members: Vec<Server>) {
        self.servers.lock().members = members;
    }

    /// An instance of a broker other than `own`.
    pub(crate) fn other_than(&self, own: BrokerId) -> Option<Server> {
        let servers = self.servers.lock();
        let mut others = servers.members.iter();
        others.find(|server| server.broker.id() != own).cloned()
    }

    /// The running instance of a broker.
    pub(crate) fn member(&self, id: BrokerId) -> Option<Server> {
        let servers = self.servers.lock();
        servers
            .members
            .iter()
            .find(|server| server.broker.id() == id)
            .cloned()
    }

    /// Sets the area of each resource, so that ownership follows the claims on the volume.
    pub(crate) fn follow_claims(&self, areas: BTreeMap<Resource, String>) {
        let known = &mut self.servers.lock().areas;
        for (resource, area) in areas {
            known.entry(resource).or_insert(area);
        }
    }

    /// Changes the areas of the partitions that have moved to another shard.
    pub(crate) fn follow_moves(&self, topics: &coordinator::service::cluster::TopicIndex) {
        let servers = &mut *self.servers.lock();
        for (log, location) in topics.locations() {
            let resource = Resource::Partition((log.topic, log.partition.cast_signed()));
            let known = servers.generations.entry(resource.clone()).or_default();
            if let Some(shard) = topics
                .shard_of(log)
                .filter(|_| *known < location.generation)
            {
                *known = location.generation;
                self.world
                    .note(&format!("{log} has moved to shard {}", shard.0));
                servers
                    .areas
                    .entry(resource)
                    .and_modify(|it| *it = format!("shard-{}", shard.0));
            }
        }
    }

    /// Whether even a replaced instance must not return an old offset.
    pub(crate) fn fences_reads(&self) -> bool {
        !self.servers.lock().areas.is_empty()
    }

    /// Sets the owner of a resource; `None` while it is being moved.
    pub(crate) fn set_owner(&self, resource: Resource, server: Option<u64>) {
        self.servers.lock().owners.insert(resource, server);
    }

    /// Whether this instance's responses about a resource must be current.
    pub(crate) fn is_owner(&self, server: u64, resource: &Resource) -> bool {
        let servers = self.servers.lock();
        if let Some(area) = servers.areas.get(resource) {
            return matches!(resource, Resource::Group(_))
                || self.history.owner(area) == Some(server);
        }
        match servers
            .owners
            .get(resource)
            .filter(|_| !servers.members.is_empty())
        {
            Some(newest) => *newest == Some(server),
            None => servers.current.as_ref().is_some_and(|s| s.number == server),
        }
    }

    /// The instance that currently owns a resource.
    pub(crate) fn owner(&self, resource: &Resource) -> Option<u64> {
        let servers = self.servers.lock();
        if let Some(area) = servers.areas.get(resource) {
            return self.history.owner(area);
        }
        if servers.members.is_empty() {
            return servers.current.as_ref().map(|server| server.number);
        }
        servers.owners.get(resource).copied().flatten()
    }

    /// Sends a GET to an instance's admin API, and returns the status and body. `None` if the
    /// instance is unreachable or times out.
    pub(crate) async fn http(&self, env: &Env, number: u64, path: &str) -> Option<(u16, Value)> {
        let server = {
            let servers = self.servers.lock();
            let mut all = servers.members.iter().chain(&servers.current);
            all.find(|server| server.number == number).cloned()?
        };
        let (reply, wait) = oneshot::channel();
        let path = path.to_owned();
        let task = async move {
            // The caller may have timed out.
            drop(reply.send(http::get(server.admin, &path).await));
        };
        drop(server.env.runtime.spawn("http", Box::pin(task)));
        tokio::select! {
            biased;
            response = wait => response.ok(),
            () = env.clock.sleep(REQUEST_TIMEOUT) => None,
        }
    }

    /// The number of the newest instance.
    pub(crate) fn current(&self) -> Option<u64> {
        self.servers.lock().current.as_ref().map(|s| s.number)
    }

    /// Stops losing requests and responses.
    pub(crate) fn stop_faults(&self) {
        self.servers.lock().faults_stopped = true;
    }

    /// Whether fault injection has ended.
    pub(crate) fn faults_stopped(&self) -> bool {
        self.servers.lock().faults_stopped
    }

    pub(super) fn should_fail(&self, rate: u64) -> bool {
        !self.servers.lock().faults_stopped && self.world.below(1000) < rate
    }

    pub(super) async fn delay(&self, env: &Env) {
        let us = self.world.below(self.rates.delay_us + 1);
        // The shorter half of the delays is skipped to save timers.
        if us > self.rates.delay_us / 2 {
            env.clock.sleep(Duration::from_micros(us)).await;
        }
    }

    /// Connects to an instance, if any is reachable. Avoids `avoid` if there is another.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        env: &Env,
        avoid: Option<u64>,
    ) -> Option<Connection> {
        let us = 50 + self.world.below(self.rates.delay_us + 1);
        env.clock.sleep(Duration::from_micros(us)).await;
        let server = {
            let servers = self.servers.lock();
            let (current, older) = (servers.current.clone(), servers.older.clone());
            let mut members: Vec<&Server> = servers.members.iter().collect();
            if members.len() > 1 {
                members.retain(|server| Some(server.number) != avoid);
            }
            let member = self.world.index(members.len());
            match older {
                _ if !members.is_empty() => members.get(member).copied().cloned(),
                Some(older) if current.is_none() || self.world.chance(25) => Some(older),
                _ => current,
            }
        }?;
        let id = self.connections.fetch_add(1, Ordering::Relaxed);
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (staged, responses) = mpsc::channel(RESPONSES_MAX);
        let (line, settled) = Pipeline::new();
        let (net, env, number) = (self.clone(), server.env.clone(), server.number);
        let writer = Box::pin(write(net, env, responses, settled));
        drop(server.env.runtime.spawn("writer", writer));
        let runtime = server.env.runtime.clone();
        let reader = Box::pin(read(self.clone(), server, id, queue, (staged, line)));
        drop(runtime.spawn("reader", reader));
        Some(Connection {
            server: number,
            requests,
        })
    }
}

/// A response that may not be ready yet.
type PendingResponse = Staged<Delivery>;

/// Starts a connection's requests in order.
async fn read(
    net: Arc<Network>,
    server: Server,
    id: u64,
    mut requests: mpsc::Receiver<Sent>,
    (staged, mut line): (mpsc::Sender<PendingResponse>, Pipeline),
) {
    let (closed, mut close_guard) = (CancellationToken::new(), None);
    let connection = Arc::new(ConnectionContext {
        id,
        peer: None,
        local: None,
        listener: 0,
        software: OnceLock::new(),
        turns: Turns::of(closed.clone()),
    });
    loop {
        let sent = tokio::select! {
            biased;
            () = staged.closed() => return,
            () = server.stop.cancelled() => return,
            sent = requests.recv() => sent,
        };
        let Some(sent) = sent else { return };
        net.delay(&server.env).await;
        if net.should_fail(net.rates.lose_request) {
            net.world
                .note(&format!("connection {id} broke before a request"));
            return;
        }
        if matches!(sent.call, Call::Released(ApiRequest::ShareFetch(_), _)) {
            // A share session ends with its connection.
            close_guard.get_or_insert_with(|| closed.clone().drop_guard());
        }
        let key = match &sent.call {
            Call::Released(request, _) => request.key(),
            Call::Any(request, _) => request.key(),
        };
        let overlaps = order::overlaps(key, sent.version);
        let its_turn =
            async { line.wait_can_overlap().await && (overlaps || line.wait_idle().await) };
        let begins = tokio::select! {
            biased;
            () = server.stop.cancelled() => false,
            begins = its_turn => begins,
        };
        if !begins {
            return;
        }
        let context = RequestContext {
            admitted: gateway::admitted::RequestMemory::default(),
            connection: connection.clone(),
            version: sent.version,
            client_id: None,
            received: server.env.clock.monotonic(),
        };
        for batch in &sent.batches {
            net.history.submitted(*batch, server.number);
        }
        let response = match sent.call {
            Call::Released(request, to) => deliver(server.broker.call(&context, request).await, to),
            Call::Any(request, to) => deliver(server.broker.call_any(&context, request).await, to),
        };
        match response {
            Staged::Now(_) => line.add(overlaps, false),
            Staged::Later(_) | Staged::Parked(_) => line.add(overlaps, true),
            Staged::Silent | Staged::Unsaid(_) | Staged::Close(_) => {}
        }
        if staged.send(response).await.is_err() {
            return;
        }
    }
}

/// Sends responses in request order. Requests that have started continue after this returns.
async fn write(
    net: Arc<Network>,
    env: Env,
    mut responses: mpsc::Receiver<PendingResponse>,
    settled: ReadyCounter,
) {
    while let Some(staged) = responses.recv().await {
        let response = match staged {
            Staged::Now(response) => response,
            Staged::Later(response) | Staged::Parked(response) => response.await,
            Staged::Silent | Staged::Unsaid(_) => continue,
            Staged::Close(reason) => {
                net.history
                    .violation(&format!("connection closed: {reason}"));
                return;
            }
        };
        settled.add();
        net.delay(&env).await;
        if net.should_fail(net.rates.lose_response) {
            net.world.note("connection broke before a response");
            return;
        }
        response();
    }
}
