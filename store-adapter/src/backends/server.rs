//! Builds the PostgreSQL or S3 store that a store URL names, so that callers need no feature
//! checks.

use std::fmt;
use std::sync::Arc;

#[cfg(feature = "postgres")]
use super::postgres::{Postgres, PostgresConfig, PostgresVolume};
use super::remote::RemoteStore;
#[cfg(feature = "s3")]
use super::s3::{S3, S3Config};
use crate::runtime::Env;
use crate::store::StoreError;
use crate::store::archive::Catalog;
use crate::volume::ServerVolume;

/// The location of a store on a server. `Display` and `Debug` show no secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Server {
    /// A schema of a PostgreSQL database.
    #[cfg(feature = "postgres")]
    Postgres(Box<PostgresConfig>),
    /// A prefix of an S3 bucket.
    #[cfg(feature = "s3")]
    S3(Box<S3Config>),
    /// A schema of a PostgreSQL database, whose older records move to a prefix of an S3 bucket.
    #[cfg(all(feature = "postgres", feature = "s3"))]
    Archived(Box<PostgresConfig>, Box<S3Config>),
}

impl Server {
    /// The scheme of its URL.
    pub fn label(&self) -> &'static str {
        match *self {
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => "postgres",
            #[cfg(feature = "s3")]
            Self::S3(_) => "s3",
            #[cfg(all(feature = "postgres", feature = "s3"))]
            Self::Archived(..) => "postgres",
        }
    }

    /// The location of its archive, if it has one.
    pub fn archive(&self) -> Option<String> {
        #[cfg(all(feature = "postgres", feature = "s3"))]
        if let Self::Archived(_, bucket) = self {
            return Some(bucket.to_string());
        }
        None
    }

    /// Creates the store without connecting. With `must_exist`, attaching fails if the server holds
    /// no store yet, instead of creating one.
    #[allow(
        unused_variables,
        clippy::needless_pass_by_value,
        reason = "it depends on the features"
    )]
    pub fn store(&self, env: Env, must_exist: bool) -> Result<RemoteStore, StoreError> {
        match *self {
            #[cfg(feature = "postgres")]
            Self::Postgres(ref config) => Ok(RemoteStore::new(
                env,
                Postgres::new((**config).clone(), must_exist)?,
            )),
            #[cfg(feature = "s3")]
            Self::S3(ref config) => Ok(RemoteStore::new(
                env.clone(),
                S3::new(env, config, must_exist)?,
            )),
            #[cfg(all(feature = "postgres", feature = "s3"))]
            Self::Archived(ref database, ref bucket) => {
                super::archive::store(env, database, bucket, must_exist)
            }
        }
    }

    /// Internal: reads this S3 prefix as an archive, without its database.
    #[doc(hidden)]
    #[allow(
        unused_variables,
        clippy::unused_async,
        reason = "it depends on the features"
    )]
    pub async fn catalog(&self, env: Env) -> Result<Catalog, StoreError> {
        #[cfg(all(feature = "postgres", feature = "s3"))]
        if let Self::S3(bucket) = self {
            return super::archive::open_catalog(env, bucket).await;
        }
        Err(StoreError::Unsupported("an archive on this server"))
    }

    /// Connects to the volume on this server. Only a process that will write needs the primary.
    #[allow(
        unused_variables,
        clippy::unused_async,
        reason = "it depends on the features"
    )]
    pub async fn volume(
        &self,
        env: Env,
        will_write: bool,
    ) -> Result<Arc<dyn ServerVolume>, StoreError> {
        match *self {
            #[cfg(feature = "postgres")]
            Self::Postgres(ref config) => {
                let volume = PostgresVolume::connect(env, (**config).clone(), will_write);
                Ok(Arc::new(volume.await?))
            }
            #[cfg(feature = "s3")]
            Self::S3(_) => Err(StoreError::Unsupported("a volume in S3")),
            #[cfg(all(feature = "postgres", feature = "s3"))]
            Self::Archived(..) => Err(StoreError::Unsupported("a volume with an archive")),
        }
    }
}

impl fmt::Display for Server {
    #[allow(unused_variables, reason = "it depends on the features")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            #[cfg(feature = "postgres")]
            Self::Postgres(ref config) => config.fmt(f),
            #[cfg(feature = "s3")]
            Self::S3(ref config) => config.fmt(f),
            #[cfg(all(feature = "postgres", feature = "s3"))]
            Self::Archived(ref config, _) => config.fmt(f),
        }
    }
}
