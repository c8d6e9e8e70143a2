//! Stores on the servers of [`blackbox::servers`], in this process.

use std::sync::Arc;

use blackbox::servers::{PASSWORD, credentials};
use store_adapter::postgres::PostgresConfig;
use store_adapter::runtime::Env;
use store_adapter::s3::S3Config;
use store_adapter::server::Server;
use store_adapter::store::LogStore;

/// A broker's handle on the store at a URL, which a blank and the URL of its archive may follow.
pub fn store_at(url: &str) -> Arc<dyn LogStore> {
    let bucket = |url| Box::new(S3Config::parse(url, credentials()).unwrap());
    let database = |url| {
        Box::new(
            PostgresConfig::parse(url, Some(PASSWORD), |_| Err("no files".to_owned())).unwrap(),
        )
    };
    let server = match url.split_once(' ') {
        Some((url, archive)) => Server::Archived(database(url), bucket(archive)),
        None if url.starts_with("s3:") => Server::S3(bucket(url)),
        None => Server::Postgres(database(url)),
    };
    Arc::new(server.store(Env::real(), false).unwrap())
}
