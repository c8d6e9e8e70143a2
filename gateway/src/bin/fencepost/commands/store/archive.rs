//! The archive's part of `store check` and of a recovery.

use gateway_commands::output::Failure;
use store_adapter::offline::Finding;
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::archive::Archive;
use store_adapter::store::{LogStore as _, StoreFuture};
use tokio::sync::oneshot;

use super::to_failure;

/// Runs a call on the async workers. Returns the default if the store has no archive.
pub(super) async fn call<T: Default + Send + 'static>(
    env: &Env,
    server: &Server,
    call: fn(&dyn Archive) -> StoreFuture<'_, T>,
) -> Result<T, Failure> {
    let (store, (reply, outcome)) = (server.store(env.clone(), true), oneshot::channel());
    let work = async move {
        match store?.archive() {
            Some(archive) => call(archive).await,
            None => Ok(T::default()),
        }
    };
    drop(
        env.runtime
            .spawn("archive", Box::pin(async { drop(reply.send(work.await)) })),
    );
    let outcome = outcome.await.map_err(|error| to_failure(&error))?;
    outcome.map_err(|error| to_failure(&error.into_reason()))
}

pub(super) async fn missing_objects(env: &Env, server: &Server) -> Result<Vec<Finding>, Failure> {
    let missing = call(env, server, |it| it.missing_objects())
        .await?
        .into_iter();
    Ok(missing
        .map(|it| Finding {
            path: it.name,
            what: format!("the object is missing; it holds {}", it.contents),
        })
        .collect())
}

/// The missing objects, and any reason for which a broker would reject the archive.
pub(super) async fn findings(env: &Env, server: &Server) -> Result<Vec<Finding>, Failure> {
    let mut findings = missing_objects(env, server).await?;
    let rejection = call(env, server, |it| it.check_owner()).await.err();
    findings.extend(rejection.map(|it| Finding {
        path: "archive".to_owned(),
        what: it.to_string(),
    }));
    Ok(findings)
}
