//! Fetches schemas from a Confluent-compatible registry, and caches them. It only reads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_cache::sync::Cache;
use serde_json::Value;

use crate::error::{Error, shorten};
use crate::frame::SchemaId;
use crate::schema::{Document, Reference, Schema, Source};

const CACHED_MAX: usize = 2_000;
/// How long a failed look-up is not repeated.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
/// The text of a schema and its references.
const SCHEMA_BYTES_MAX: usize = 2 << 20;
const REFERENCES_MAX: usize = 500;
const REFERENCE_DEPTH_MAX: usize = 32;
const CONCURRENT_REQUESTS: usize = 8;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

pub struct Response {
    pub status: u16,
    pub body: String,
}

pub trait Transport: Send + Sync {
    /// Sends a GET for a path under the registry's URL. Retries an outage for a limited time.
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Response, Error>>;
    fn monotonic(&self) -> Duration;
}

pub(crate) type LookUp = Result<Arc<Schema>, Error>;

#[derive(Clone)]
struct Entry {
    result: LookUp,
    fetched: Duration,
}

#[derive(Clone)]
pub struct Registry {
    transport: Arc<dyn Transport>,
    schemas: Arc<Cache<SchemaId, Entry>>,
    /// By their paths.
    references: Arc<Cache<String, Arc<Document>>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

/// Only the registry's own error codes prove that a schema is missing: a proxy's 404 does not.
fn parse(Response { status, body }: &Response, what: &str) -> Result<Arc<Document>, Error> {
    if *status == 200 {
        return serde_json::from_str(body).map_err(|_| {
            Error::Unavailable(format!(
                "its response for {what} is not a schema; check the URL"
            ))
        });
    }
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let failed = |advice| format!("HTTP {status} for {what}; check the {advice}");
    Err(match (status, json["error_code"].as_u64()) {
        (404, Some(40401..=40403)) => Error::NotFound(what.to_owned()),
        (404, _) => Error::Unavailable(failed("URL and its path")),
        (401, _) => Error::Rejected(failed("credentials")),
        // Some registries respond so to an ID that does not exist.
        (403, _) => Error::Rejected(failed("rights or, for integer keys, set the key format")),
        _ => Error::Rejected(failed("URL")),
    })
}

fn versions_path(subject: &str) -> String {
    format!(
        "/subjects/{}/versions",
        utf8_percent_encode(subject, RESERVED)
    )
}

impl Registry {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self {
            transport,
            schemas: Arc::new(Cache::new(CACHED_MAX)),
            references: Arc::new(Cache::new(CACHED_MAX)),
        }
    }

    fn is_stale(&self, entry: &Entry) -> bool {
        entry.result.is_err() && self.transport.monotonic() > entry.fetched + FAILURE_LIFETIME
    }

    pub(crate) fn cached(&self, id: SchemaId) -> Option<LookUp> {
        Some(
            self.schemas
                .get(&id)
                .filter(|it| !self.is_stale(it))?
                .result,
        )
    }

    /// Concurrent callers share one look-up.
    pub fn schema(&self, id: SchemaId) -> BoxFuture<'_, Result<Arc<Schema>, Error>> {
        Box::pin(async move {
            self.schemas.remove_if(&id, |it| self.is_stale(it));
            let look_up = async {
                let result = self.fetch(id).await;
                Ok(Entry {
                    result,
                    fetched: self.transport.monotonic(),
                })
            };
            self.schemas.get_or_insert_async(&id, look_up).await?.result
        })
    }

    /// The ID of a subject's latest version.
    pub(crate) async fn latest(&self, subject: &str) -> Result<u32, Error> {
        let path = versions_path(subject) + "/latest";
        let latest = self.get(&path, &format!("subject {subject}")).await?;
        latest
            .id
            .ok_or_else(|| Error::Invalid(format!("subject {subject} has no schema ID")))
    }

    async fn get(&self, path: &str, what: &str) -> Result<Arc<Document>, Error> {
        parse(&self.transport.get(path).await?, &shorten(what))
    }

    async fn fetch(&self, id: SchemaId) -> LookUp {
        let kind = if matches!(id, SchemaId::Guid(_)) {
            "guids"
        } else {
            "ids"
        };
        let document = match self
            .get(&format!("/schemas/{kind}/{id}"), &format!("schema {id}"))
            .await
        {
            // Most registries lack the route for GUIDs. This one is up if it knows about IDs.
            Err(Error::Unavailable(_)) if kind == "guids" && self.lacks_guids().await => {
                return Err(Error::NotFound(format!("schema {id}, and no GUIDs at all")));
            }
            result => result?,
        };
        let mut sources = Vec::new();
        let root = Source {
            name: String::new(),
            document,
        };
        self.collect(root, 0, &mut sources)
            .await
            .map_err(|error| match error {
                error if error.is_registry_failure() => error,
                Error::NotFound(it) => Error::NotFound(format!("{it}, which schema {id} needs")),
                error => Error::Invalid(format!("schema {id}: {error}")),
            })?;
        Ok(Arc::new(Schema::new(id, sources)))
    }

    async fn lacks_guids(&self) -> bool {
        let by_id = self.get(&format!("/schemas/ids/{}", i32::MAX), "").await;
        let by_guid = format!("/schemas/guids/{}", uuid::Uuid::nil());
        matches!(by_id, Err(Error::NotFound(_)))
            && self.transport.get(&by_guid).await.is_ok_and(|it| {
                it.status == 404 && matches!(parse(&it, ""), Err(Error::Unavailable(_)))
            })
    }

    async fn referenced(&self, reference: &Reference) -> Result<Source, Error> {
        let Reference {
            name,
            subject,
            version,
        } = reference;
        let path = format!("{}/{version}?deleted=true", versions_path(subject));
        let what = format!("version {version} of subject {subject}");
        let fetch = self.get(&path, &what);
        // Version -1 is the latest, which changes.
        let document = if *version < 0 {
            fetch.await?
        } else {
            self.references.get_or_insert_async(&path, fetch).await?
        };
        Ok(Source {
            name: name.clone(),
            document,
        })
    }

    /// Adds the references of `source` to `all`, and then `source`.
    fn collect<'a>(
        &'a self,
        source: Source,
        depth: usize,
        all: &'a mut Vec<Source>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let exceeded = |limit: &str| Err(Error::Invalid(format!("it has more than {limit}")));
            let references = source.document.references.as_deref().unwrap_or_default();
            if depth > REFERENCE_DEPTH_MAX {
                return exceeded("32 levels of references, or a cycle");
            }
            if all.len().max(references.len()) > REFERENCES_MAX {
                return exceeded("500 references");
            }
            for some in references.chunks(CONCURRENT_REQUESTS) {
                let requests: Vec<_> = some.iter().map(|it| self.referenced(it)).collect();
                for referenced in join_all(requests).await {
                    let referenced = referenced?;
                    if all.iter().all(|it| it.name != referenced.name) {
                        self.collect(referenced, depth + 1, all).await?;
                    }
                }
            }
            all.push(source);
            if all.iter().map(|it| it.document.schema.len()).sum::<usize>() > SCHEMA_BYTES_MAX {
                return exceeded("2 MiB of text");
            }
            Ok(())
        })
    }
}
