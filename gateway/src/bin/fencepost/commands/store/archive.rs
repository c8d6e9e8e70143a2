//! The archive's part of `store check` and of a recovery.

use gateway_commands::output::Failure;
use store_adapter::offline::Finding;
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::archive::{Archive, Custody, Damage, Depth};
use store_adapter::store::{LogStore as _, StoreError, StoreFuture};
use tokio::sync::oneshot;

use super::to_failure;

/// Runs a future on the async workers.
pub(super) async fn spawn<T: Send + 'static>(
    env: &Env,
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, Failure> {
    let (reply, outcome) = oneshot::channel();
    let task = Box::pin(async { drop(reply.send(work.await)) });
    drop(env.runtime.spawn("archive", task));
    let outcome = outcome.await.map_err(|error| to_failure(&error))?;
    outcome.map_err(|error| match error {
        StoreError::Corrupt { .. } => to_failure(&error),
        error => to_failure(&error.into_reason()),
    })
}

/// Returns the default if the store has no archive.
pub(super) async fn call<T: Default + Send + 'static>(
    env: &Env,
    server: &Server,
    call: impl FnOnce(&dyn Archive) -> StoreFuture<'_, T> + Send + 'static,
) -> Result<T, Failure> {
    let store = server.store(env.clone(), true);
    let work = async move {
        match store?.archive() {
            Some(archive) => call(archive).await,
            None => Ok(T::default()),
        }
    };
    spawn(env, work).await
}

pub(super) async fn call_custody<T: Default + Send + 'static>(
    env: &Env,
    server: &Server,
    work: impl FnOnce(&dyn Custody) -> StoreFuture<'_, T> + Send + 'static,
) -> Result<T, Failure> {
    let nothing = || -> StoreFuture<'_, T> { Box::pin(async { Ok(T::default()) }) };
    call(env, server, move |it| match it.custody() {
        Some(custody) => work(custody),
        None => nothing(),
    })
    .await
}

pub(super) fn finding(damage: &Damage) -> Finding {
    Finding {
        path: damage.object.as_deref().unwrap_or("PostgreSQL").to_owned(),
        what: format!("{}; it holds {}", damage.reason, damage.contents()),
    }
}

/// The damage, and any reason for which a broker would reject the archive.
pub(super) async fn findings(env: &Env, server: &Server) -> Result<Vec<Finding>, Failure> {
    let damage = call_custody(env, server, |it| it.examine(Depth::Listing)).await?;
    let rejection = call(env, server, |it| it.check_owner()).await.err();
    let rejection = rejection.map(|it| Finding {
        path: "archive".to_owned(),
        what: it.to_string(),
    });
    Ok(damage.iter().map(finding).chain(rejection).collect())
}
