//! Startup on a full disk: the broker logs an error, waits for free space, and resumes.
//!
//! A broker must record its ownership of data on disk before reading it, so it can serve nothing
//! until a write succeeds. Meanwhile `/readyz` names the file that could not be written, and Kafka
//! clients are disconnected so that they retry.

use std::net::TcpListener;

use admin_api::Token;
use futures_util::future::join_all;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::SpaceWatch;
use store_adapter::volume::posix::Mount;
use tokio_util::sync::CancellationToken;

use crate::app::admin;
use crate::app::boot::{BootError, RunningBroker};
use crate::config::security::SecurityConfig;
use crate::net::server::Listener;

/// The resources that exist before the broker has started.
#[derive(Debug)]
pub(crate) struct StartupContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) space: &'a SpaceWatch,
    pub(crate) sockets: &'a [Listener],
    pub(crate) admin: &'a TcpListener,
    /// The admin API's token, if one is required.
    pub(crate) token: Option<&'a Token>,
    pub(crate) security: &'a SecurityConfig,
    /// The mount of the data directory.
    pub(crate) mount: Option<Mount>,
}

impl StartupContext<'_> {
    /// Calls `start`, and retries whenever it fails for lack of disk space.
    pub(crate) async fn retry_while_disk_full(
        &self,
        start: impl Fn() -> BoxFuture<'static, Result<RunningBroker, BootError>>,
    ) -> Result<RunningBroker, BootError> {
        loop {
            match start().await {
                Err(error) => match error.disk_full_path() {
                    Some(path) => self.wait_for_space(path).await,
                    None => return Err(error),
                },
                started => return started,
            }
        }
    }

    async fn wait_for_space(&self, path: &str) {
        let mut changes = self.space.changes();
        if !self.space.is_full() {
            // The free space monitor did not see the failed write, so report it.
            self.space.mark_full(path);
        }
        let admin = self.admin.local_addr();
        let admin = admin.map_or_else(|error| error.to_string(), |address| address.to_string());
        tracing::error!(
            path,
            admin,
            "the disk is full; startup is waiting for free space"
        );
        let reason = format!("no space left for {path}; startup resumes when space is freed");
        let stop = CancellationToken::new();
        // Stops the admin server even if startup is canceled.
        let stop_guard = stop.clone().drop_guard();
        let admin = self.admin.try_clone();
        let auth = (self.token.cloned(), self.security);
        let serve = |listener| admin::serve_starting(self.env, listener, reason, auth, stop);
        let admin = admin.map(serve);
        let sockets = self.sockets.iter();
        let rejecting = sockets.map(|socket| socket.reject_all(&*self.env.clock));
        tokio::select! {
            // The sender lives as long as the watch.
            _ = changes.wait_for(|full| !*full) => {}
            _ = join_all(rejecting) => {}
        }
        drop(stop_guard);
        match admin {
            Ok(ended) => ended.await,
            Err(error) => tracing::warn!(%error, "failed to serve the admin port during startup"),
        }
    }
}
