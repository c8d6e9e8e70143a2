//! Connects to a schema registry, with the properties of Confluent's clients.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use gateway_schemas::{self as schemas, HAS_FORMATS, Registry, Response, Transport};
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION};
use percent_encoding::percent_decode_str;

use super::oauth::OAuth;
use super::{Properties, Security, Tls};
use crate::error::ClientError;
use crate::{Client, ConnectOptions, http};

const PREFIX: &str = "schema.registry.";
const ISSUER: &str = "bearer.auth.issuer.endpoint.url";
const HEADERS: [(&str, &str); 2] = [
    ("target-sr-cluster", "bearer.auth.logical.cluster"),
    ("confluent-identity-pool-id", "bearer.auth.identity.pool.id"),
];

/// The registry settings of a properties file.
#[derive(Default)]
pub(super) struct Access {
    urls: Vec<String>,
    tls: Option<Tls>,
    headers: Vec<(&'static str, String)>,
    oauth: Option<OAuth>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// Splits a list of URLs, and removes their `USER:PASSWORD`.
fn parse_urls(list: &str) -> Result<(Vec<String>, Option<String>)> {
    let mut user_info = None;
    let urls = list.split(',').map(|url| {
        let (scheme, mut rest) = url.trim().split_once("://").unwrap_or_default();
        if let Some((user, address)) = rest.rsplit_once('@') {
            (user_info, rest) = (
                Some(percent_decode_str(user).decode_utf8_lossy().into()),
                address,
            );
        }
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        ensure!(!url.contains(['?', '#']), "the URL must have no query");
        http::parse_url(&url).map(|_| url)
    });
    Ok((urls.collect::<Result<_>>()?, user_info))
}

impl Access {
    /// `None` if the file has no such settings.
    pub(super) fn read(all: &Properties) -> Option<Result<Arc<Self>, String>> {
        // A key with the prefix comes later, and so replaces one without.
        let own = all.0.iter().filter_map(|(key, value)| {
            let is_auth = key.starts_with("basic.auth.") || key.starts_with("bearer.auth.");
            let key = key.strip_prefix(PREFIX).or(is_auth.then_some(key))?;
            Some((key.to_owned(), value.clone()))
        });
        let own = Some(Properties(own.collect())).filter(|it| !it.0.is_empty())?;
        Some(
            Self::new(&own)
                .map(Arc::new)
                .map_err(|it| format!("{it:#}")),
        )
    }

    fn new(own: &Properties) -> Result<Self> {
        let (urls, in_url) = own
            .get(&["url"])
            .map(parse_urls)
            .transpose()?
            .unwrap_or_default();
        let required = |key: &str| own.get(&[key]).with_context(|| format!("set {key}"));
        let source = |kind| {
            own.get(&[&format!("{kind}.auth.credentials.source")])
                .map(str::to_uppercase)
        };
        let user_info = match source("basic").as_deref() {
            Some("USER_INFO") => Some(required("basic.auth.user.info")?.to_owned()),
            None | Some("URL") => in_url.or(own.get(&["basic.auth.user.info"]).map(str::to_owned)),
            Some(_) => bail!("basic.auth.credentials.source must be USER_INFO or URL"),
        };
        let (token, oauth) = match source("bearer").as_deref() {
            None => (own.get(&["bearer.auth.token"]), None),
            Some("STATIC_TOKEN") => (Some(required("bearer.auth.token")?), None),
            Some("OAUTHBEARER") => {
                let settings = [
                    ("token.endpoint.url", required(ISSUER)?),
                    ("client.id", required("bearer.auth.client.id")?),
                    ("client.secret", required("bearer.auth.client.secret")?),
                    ("scope", own.get(&["bearer.auth.scope"]).unwrap_or_default()),
                ];
                let settings =
                    settings.map(|it| (format!("sasl.oauthbearer.{}", it.0), it.1.to_owned()));
                let mut oauth = OAuth::new(&Properties(settings.into()), own)?;
                oauth.url_key = ISSUER;
                (None, Some(oauth))
            }
            Some(_) => bail!("bearer.auth.credentials.source must be STATIC_TOKEN or OAUTHBEARER"),
        };
        ensure!(
            user_info.is_none() || (token.is_none() && oauth.is_none()),
            "basic and bearer authentication are both set; remove one"
        );
        let basic = user_info.map(|it| format!("Basic {}", STANDARD.encode(it)));
        let authorization = basic.or(token.map(|it| format!("Bearer {it}")));
        let headers = HEADERS
            .iter()
            .filter_map(|it| Some((it.0, own.get(&[it.1])?.to_owned())));
        let tls = own
            .0
            .keys()
            .any(|it| it.starts_with("ssl."))
            .then(|| Tls::for_registry(own));
        Ok(Self {
            urls,
            tls: tls.transpose().map_err(Error::msg)?,
            headers: headers
                .chain(authorization.map(|it| ("authorization", it)))
                .collect(),
            oauth,
        })
    }

    fn of(security: Option<&Security>) -> Result<Arc<Self>> {
        let access = security.and_then(|it| it.registry.clone()).transpose();
        Ok(access.map_err(Error::msg)?.unwrap_or_default())
    }
}

/// The registry at `urls`, or else that of the properties file. `none` selects no registry.
pub fn open(urls: Option<&str>, connect: &ConnectOptions) -> Result<Option<Registry>, ClientError> {
    let select = || -> Result<Vec<String>> {
        if urls == Some("none") || (urls.is_none() && !HAS_FORMATS) {
            return Ok(Vec::new());
        }
        ensure!(HAS_FORMATS, "this build lacks the Cargo feature `schemas`");
        let access = Access::of(connect.security.as_ref())?;
        match urls.map(parse_urls).transpose()? {
            // Reports and process lists show the command line.
            Some((_, Some(_))) => {
                bail!("move the URL's password to basic.auth.user.info in a properties file")
            }
            Some((urls, None)) => Ok(urls),
            None => Ok(access.urls.clone()),
        }
    };
    let urls = select().map_err(|it| {
        ClientError::Usage(format!(
            "invalid schema registry settings: {it:#}; the URL `none` ignores them"
        ))
    })?;
    Ok((!urls.is_empty()).then(|| {
        Registry::new(Arc::new(Http {
            urls,
            current: AtomicUsize::new(0),
            connect: connect.clone(),
            client: OnceLock::new(),
            default_tls: OnceLock::new(),
        }))
    }))
}

struct Http {
    urls: Vec<String>,
    /// The URL that is in use until it fails.
    current: AtomicUsize,
    connect: ConnectOptions,
    /// Only for its clock, its timeout and its settings. It needs a runtime.
    client: OnceLock<Client>,
    default_tls: OnceLock<Result<Tls, String>>,
}

impl Http {
    /// Follows no redirect, so that the credentials go to no other host.
    async fn send(&self, client: &Client, url: &str) -> Result<Response> {
        let access = Access::of(Some(&client.security.current().await))?;
        let accepted = "application/vnd.schemaregistry.v1+json, application/json";
        let mut head = Request::get("/").header(ACCEPT, accepted);
        for (name, value) in &access.headers {
            head = head.header(*name, value);
        }
        if let Some(oauth) = &access.oauth {
            head = head.header(
                AUTHORIZATION,
                format!("Bearer {}", oauth.token(client).await?),
            );
        }
        let (url, mut tls) = (http::parse_url(url)?, access.tls.clone());
        if tls.is_none() && url.scheme_str() == Some("https") {
            let default = self
                .default_tls
                .get_or_init(|| Tls::for_registry(&Properties::default()));
            tls = Some(default.clone().map_err(Error::msg)?);
        }
        let response = http::send_to_url(&url, tls.as_ref(), (head, String::new())).await?;
        let status = response.status;
        if let (401, Some(oauth)) = (status, &access.oauth) {
            oauth.cache.refresh_soon();
        }
        ensure!(
            !matches!(status, 408 | 429 | 500..),
            "HTTP {status} from {url}"
        );
        Ok(Response {
            status,
            body: response.body,
        })
    }
}

impl Transport for Http {
    fn get<'a>(
        &'a self,
        path: &'a str,
        waits: bool,
    ) -> BoxFuture<'a, Result<Response, schemas::Error>> {
        Box::pin(async move {
            let client = self.client.get_or_init(|| Client::new(&self.connect));
            let (retry, mut backoff) = (client.retry(), Duration::from_millis(50));
            // A silent server leaves time for the next one.
            let timeout = client.timeout() / if self.urls.len() > 1 { 2 } else { 1 };
            let mut others = self.urls.len() - 1;
            let mut attempts = 0;
            loop {
                attempts += 1;
                let index = self.current.load(Ordering::Relaxed);
                let url = self.urls[index].clone() + path;
                let reason = tokio::select! {
                    result = Box::pin(self.send(client, &url)) => match result {
                        // Another server may already have a new schema.
                        Ok(response) if response.status == 404 && others > 0 => {
                            others -= 1;
                            format!("HTTP 404 from {url}")
                        }
                        Ok(response) => return Ok(response),
                        Err(error) => format!("{error:#}"),
                    },
                    () = client.sleep(timeout) => format!("{url} timed out after {timeout:?}"),
                };
                self.current
                    .store((index + 1) % self.urls.len(), Ordering::Relaxed);
                if retry.is_expired() || (!waits && attempts >= self.urls.len()) {
                    return Err(schemas::Error::Unavailable(reason));
                }
                client.sleep(backoff).await;
                backoff = (backoff * 2).min(timeout / 8);
            }
        })
    }

    fn monotonic(&self) -> Duration {
        self.client.get().map_or(Duration::ZERO, Client::monotonic)
    }
}
