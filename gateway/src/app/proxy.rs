//! Starts a proxy, and connects it to the admin API.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_api::client::ClientList;
use admin_api::views::{
    Bounds, BoxFuture, HistoryView, IdPattern, Job, KafkaCode, NoPartition, PartitionView,
    ProducerVisitor,
};
use admin_api::{Check, Dependencies, Faults, TxnViews, Views};
use coordinator::machine::group::GroupError;
use coordinator::machine::group::offsets::OffsetTable;
use coordinator::machine::txn::{TxnEntry, TxnError};
use coordinator::service::txns::SlotGap;
use gateway_inspector::shared::worker::start_worker;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::admin;
use super::admin::transactions::{id_pattern, kafka_code};
use super::gateway::StartError;
use super::security::reload_periodically;
use super::sockets::{bind_endpoint, host_and_port};
use crate::client::ConnectOptions;
use crate::config::Config;
use crate::config::admin::TokenFiles;
use crate::config::security::SecurityConfig;
use crate::proxy::{Mode, Proxy};

/// Runs a proxy on the first listener of `config` until `stop`. Returns its bootstrap address and
/// its admin address.
pub fn start_proxy(
    (connect, config, mode): (&ConnectOptions, &Config, Mode),
    stop: CancellationToken,
) -> Result<(String, SocketAddr), StartError> {
    let security = SecurityConfig::new(&config.broker.settings, &config.listeners)?;
    let tokens = TokenFiles::new(config, &security.read_tokens);
    let options = admin::options(&security, tokens.as_ref());
    let (admin_socket, admin_address) = admin::bind(config.admin)?;
    // A valid configuration has a listener.
    let (listener, tls) = (&config.listeners[0], security.listeners[0].tls.clone());
    let (socket, host) = (
        bind_endpoint("listeners", &listener.bind, false)?,
        &listener.advertised.host,
    );
    let address = host_and_port(host, socket.address.port());
    let proxy = Proxy::start((connect, config, mode), (socket, host, tls), stop.clone());
    let views = Arc::new(ProxyViews {
        proxy: Arc::clone(&proxy),
        address: address.clone(),
        jobs: start_worker(&proxy.env),
    });
    let deps = Dependencies {
        views: views.clone(),
        txns: views,
        token: None,
        faults: config.enable_faults,
    };
    let serving = options.serve(admin_socket, deps, stop.clone().cancelled_owned());
    proxy.spawn("admin", async {
        if let Err(error) = serving.await {
            tracing::error!(%error, "failed to serve the admin port");
        }
    });
    if tokens.is_some() || security.oidc.is_some() || security.all_tls().next().is_some() {
        reload_periodically(&proxy.env, stop, move || {
            security.reload();
            tokens.iter().for_each(TokenFiles::reload);
        });
    }
    Ok((address, admin_address))
}

struct ProxyViews {
    proxy: Arc<Proxy>,
    address: String,
    jobs: mpsc::Sender<Job>,
}

impl Views for ProxyViews {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        vec![Check::degraded(
            "cluster",
            self.proxy.connect_error.lock().clone(),
        )]
    }

    fn metrics(&self) -> Result<String, String> {
        let all = self.proxy.metrics.encode().map_err(|it| it.to_string())?;
        // A broker's other metrics would always be 0.
        let lines = all.split_inclusive('\n');
        Ok(lines
            .filter(|it| it.contains("fencepost_connections") || it.starts_with("# EOF"))
            .collect())
    }
}

/// A proxy coordinates and leads nothing. The admin API rejects the routes that would read those.
impl TxnViews for ProxyViews {
    fn is_proxy(&self) -> bool {
        true
    }

    fn clients(&self) -> ClientList {
        let cluster_id = self.proxy.topology.cluster_id.lock().clone();
        self.proxy.clients.list(cluster_id)
    }

    fn faults(&self) -> Option<&dyn Faults> {
        Some(&*self.proxy)
    }

    fn now_ms(&self) -> i64 {
        self.proxy.env.clock.wall_ms()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.proxy.env.clock.sleep(duration)
    }

    fn work(&self, job: Job) -> bool {
        self.jobs.try_send(job).is_ok()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.proxy.spawn("admin-request", task);
    }

    fn broker(&self) -> i32 {
        -1
    }

    fn kafka_address(&self) -> String {
        self.address.clone()
    }

    fn kafka_code(&self, error: TxnError) -> KafkaCode {
        kafka_code(error)
    }

    fn id_pattern(&self, pattern: &str) -> Result<IdPattern, String> {
        id_pattern(pattern)
    }

    fn slot_of(&self, _: &str) -> u32 {
        0
    }

    fn visit(&self, _: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap> {
        Vec::new()
    }

    fn transaction(&self, _: &str) -> Result<Option<TxnEntry>, TxnError> {
        Err(TxnError::NotCoordinator)
    }

    fn history<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<HistoryView, String>> {
        Box::pin(async { Err("this is a proxy".to_owned()) })
    }

    fn partition(
        &self,
        _: &str,
        _: i32,
        _: ProducerVisitor<'_>,
    ) -> Result<PartitionView, NoPartition> {
        Err(NoPartition::Unavailable("this is a proxy".to_owned()))
    }

    fn bounds(&self, _: &str, _: i32) -> Option<Bounds> {
        None
    }

    fn held_back(&self, _: usize) -> (Vec<(String, i32)>, usize) {
        (Vec::new(), 0)
    }

    fn group(&self, _: &str) -> Result<Option<Arc<OffsetTable>>, GroupError> {
        Err(GroupError::CoordinatorNotAvailable)
    }
}
