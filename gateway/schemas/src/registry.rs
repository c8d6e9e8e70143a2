//! Fetches schemas from a Confluent-compatible registry, and caches them. It only reads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_cache::sync::Cache;
use serde_json::Value;

use crate::error::{Error, shorten};
use crate::frame::SchemaId;
use crate::schema::{Document, Reference, Schema, Source};

const CACHED_MAX: usize = 2_000;
/// How long a failed look-up is not repeated.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
/// How long a schema is used before it is checked again. A registry that is reset reuses its IDs.
const LIFETIME: Duration = Duration::from_secs(30);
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
    /// Sends a GET for a path under the registry's URL. With `waits`, it retries an outage for a
    /// limited time.
    fn get<'a>(&'a self, path: &'a str, waits: bool) -> BoxFuture<'a, Result<Response, Error>>;
    fn monotonic(&self) -> Duration;
}

pub(crate) type LookUp = Result<Arc<Schema>, Error>;

/// An ID and a subject.
type Key = (SchemaId, String);

#[derive(Clone)]
struct Entry<T> {
    result: Result<T, Error>,
    fetched: Duration,
}

#[derive(Clone)]
pub struct Registry {
    transport: Arc<dyn Transport>,
    schemas: Arc<Cache<Key, Entry<Arc<Schema>>>>,
    /// By their paths.
    references: Arc<Cache<String, Entry<Arc<Document>>>>,
    replaced: Arc<Mutex<Option<SchemaId>>>,
    /// No cached schema is checked before this time, because the last check has failed.
    paused_until: Arc<Mutex<Duration>>,
    /// Whether requests wait for the end of an outage. The check of a cached schema does not.
    waits: bool,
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
            // The transport has cut it short.
            if body.len() > SCHEMA_BYTES_MAX {
                return Error::Invalid(format!("{what} has more than 2 MiB of text"));
            }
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

/// A subject without a context is in that of `parent`, which is `:.CONTEXT:NAME` if it has one.
fn qualify(subject: &str, parent: &str) -> String {
    let context = parent.strip_prefix(":.").and_then(|it| it.split_once(':'));
    match context {
        Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
        _ => subject.to_owned(),
    }
}

impl Registry {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self {
            transport,
            schemas: Arc::new(Cache::new(CACHED_MAX)),
            references: Arc::new(Cache::new(CACHED_MAX)),
            replaced: Arc::default(),
            paused_until: Arc::default(),
            waits: true,
        }
    }

    fn is_stale<T>(&self, entry: &Entry<T>) -> bool {
        let lifetime = entry.result.as_ref().map_or(FAILURE_LIFETIME, |_| LIFETIME);
        self.transport.monotonic() > entry.fetched + lifetime
    }

    fn entry<T>(&self, result: Result<T, Error>) -> Entry<T> {
        let fetched = self.transport.monotonic();
        Entry { result, fetched }
    }

    pub(crate) fn cached(&self, id: SchemaId, subject: String) -> Option<LookUp> {
        let entry = self.schemas.get(&(id, subject));
        Some(entry.filter(|it| !self.is_stale(it))?.result)
    }

    pub(crate) fn take_replaced(&self) -> Option<SchemaId> {
        self.replaced.lock().take()
    }

    /// The subject selects the ID's context. Concurrent callers share one look-up.
    pub fn schema(&self, id: SchemaId, subject: String) -> BoxFuture<'_, LookUp> {
        Box::pin(async move {
            let key = (id, subject);
            if let Some(Entry {
                result: Ok(old), ..
            }) = self.schemas.get(&key).filter(|it| self.is_stale(it))
            {
                let schema = self.check_again(id, &key.1, old).await;
                self.schemas.insert(key, self.entry(Ok(schema.clone())));
                return Ok(schema);
            }
            self.schemas.remove_if(&key, |it| self.is_stale(it));
            let look_up = async { Ok(self.entry(self.fetch(id, &key.1).await)) };
            self.schemas
                .get_or_insert_async(&key, look_up)
                .await?
                .result
        })
    }

    /// A cached schema stays in use unless the registry has another one with its ID.
    async fn check_again(&self, id: SchemaId, subject: &str, old: Arc<Schema>) -> Arc<Schema> {
        if self.transport.monotonic() < *self.paused_until.lock() {
            return old;
        }
        let impatient = Self {
            waits: false,
            ..self.clone()
        };
        match impatient.fetch(id, subject).await {
            Ok(new) if new.is_same(&old) != Ok(true) => {
                *self.replaced.lock() = Some(id);
                new
            }
            Err(Error::Unavailable(_)) => {
                *self.paused_until.lock() = self.transport.monotonic() + LIFETIME;
                old
            }
            _ => old,
        }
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
        parse(&self.transport.get(path, self.waits).await?, &shorten(what))
    }

    async fn fetch(&self, id: SchemaId, subject: &str) -> LookUp {
        let what = format!("schema {id}");
        let document = if let SchemaId::Guid(_) = id {
            match self.get(&format!("/schemas/guids/{id}"), &what).await {
                // Most registries lack the route for GUIDs. This one is up if it knows about IDs.
                Err(Error::Unavailable(_)) if self.lacks_guids().await => {
                    return Err(Error::NotFound(format!("{what}, and no GUIDs at all")));
                }
                result => result?,
            }
        } else {
            let path = format!("/schemas/ids/{id}");
            let query = format!("{path}?subject={}", utf8_percent_encode(subject, RESERVED));
            match self.get(&query, &what).await {
                // The records may follow another naming strategy.
                Err(Error::NotFound(_)) if !subject.starts_with(":.") => {
                    self.get(&path, &what).await?
                }
                result => result?,
            }
        };
        let mut sources = Vec::new();
        let root = Source {
            name: String::new(),
            document,
        };
        self.collect(root, subject, 0, &mut sources)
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
            && self
                .transport
                .get(&by_guid, self.waits)
                .await
                .is_ok_and(|it| {
                    it.status == 404 && matches!(parse(&it, ""), Err(Error::Unavailable(_)))
                })
    }

    async fn referenced(&self, reference: &Reference, parent: &str) -> Result<Source, Error> {
        let Reference { name, version, .. } = reference;
        let subject = qualify(&reference.subject, parent);
        let path = format!("{}/{version}?deleted=true", versions_path(&subject));
        let what = format!("version {version} of subject {subject}");
        // Version -1 is the latest, which changes. A check must not trust an earlier answer.
        self.references
            .remove_if(&path, |it| *version < 0 || !self.waits || self.is_stale(it));
        let fetch = async { Ok(self.entry(Ok(self.get(&path, &what).await?))) };
        let document = self
            .references
            .get_or_insert_async(&path, fetch)
            .await?
            .result?;
        Ok(Source {
            name: name.clone(),
            document,
        })
    }

    /// Adds the references of `source` to `all`, and then `source`.
    fn collect<'a>(
        &'a self,
        source: Source,
        subject: &'a str,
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
            let own = source.document.subject.as_deref();
            let parent = qualify(own.unwrap_or(subject), subject);
            for some in references.chunks(CONCURRENT_REQUESTS) {
                let requests: Vec<_> = some.iter().map(|it| self.referenced(it, &parent)).collect();
                for (referenced, reference) in join_all(requests).await.into_iter().zip(some) {
                    let referenced = referenced?;
                    if all.iter().all(|it| it.name != referenced.name) {
                        let subject = qualify(&reference.subject, &parent);
                        self.collect(referenced, &subject, depth + 1, all).await?;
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// A registry with one schema.
    #[derive(Default)]
    struct State {
        seconds: u64,
        status: u16,
        kind: &'static str,
        requests: usize,
    }

    impl Transport for Mutex<State> {
        fn get<'a>(&'a self, _: &'a str, _: bool) -> BoxFuture<'a, Result<Response, Error>> {
            let mut state = self.lock();
            state.requests += 1;
            let body = serde_json::json!({ "schema": "\"int\"", "schemaType": state.kind });
            let status = state.status;
            let body = body.to_string();
            Box::pin(async move { Ok(Response { status, body }) })
        }

        fn monotonic(&self) -> Duration {
            Duration::from_secs(self.lock().seconds)
        }
    }

    #[test]
    fn a_cached_schema_is_checked_again_and_survives_an_outage() {
        let state = Arc::new(Mutex::new(State::default()));
        let registry = Registry::new(state.clone());
        let id = SchemaId::Number(1);
        for (seconds, status, kind, expected, requests) in [
            (0, 200, "AVRO", "AVRO", 1),
            (30, 200, "JSON", "AVRO", 1),
            (31, 401, "JSON", "AVRO", 2),
            (62, 200, "JSON", "JSON", 3),
        ] {
            let earlier = state.lock().requests;
            *state.lock() = State {
                seconds,
                status,
                kind,
                requests: earlier,
            };
            let schema = registry.schema(id, "s".to_owned()).now_or_never().unwrap();
            assert_eq!(schema.unwrap().format(), expected);
            assert_eq!(state.lock().requests, requests);
            assert_eq!(registry.take_replaced().is_some(), expected == "JSON");
        }
        // During an outage, only one check may delay the caller.
        let look_up = |subject: &str| registry.schema(id, subject.to_owned()).now_or_never();
        look_up("t").unwrap().unwrap();
        state.lock().seconds = 100;
        state.lock().status = 404;
        assert!(look_up("s").unwrap().is_ok() && look_up("t").unwrap().is_ok());
        assert_eq!(state.lock().requests, 5);
    }
}
