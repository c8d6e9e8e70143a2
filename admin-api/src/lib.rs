//! The admin HTTP server: health, metrics, the JSON API and the console.
//!
//! It reaches the broker through `Views` and `TxnViews`, which the gateway implements. The
//! caller must either bind it to loopback or configure a token. Errors are
//! `application/problem+json` (RFC 9457). The routes of `/api/v1` and their OpenAPI document come
//! from one list (`routes`).
//!
//! The supported API is [`Faults`] and its types, which `gateway` re-exports. Items that are hidden
//! from this documentation serve Fencepost's own crates. Those of release 0.3.0 keep
//! compiling.
//!
//! Each module imports only from those below it in this table; a test enforces that.
//!
//! | module | holds |
//! |---|---|
//! | `released` | former names of public methods |
//! | `peers` | responses to the queries of other brokers |
//! | `forward` | the layer that sends a request to the broker that owns its subject |
//! | `external` | the layer that limits the API to what a polled cluster or a proxy can serve |
//! | `health` | `/livez` and `/readyz` |
//! | `access` | authentication, the concurrency limit and the request timeout |
//! | `console` | the web console |
//! | `routes` | the handlers of the JSON API, and its OpenAPI document |
//! | `metrics` | `/metrics` |
//! | `queries` | reads and maintenance tasks, on this broker and on the others |
//! | `jobs` | work that runs outside a request's future |
//! | `app` | the state that all handlers share |
//! | `session` | browser sessions |
//! | `provider` | the trait of an identity provider |
//! | `cookies` | the console's cookies |
//! | `tokens` | bearer tokens and their roles |
//! | `body` | JSON request bodies |
//! | `params` | path and query parameters, and pagination |
//! | `audit` | the audit log |
//! | `listener` | connection limits and timeouts |
//! | `tls` | TLS connections |
//! | `model` | JSON response bodies |
//! | `views` | the traits that the broker implements, and the data that they return |
//! | `client` | the client inventory |
//! | `fault` | fault injection rules |
//! | `problem` | error responses |
//! | `checks` | the rule for irreversible actions |

mod access;
mod app;
mod audit;
mod body;
#[doc(hidden)]
pub mod checks;
#[doc(hidden)]
pub mod client;
mod console;
mod cookies;
mod external;
mod fault;
mod forward;
mod health;
mod jobs;
mod listener;
mod metrics;
mod model;
mod params;
mod peers;
mod problem;
#[doc(hidden)]
pub mod provider;
mod queries;
mod released;
mod routes;
mod session;
mod tls;
mod tokens;
#[doc(hidden)]
pub mod views;

use std::future::Future;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use app::App;
#[doc(hidden)]
pub use audit::AuditLog;
use audit::Caller;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
pub use fault::{Fault, FaultError, FaultRule, Faults};
use futures_util::future::BoxFuture;
use listener::BoundedListener;
#[doc(hidden)]
pub use listener::Sleep;
#[doc(hidden)]
pub use model::outcome::TxnOutcome;
use params::PathParams;
#[doc(hidden)]
pub use problem::Problem;
#[doc(hidden)]
pub use queries::remedy::HANGING_ABORT_WARNING;
#[doc(hidden)]
pub use routes::document;
#[doc(hidden)]
pub use tls::CurrentTls;
#[doc(hidden)]
pub use tokens::{Role, TOKEN_LEN_MAX, TOKEN_LEN_MIN, Token, Tokens};
use tokio::sync::Semaphore;
#[doc(hidden)]
pub use views::{Check, TxnViews, Views};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::Dependencies as Parts;

/// The dependencies and settings of the admin server.
#[derive(Clone)]
#[doc(hidden)]
pub struct Dependencies {
    /// Health and metrics.
    pub views: Arc<dyn Views>,
    /// Transactions.
    pub txns: Arc<dyn TxnViews>,
    /// The admin token; `None` disables authentication.
    pub token: Option<Token>,
    /// Whether faults may be injected.
    pub faults: bool,
}

impl std::fmt::Debug for Dependencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dependencies")
            .field("token", &self.token)
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

/// Builds the router with default options.
#[doc(hidden)]
pub fn router(deps: Dependencies) -> Router {
    routes_with(deps, &Options::default())
}

fn routes_with(deps: Dependencies, options: &Options) -> Router {
    let static_tokens = || Some(Tokens::new(deps.token?, &options.read_tokens));
    let tokens = options.tokens.clone().or_else(static_tokens);
    let app = App {
        monitoring: health::with_provider(deps.views, options.provider.clone()),
        gateway: deps.txns,
        is_restricted: options.needs_token && tokens.is_none() && options.provider.is_none(),
        tokens,
        provider: options.provider.clone(),
        sign_in_permits: Arc::new(Semaphore::new(access::SIGN_INS_MAX)),
        invalid_bearer_log: Arc::default(),
        invalid_sign_in_log: Arc::default(),
        faults_enabled: deps.faults,
        audit: Arc::clone(&options.audit),
        request_permits: Arc::new(Semaphore::new(access::IN_FLIGHT_MAX)),
        marker_lags: Arc::new(quick_cache::sync::Cache::new(queries::waiting::CACHED_MAX)),
        stream_permits: Arc::new(Semaphore::new(routes::events::STREAMS_MAX)),
        sessions: Arc::default(),
        registry: options.registry.clone(),
    };
    let forwarding = (app.clone(), peers::responder(&app));
    let api = routes::router().route_layer(from_fn_with_state(forwarding, forward::to_owner));
    let api = api.route_layer(from_fn_with_state(app.clone(), external::guard));
    console::router(&app, api.clone().with_state(app.clone()))
        .merge(api)
        .route("/problems/{kind}", get(problem_type))
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz))
        .route("/metrics", get(metrics::metrics))
        .fallback(|| async { Problem::not_found() })
        .method_not_allowed_fallback(|| async { Problem::method_not_allowed() })
        .layer(from_fn_with_state(app.clone(), access::guard))
        .with_state(app)
}

async fn problem_type(PathParams(kind): PathParams<String>) -> Result<String, Problem> {
    problem::describe(&kind)
}

/// Serves until `stop` completes, then finishes the requests that have begun.
///
/// # Errors
/// If the socket cannot be used.
#[doc(hidden)]
pub async fn serve(
    listener: TcpListener,
    deps: Dependencies,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    Options::default().serve(listener, deps, stop).await
}

/// The router during startup: it serves the probes, and a retriable 503 for everything else.
fn startup_router(views: Arc<dyn Views>, access: access::StartupAccess) -> Router {
    Router::new()
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz))
        .fallback(|| async { Problem::retry_later("the broker is still starting; see /readyz") })
        .layer(from_fn_with_state(access, access::set_show_reasons))
        .with_state(views)
}

/// Serves the probes while the broker starts. Stops like [`serve`].
///
/// # Errors
/// If the socket cannot be used.
#[doc(hidden)]
pub async fn serve_starting(
    listener: TcpListener,
    views: Arc<dyn Views>,
    token: Option<Token>,
    sleep: Sleep,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    (Options::default().serve_starting(listener, views, token, sleep, stop)).await
}

/// Optional protection of the port.
#[derive(Clone, Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Options {
    /// Tokens that may read everything and change nothing. They need [`Dependencies::token`].
    pub read_tokens: Vec<Token>,
    /// Tokens that can change while the port is served, in place of [`Dependencies::token`] and
    /// `read_tokens`.
    pub tokens: Option<Tokens>,
    /// Lets people sign in, and ends anonymous access.
    pub provider: Option<Arc<dyn provider::Provider>>,
    /// Makes a port without a token hide record contents and reject actions.
    pub needs_token: bool,
    /// Makes the port HTTPS.
    pub tls: Option<CurrentTls>,
    /// The audit log, which the broker adds to as well.
    pub audit: Arc<AuditLog>,
    /// The schema registry by which records are decoded.
    pub registry: Option<gateway_schemas::Registry>,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").finish_non_exhaustive()
    }
}

impl Options {
    /// [`serve`] with these options.
    ///
    /// # Errors
    /// If the socket cannot be used.
    pub async fn serve(
        self,
        listener: TcpListener,
        deps: Dependencies,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let txns = Arc::clone(&deps.txns);
        let listener = self.bounded_listener(listener, Arc::new(move |time| txns.sleep(time)))?;
        let serving = serve_router(listener, routes_with(deps, &self), Box::pin(stop));
        let Some(provider) = self.provider else {
            return serving.await;
        };
        tokio::select! {
            result = serving => result,
            () = provider.follow() => Ok(()),
        }
    }

    /// [`serve_starting`] with these options.
    ///
    /// # Errors
    /// If the socket cannot be used.
    pub async fn serve_starting(
        self,
        listener: TcpListener,
        views: Arc<dyn Views>,
        token: Option<Token>,
        sleep: Sleep,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let listener = self.bounded_listener(listener, sleep)?;
        let has_provider = self.provider.is_some();
        let access = access::StartupAccess {
            token,
            has_provider,
        };
        serve_router(listener, startup_router(views, access), Box::pin(stop)).await
    }

    fn bounded_listener(&self, listener: TcpListener, sleep: Sleep) -> io::Result<BoundedListener> {
        listener.set_nonblocking(true)?;
        let mut listener =
            BoundedListener::new(tokio::net::TcpListener::from_std(listener)?, sleep);
        listener.tls.clone_from(&self.tls);
        Ok(listener)
    }
}

/// Boxed, so that the HTTP server is compiled once, and not in each caller.
fn serve_router(
    listener: BoundedListener,
    router: Router,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, io::Result<()>> {
    let service = router.into_make_service_with_connect_info::<Caller>();
    Box::pin(
        axum::serve(listener, service)
            .with_graceful_shutdown(stop)
            .into_future(),
    )
}

#[cfg(test)]
mod tests;
