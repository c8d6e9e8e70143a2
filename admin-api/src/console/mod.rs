//! The web console. Each page is rendered from responses of the JSON API, which it calls in
//! process, so the two cannot disagree and both cover the whole cluster.

mod charts;
mod components;
mod json;
mod layout;
mod page_request;
mod pages;
mod provider;
pub(crate) mod sign_in;
mod text;

use axum::Router;
use axum::extract::Request;
use axum::http::header::{ACCEPT, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::Redirect;
use axum::routing::{get, post};
use page_request::Console;
use pages::{
    abort, cluster, groups, overview, partition, reset, search, stuck, topics, transaction,
    transactions,
};

use crate::app::App;

/// The path, content type and content of each static file.
const ASSETS: [(&str, &str, &str); 3] = [
    (
        "/ui/console.css",
        "text/css; charset=utf-8",
        include_str!("assets/console.css"),
    ),
    (
        "/ui/console.js",
        "text/javascript; charset=utf-8",
        include_str!("assets/console.js"),
    ),
    (
        "/ui/icon.svg",
        "image/svg+xml",
        include_str!("assets/icon.svg"),
    ),
];

pub(crate) fn router(app: &App, api: Router) -> Router<App> {
    let mut router = Router::new();
    for (path, kind, text) in ASSETS {
        let headers = [(CONTENT_TYPE, kind), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
        router = router.route(path, get(async move || (headers, text)));
    }
    let home = || get(async || Redirect::to("/"));
    let app = app.clone();
    router
        .route("/", get(overview::page))
        .route("/ui", home())
        .route("/ui/", home())
        .route(sign_in::PATH, home().post(sign_in::sign_in))
        .route(provider::PATH, home().post(provider::begin))
        .route(provider::CALLBACK_PATH, get(provider::callback))
        .route(sign_in::SIGN_OUT_PATH, post(sign_in::sign_out))
        .route("/ui/stuck", get(stuck::page))
        .route("/ui/reconcile", post(stuck::reconcile))
        .route("/ui/transactions", get(transactions::page))
        .route("/ui/transactions/{id}", get(transaction::page))
        .route("/ui/abort", home().post(abort::transaction))
        .route("/ui/abort-hanging", home().post(pages::hanging::abort))
        .route("/ui/commit-hanging", home().post(pages::hanging::commit))
        .route("/ui/topics", get(topics::list))
        .route("/ui/topics/{topic}", get(topics::detail_page))
        .route(
            "/ui/topics/{topic}/partitions/{partition}",
            get(partition::page),
        )
        .route("/ui/topics/{topic}/records", get(search::page))
        .route("/ui/reset", home().post(reset::submit))
        .route("/ui/groups", get(groups::list))
        .route("/ui/groups/{id}", get(groups::detail_page))
        .route("/ui/clients", get(pages::clients::page))
        .route("/ui/cluster", get(cluster::page))
        .route("/ui/audit", get(pages::audit::page))
        .route("/ui/config", get(pages::config::page))
        .route("/ui/{*unknown}", get(pages::unknown))
        .with_state(Console { app, api })
}

/// Whether a path is needed to sign in.
pub(crate) fn is_public(path: &str) -> bool {
    [sign_in::PATH, provider::PATH, provider::CALLBACK_PATH].contains(&path)
        || ASSETS.iter().any(|asset| asset.0 == path)
}

pub(crate) fn is_callback(path: &str) -> bool {
    path == provider::CALLBACK_PATH
}

/// Whether the request accepts HTML, as a browser's page load does.
pub(crate) fn is_navigation(request: &Request) -> bool {
    let accept = request.headers().get(ACCEPT);
    accept.is_some_and(|it| it.to_str().is_ok_and(|it| it.contains("text/html")))
}
