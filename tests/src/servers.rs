//! Stores on the servers of [`blackbox::servers`], in this process.

use std::sync::Arc;

use blackbox::servers::{PASSWORD, credentials};
use store_adapter::postgres::PostgresConfig;
use store_adapter::runtime::Env;
use store_adapter::s3::S3Config;
use store_adapter::server::Server;
use store_adapter::store::LogStore;

/// A broker's handle on the store at a URL.
pub fn store_at(url: &str) -> Arc<dyn LogStore> {
    let server = if url.starts_with("s3:") {
        Server::S3(Box::new(S3Config::parse(url, credentials()).unwrap()))
    } else {
        let config = PostgresConfig::parse(url, Some(PASSWORD), |_| Err("no files".to_owned()));
        Server::Postgres(Box::new(config.unwrap()))
    };
    Arc::new(server.store(Env::real(), false).unwrap())
}
