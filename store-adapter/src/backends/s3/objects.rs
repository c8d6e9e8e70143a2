//! The requests that the store makes, and their implementation with `object_store`.

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, ObjectStore as _, PutMode};

use super::S3Config;
use crate::runtime::Clock;
use crate::store::{Requests, StoreError, StoreFuture};

/// Objects under a prefix. A write that fails may still happen, at any later time.
pub(super) trait Objects: Send + Sync + fmt::Debug {
    /// `false` if the name is taken, possibly by an earlier attempt of this very call.
    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool>;
    /// `None` if there is no such object. The range may be longer than the object.
    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>>;
    /// The objects of a directory whose names are greater than `after`, if that is not empty.
    fn list(&self, dir: String, after: String) -> StoreFuture<'_, Vec<String>>;
    /// The directories at the top.
    fn dirs(&self) -> StoreFuture<'_, Vec<String>>;
    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()>;
}

/// Only the error code of a response is shown: its body may repeat the request's credentials.
fn cause(error: &Error) -> String {
    let text = error.to_string();
    if let Some((code, _)) = text
        .split_once("<Code>")
        .and_then(|it| it.1.split_once('<'))
    {
        return code
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .take(64)
            .collect();
    }
    if let Some((_, status)) = text.split_once("status code: ") {
        return format!("HTTP {}", status.split(':').next().unwrap_or_default());
    }
    let last = std::iter::successors(error.source(), |&it| it.source()).last();
    last.map_or(text, ToString::to_string)
}

pub(super) struct Bucket {
    client: AmazonS3,
    prefix: Path,
    clock: Arc<dyn Clock>,
    requests: Arc<Requests>,
}

/// The client would show its credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl Bucket {
    pub(super) fn new(
        config: &S3Config,
        clock: Arc<dyn Clock>,
        requests: Arc<Requests>,
    ) -> Result<Self, StoreError> {
        // The HTTP client takes the provider of the process, which an embedder may have chosen.
        drop(crate::tls::provider().install_default());
        let client = config.builder.clone().build();
        Ok(Self {
            client: client
                .map_err(|error| StoreError::Offline(format!("S3: {}", cause(&error))))?,
            prefix: config.prefix.clone(),
            clock,
            requests,
        })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }

    /// `request` gives its outcome, and the bytes that it moved.
    fn counted<'a, T>(
        &'a self,
        (operation, name): (&'static str, String),
        request: impl Future<Output = Result<(T, usize), Error>> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let began = self.clock.monotonic();
            let outcome = request.await;
            let bytes = outcome.as_ref().ok().map(|it| it.1 as u64);
            self.requests.count(
                operation,
                self.clock.monotonic().saturating_sub(began),
                bytes,
            );
            outcome.map(|it| it.0).map_err(|error| {
                let cause = cause(&error);
                StoreError::Unavailable(format!("S3: failed to {operation} {name}: {cause}"))
            })
        })
    }
}

impl Objects for Bucket {
    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool> {
        let (path, len) = (self.path(&name), bytes.len());
        self.counted(("put", name), async move {
            match self
                .client
                .put_opts(&path, bytes.into(), PutMode::Create.into())
                .await
            {
                Err(Error::AlreadyExists { .. }) => Ok((false, 0)),
                outcome => outcome.map(|_| (true, len)),
            }
        })
    }

    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>> {
        let (path, options) = (self.path(&name), GetOptions::new().with_range(Some(range)));
        self.counted(("get", name), async move {
            let response = match self.client.get_opts(&path, options).await {
                Err(error @ Error::NotFound { .. }) if cause(&error) != "NoSuchBucket" => {
                    return Ok((None, 0));
                }
                response => response?,
            };
            // A copy of its own size, which pins no buffer of the connection.
            let len = usize::try_from(response.range.end - response.range.start).unwrap_or(0);
            let (mut bytes, mut chunks) = (Vec::with_capacity(len), response.into_stream());
            while let Some(chunk) = chunks.try_next().await? {
                bytes.extend_from_slice(&chunk);
            }
            Ok((Some(bytes.into()), len))
        })
    }

    fn list(&self, dir: String, after: String) -> StoreFuture<'_, Vec<String>> {
        let path = self.path(&dir);
        let all = match &*after {
            "" => self.client.list(Some(&path)),
            _ => self
                .client
                .list_with_offset(Some(&path), &path.clone().join(after)),
        };
        let names = all.map_ok(|it| it.location.filename().unwrap_or_default().to_owned());
        self.counted(
            ("list", dir),
            async move { Ok((names.try_collect().await?, 0)) },
        )
    }

    fn dirs(&self) -> StoreFuture<'_, Vec<String>> {
        self.counted(("list", "the shards".to_owned()), async move {
            let dirs = self
                .client
                .list_with_delimiter(Some(&self.prefix))
                .await?
                .common_prefixes;
            Ok((
                dirs.iter()
                    .filter_map(Path::filename)
                    .map(str::to_owned)
                    .collect(),
                0,
            ))
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let deleted = self.client.delete_stream(stream::iter(paths).boxed());
        self.counted(
            ("delete", names.into_iter().next().unwrap_or_default()),
            async move {
                deleted
                    .try_fold(((), 0), async |nothing, _| Ok(nothing))
                    .await
            },
        )
    }
}
