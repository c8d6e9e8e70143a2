//! The S3 requests that the store makes: a trait, so that tests can replace the server, and its
//! implementation with `object_store`. [`Sender::send`] adds timeouts and retries. It takes
//! `(operation, object name, request bytes)`, and each attempt returns `(value, bytes
//! transferred)`.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{
    ClientConfigKey, Error, GetOptions, GetRange, ObjectStore as _, ObjectStoreExt as _, PutMode,
    PutResult,
};

use super::S3Config;
use super::credentials::Lasting;
use super::dir::CONCURRENCY;
use super::retry::{BYTES_PER_SECOND, Sender, cause, status};
use crate::runtime::Env;
use crate::runtime::reload::Reloading;
use crate::store::{StoreError, StoreFuture};

/// The most keys that S3 lists or deletes in one request.
pub(super) const PAGE_KEYS: usize = 1000;
/// A list or bulk delete request gets the same timeout as an upload of this size.
const PAGE_TIMEOUT_BYTES: u64 = 4 * BYTES_PER_SECOND;
/// Maximum attempts to create an object while another write of the same name is in progress.
pub(super) const CONFLICTS_MAX: usize = 8;
/// A server may reject a larger upload by closing the connection, which hides its response. A retry
/// therefore first checks whether the name is taken.
const LARGE_UPLOAD_BYTES: usize = 64 << 10;
/// The number of trailing bytes compared to recognize an object from an earlier attempt.
const COMPARED_BYTES: usize = 4096;
/// The interval between checks for new CA certificates.
const RELOAD_SECONDS: u64 = 2;

/// One page of a listing. It may be empty even if more pages follow.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) names: Vec<String>,
    pub(super) sizes: Vec<u64>,
    /// The token of the next page.
    pub(super) next: Option<String>,
}

/// Objects under a prefix. A failed write may still be applied, at any later time.
pub(super) trait Objects: Send + Sync + fmt::Debug {
    /// `false` if the name is taken, possibly by an earlier attempt of this very call.
    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool>;
    /// Creates or overwrites an object.
    fn put(&self, name: String, bytes: Bytes) -> StoreFuture<'_, ()>;

    /// `None` if there is no such object. The range may be longer than the object.
    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>>;
    /// The objects of a directory whose names are greater than `after`, if that is not empty.
    fn list(&self, dir: String, after: String, token: Option<String>) -> StoreFuture<'_, Page>;
    /// The top-level directories.
    fn dirs(&self) -> StoreFuture<'_, Vec<String>>;
    /// Takes from one to [`PAGE_KEYS`] names.
    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()>;
}

pub(super) fn conflict_error(name: &str) -> StoreError {
    StoreError::Unavailable(format!(
        "S3: failed to put {name}: another write of it is in progress"
    ))
}

impl dyn Objects {
    /// All pages of a listing, joined.
    pub(super) async fn list_all(&self, dir: &str, after: &str) -> Result<Page, StoreError> {
        let mut all = self.list(dir.to_owned(), after.to_owned(), None).await?;
        while all.next.is_some() {
            let page = self
                .list(dir.to_owned(), after.to_owned(), all.next)
                .await?;
            all.names.extend(page.names);
            all.sizes.extend(page.sizes);
            all.next = page.next;
        }
        Ok(all)
    }

    /// Keeps an existing object. A conflict may also be with a write that then fails.
    pub(super) async fn create_unless_stored(
        &self,
        name: String,
        bytes: Bytes,
    ) -> Result<(), StoreError> {
        for _ in 0..CONFLICTS_MAX {
            if self.create(name.clone(), bytes.clone()).await?
                || self.get(name.clone(), (0..1).into()).await?.is_some()
            {
                return Ok(());
            }
        }
        Err(conflict_error(&name))
    }

    /// Creates an object whose name no other broker uses. An earlier attempt may have stored it, or
    /// may still be in progress.
    pub(super) async fn store(&self, name: String, bytes: Bytes) -> Result<(), StoreError> {
        let tail = bytes.slice(bytes.len().saturating_sub(COMPARED_BYTES)..);
        for _ in 0..CONFLICTS_MAX {
            if self.create(name.clone(), bytes.clone()).await? {
                return Ok(());
            }
            let range = GetRange::Suffix(COMPARED_BYTES as u64);
            if let Some(stored) = self.get(name.clone(), range).await? {
                let foreign = || StoreError::Offline(format!("S3: {name} has other contents"));
                return (stored == tail).then_some(()).ok_or_else(foreign);
            }
        }
        Err(conflict_error(&name))
    }
}

fn is_missing(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. }) && cause(error) != "NoSuchBucket"
}

pub(super) fn is_on(builder: &AmazonS3Builder, key: Key) -> bool {
    let value = builder.get_config_value(&key).unwrap_or_default();
    ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase())
}

struct Clients {
    main: AmazonS3,
    /// Deletes with DeleteObject instead of DeleteObjects, which some servers lack.
    single_delete: AmazonS3,
    /// Sends a checksum with each upload, which Object Lock needs and some servers reject.
    checksummed: AmazonS3,
}

impl Clients {
    fn new(env: &Env, builder: &AmazonS3Builder) -> Result<Self, StoreError> {
        if !is_on(builder, Key::Client(ClientConfigKey::NoSystemCertificates)) {
            crate::tls::watch_system_certificates();
        }
        let build = |builder: AmazonS3Builder| {
            let failed = |error| StoreError::Offline(format!("S3: {}", cause(&error)));
            builder.build().map_err(failed)
        };
        let source = Arc::clone(build(builder.clone())?.credentials());
        let credentials = Arc::new(Lasting::new(env.clone(), source));
        let builder = builder.clone().with_credentials(credentials);
        Ok(Self {
            main: build(builder.clone())?,
            checksummed: build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?,
            single_delete: build(builder.clone().with_disable_bulk_delete(true))?,
        })
    }
}

pub(super) struct Bucket {
    clients: Reloading<Clients>,
    /// When `clients` was last reloaded, in units of [`RELOAD_SECONDS`].
    reloaded_at: AtomicU64,
    deletes_singly: AtomicBool,
    sends_checksums: AtomicBool,
    /// A directory bucket cannot start a listing at a key.
    is_express: bool,
    prefix: Path,
    sender: Sender,
}

/// Written by hand, because the client's `Debug` would print its credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl Bucket {
    pub(super) fn new(config: &S3Config, sender: Sender) -> Result<Self, StoreError> {
        // The HTTP client uses the process-wide TLS provider. An embedder may have installed one.
        drop(crate::tls::provider().install_default());
        let builder = config.builder.clone();
        let env = sender.env.clone();
        Ok(Self {
            clients: Reloading::new("the CA certificates of S3", move |_| {
                Clients::new(&env, &builder)
            })?,
            sends_checksums: AtomicBool::new(false),
            reloaded_at: AtomicU64::new(0),
            deletes_singly: is_on(&config.builder, Key::DisableBulkDelete).into(),
            is_express: is_on(&config.builder, Key::S3Express),
            prefix: config.prefix.clone(),
            sender,
        })
    }

    async fn clients(&self) -> Arc<Clients> {
        let env = &self.sender.env;
        let now = env.clock.monotonic().as_secs() / RELOAD_SECONDS;
        if self.reloaded_at.swap(now, Ordering::Relaxed) == now {
            return self.clients.get();
        }
        self.clients.reload_on(&*env.runtime).await
    }

    fn path(&self, name: &str) -> Path {
        self.prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }

    /// Adds checksums once the server has asked for one.
    async fn upload(
        &self,
        clients: &Clients,
        path: &Path,
        bytes: &Bytes,
        mode: PutMode,
    ) -> Result<PutResult, Error> {
        let put = async |client: &AmazonS3| {
            (client.put_opts(path, bytes.clone().into(), mode.clone().into())).await
        };
        if !self.sends_checksums.load(Ordering::Relaxed) {
            match put(&clients.main).await {
                Err(error)
                    if ["InvalidRequest", "MissingContentMD5"].contains(&&*cause(&error)) => {}
                outcome => return outcome,
            }
        }
        let outcome = put(&clients.checksummed).await;
        outcome.inspect(|_| self.sends_checksums.store(true, Ordering::Relaxed))
    }

    async fn delete_bulk(&self, names: &[String]) -> Result<(), StoreError> {
        let request = (
            "delete",
            names.first().map_or("", |it| it),
            PAGE_TIMEOUT_BYTES,
        );
        let clients = &self.clients().await;
        let sent = self.sender.send(request, |timeout| async move {
            let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
            let deleted = clients.main.delete_stream(stream::iter(paths).boxed());
            timeout.run(deleted.try_collect::<Vec<_>>()).await??;
            Ok(((), 0))
        });
        sent.await
    }

    async fn delete_one(&self, name: String) -> Result<(), StoreError> {
        let path = &self.path(&name);
        let clients = &self.clients().await;
        let sent = self
            .sender
            .send(("delete", &name, 0), |timeout| async move {
                match timeout.run(clients.single_delete.delete(path)).await? {
                    Err(error) if !is_missing(&error) => Err(error.into()),
                    _ => Ok(((), 0)),
                }
            });
        sent.await
    }
}

impl Objects for Bucket {
    fn put(&self, name: String, bytes: Bytes) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let (path, bytes, clients) = (&self.path(&name), &bytes, &self.clients().await);
            let sent = self
                .sender
                .send(("put", &name, bytes.len() as u64), |timeout| async move {
                    timeout
                        .run(self.upload(clients, path, bytes, PutMode::Overwrite))
                        .await??;
                    Ok(((), bytes.len()))
                });
            sent.await
        })
    }

    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool> {
        Box::pin(async move {
            let (path, bytes) = (&self.path(&name), &bytes);
            let request = ("put", &*name, bytes.len() as u64);
            let is_retry = &AtomicBool::new(false);
            let clients = &self.clients().await;
            let sent = self.sender.send(request, |timeout| async move {
                if is_retry.swap(true, Ordering::Relaxed)
                    && bytes.len() > LARGE_UPLOAD_BYTES
                    && timeout.run(clients.main.head(path)).await?.is_ok()
                {
                    return Ok((false, 0));
                }
                match timeout
                    .run(self.upload(clients, path, bytes, PutMode::Create))
                    .await?
                {
                    Ok(_) => Ok((true, bytes.len())),
                    Err(Error::AlreadyExists { .. }) => Ok((false, 0)),
                    Err(error) => Err(error.into()),
                }
            });
            sent.await
        })
    }

    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let (path, range) = (&self.path(&name), &range);
            let clients = &self.clients().await;
            // The timeout applies to each chunk, so a download may be slow while it makes progress.
            let sent = self.sender.send(("get", &name, 0), |timeout| async move {
                let options = GetOptions::new().with_range(Some(range.clone()));
                let response = match timeout.run(clients.main.get_opts(path, options)).await? {
                    Err(error) if is_missing(&error) => return Ok((None, 0)),
                    // The object ends before the range.
                    Err(error) if status(&error) == Some(416) => {
                        return Ok((Some(Bytes::new()), 0));
                    }
                    response => response?,
                };
                // Copy into an exactly sized buffer, so that no connection buffer stays pinned.
                let len = usize::try_from(response.range.end - response.range.start).unwrap_or(0);
                let (mut bytes, mut chunks) = (Vec::with_capacity(len), response.into_stream());
                while let Some(chunk) = timeout.run(chunks.try_next()).await?? {
                    bytes.extend_from_slice(&chunk);
                }
                Ok((Some(Bytes::from(bytes)), len))
            });
            sent.await
        })
    }

    fn list(&self, dir: String, after: String, token: Option<String>) -> StoreFuture<'_, Page> {
        Box::pin(async move {
            let prefix = format!("{}/", self.path(&dir));
            let prefix = prefix.trim_start_matches('/');
            let has_offset = !after.is_empty() && !self.is_express;
            let options = &PaginatedListOptions {
                offset: has_offset.then(|| format!("{prefix}{after}")),
                page_token: token,
                ..PaginatedListOptions::default()
            };
            let request = ("list", &*dir, PAGE_TIMEOUT_BYTES);
            let clients = &self.clients().await;
            let sent = self.sender.send(request, |timeout| async move {
                let page = clients.main.list_paginated(Some(prefix), options.clone());
                Ok((timeout.run(page).await??, 0))
            });
            let page = sent.await?;
            let objects = page.result.objects.iter();
            let objects =
                objects.filter_map(|it| Some((it.location.filename()?.to_owned(), it.size)));
            let (names, sizes) = objects.filter(|it| it.0 > after).unzip();
            Ok(Page {
                names,
                sizes,
                next: page.page_token.filter(|it| !it.is_empty()),
            })
        })
    }

    fn dirs(&self) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            let request = ("list", "the shards", PAGE_TIMEOUT_BYTES);
            let clients = &self.clients().await;
            let sent = self.sender.send(request, |timeout| async move {
                let listing = clients.main.list_with_delimiter(Some(&self.prefix));
                Ok((timeout.run(listing).await??.common_prefixes, 0))
            });
            let dirs = sent.await?;
            let names = dirs.iter().filter_map(Path::filename);
            Ok(names.map(str::to_owned).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let mut rejection = None;
            if !self.deletes_singly.load(Ordering::Relaxed) {
                // Servers that lack the request reject it in many ways.
                match self.delete_bulk(&names).await {
                    Err(StoreError::Offline(reason)) => rejection = Some(reason),
                    outcome => return outcome,
                }
            }
            let deletions = stream::iter(names).map(|name| self.delete_one(name));
            let deletions = deletions.buffer_unordered(CONCURRENCY);
            deletions.try_collect::<()>().await?;
            if let Some(error) = rejection {
                tracing::info!(error, "S3 rejects DeleteObjects; deleting one by one");
                self.deletes_singly.store(true, Ordering::Relaxed);
            }
            Ok(())
        })
    }
}
