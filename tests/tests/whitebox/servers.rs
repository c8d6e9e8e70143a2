//! The stores on real servers: the conformance suite, and lost or delayed requests.

mod archive;
mod lookups;

use std::sync::Arc;
use std::time::Duration;

use blackbox::servers::proxy::{Fault, Proxy};
use blackbox::servers::{Product, Server};
use blackbox::wallclock::wait_until;
use parking_lot::Mutex;
use store_adapter::conformance::{Fixture, Harness, batch, batch_of, points};
use store_adapter::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError};
use tests::servers::store_at;
use uuid::Uuid;

const LOG: LogId = LogId {
    topic: Uuid::from_u128(1),
    partition: 0,
};
/// The topic of `Fixture`'s logs. Its name appears in every group commit that changes one.
const TOPIC: &str = "orders";

#[derive(Debug)]
struct OnServer {
    url: String,
    archives: bool,
    brokers: Mutex<Vec<Arc<dyn LogStore>>>,
}

impl OnServer {
    async fn new(url: String) -> Self {
        store_at(&url).attach("cluster").await.unwrap();
        let brokers = Mutex::default();
        Self {
            url,
            archives: false,
            brokers,
        }
    }
}

impl Harness for OnServer {
    fn env(&self) -> Env {
        Env::real()
    }

    fn broker(&self) -> Arc<dyn LogStore> {
        let store = store_at(&self.url);
        if self.archives {
            archive::move_constantly(&store);
        }
        self.brokers.lock().push(Arc::clone(&store));
        store
    }

    /// The broker keeps sending what it has queued, which a server cannot tell from late requests.
    fn kill(&self, _: &Arc<dyn LogStore>) -> bool {
        true
    }

    fn power_cut(&self, _: u64) -> bool {
        false
    }

    fn syncs(&self) -> Option<u64> {
        let commits = |store: &Arc<dyn LogStore>| {
            let totals = store.requests().unwrap().totals();
            totals
                .get("commit")
                .or(totals.get("put"))
                .map_or(0, |it| it.count)
        };
        Some(self.brokers.lock().iter().map(commits).sum())
    }
}

async fn conforms(product: Product) {
    let server = Server::start(product).unwrap();
    for point in points() {
        println!("{point:?}");
        let harness = OnServer::new(server.url(point.name)).await;
        (point.run)(&harness).await;
    }
}

async fn behind_proxy(server: &Server, name: &str) -> (OnServer, Arc<Proxy>) {
    let proxy = Proxy::start(server.relay.port()).await.unwrap();
    let plain = if server.product == Product::Postgres {
        "&sslmode=disable"
    } else {
        ""
    };
    (
        OnServer::new(server.url_at(proxy.port, name) + plain).await,
        proxy,
    )
}

async fn stores_each_batch_once(product: Product) {
    let server = Server::start(product).unwrap();
    for (name, fault) in [("lost", Fault::LoseResponse), ("late", Fault::Delay)] {
        let (harness, proxy) = behind_proxy(&server, name).await;
        let world = Fixture::with_log(&harness).await;
        proxy.arm(TOPIC, fault);
        world.fill(LOG, 0..3).await;
        proxy.triggered().await;
        world.fill(LOG, 3..5).await;
        proxy.release().await;
        world.fill(LOG, 5..6).await;
        world.reopened().await.assert_fills(LOG, 0, 0..6).await;
    }
}

/// A broker is paused in the middle of a request, and resumes after another has taken over.
async fn fences_a_stalled_request(product: Product) {
    let server = Server::start(product).unwrap();
    let (harness, proxy) = behind_proxy(&server, "stalled").await;
    let old = Fixture::with_log(&harness).await;
    old.fill(LOG, 0..2).await;
    proxy.arm(TOPIC, Fault::Stall);
    let stalled = old.submit(LOG, 2, &batch(2));
    proxy.triggered().await;
    let (new, owner) = (
        harness.broker(),
        OwnerEpoch {
            instance: 2,
            ..old.owner
        },
    );
    while let Err(error) = new.open_shard(ShardId(0), owner).await {
        assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
    }
    let end = new.acquire(LOG, LeaderEpoch(2)).await.unwrap().bounds.end;
    proxy.release().await;
    let outcome = stalled.await;
    assert!(
        end == 3 || outcome.is_err(),
        "acknowledged, but the log ends at {end}"
    );
    assert!(old.submit(LOG, 3, &batch(9)).await.is_err());
    let last = Fixture::open(&harness, 3).await;
    last.assert_fills(LOG, 0, 0..end.try_into().unwrap()).await;
}

async fn frees_space(product: Product) {
    let server = Server::start(product).unwrap();
    let harness = OnServer::new(server.url("space")).await;
    let (world, slow) = (
        Fixture::with_log(&harness).await,
        LogId {
            topic: Uuid::max(),
            ..LOG
        },
    );
    world.add(slow).await;
    let large = batch_of(1, 200_000, 0, 1);
    for fill in 0..40 {
        let commit = world.submit(LOG, fill.into(), &large);
        world.fill(slow, fill..fill + 1).await;
        commit.await.unwrap();
    }
    assert!(server.bytes("space").unwrap() >= 8_000_000);
    world.trim(LOG, 36).await.unwrap();
    wait_until("a trim frees space", async || {
        server.bytes("space").unwrap() < 1_700_000
    })
    .await;
    world.store.delete(LOG.topic).await.unwrap();
    wait_until("a deletion frees space", async || {
        server.bytes("space").unwrap() < 50_000
    })
    .await;
    world.reopened().await.assert_fills(slow, 0, 0..40).await;
}

macro_rules! on {
    ($module:ident, $product:expr) => {
        mod $module {
            use super::Product;

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage servers: needs the server"]
            async fn lookups_agree_with_the_log() {
                super::lookups::search($product).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage servers: needs the server"]
            async fn one_log_has_several_downloads_in_flight() {
                super::lookups::download_ahead($product).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage store-matrix: needs the server"]
            async fn conforms() {
                super::conforms($product).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage servers: needs the server"]
            async fn stores_each_batch_once() {
                super::stores_each_batch_once($product).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage stores: needs the server"]
            async fn fences_a_stalled_request() {
                super::fences_a_stalled_request($product).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "stage servers: needs the server"]
            async fn frees_space() {
                super::frees_space($product).await;
            }
        }
    };
}

on!(postgres, Product::Postgres);
on!(s3, Product::Minio);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs PostgreSQL"]
async fn database_rollback_takes_the_shard_offline() {
    let server = Server::start(Product::Postgres).unwrap();
    let harness = OnServer::new(server.url("back")).await;
    let world = Fixture::with_log(&harness).await;
    world.fill(LOG, 0..2).await;
    server
        .sql("UPDATE back.shards SET round = round - 1")
        .unwrap();
    let error = world.submit(LOG, 2, &batch(2)).await.unwrap_err();
    assert!(
        error.to_string().contains("lost acknowledged writes"),
        "{error}"
    );
    assert_eq!(world.store.check_shard(ShardId(0)), Err(error));
}

/// An S3 sweep with nothing to do sends no request, and so succeeds while the server hangs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage stores: needs MinIO, and waits for a timeout"]
async fn a_shard_is_offline_for_as_long_as_a_commit_hangs() {
    let server = Server::start(Product::Minio).unwrap();
    let (harness, proxy) = behind_proxy(&server, "hung").await;
    let world = Fixture::with_log(&harness).await;
    proxy.arm(TOPIC, Fault::Stall);
    assert!(world.submit(LOG, 0, &batch(0)).await.is_err());
    let mut ticker = tokio::time::interval(Duration::from_millis(500));
    ticker.tick().await;
    for _ in 0..8 {
        ticker.tick().await;
        assert!(world.store.check_shard(ShardId(0)).is_err());
    }
    proxy.release().await;
    while world.store.check_shard(ShardId(0)).is_err() {
        ticker.tick().await;
    }
    assert_eq!(world.store.bounds(LOG).unwrap().end, 1);
}
