//! The admin port's identity provider: OpenID Connect with discovery, the authorization code flow
//! and refresh tokens. Its keys are loaded, and its tokens verified, as for OAUTHBEARER.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin_api::provider::{Attempt, Denial, Person, Provider, Renewal, SignedIn};
use anyhow::{Context as _, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;
use store_adapter::runtime::reload::Reloading;
use store_adapter::runtime::{BoxFuture, Env};

use super::bearer::UnknownKey;
use super::issuer::Issuer;
use crate::client::http::download;
use crate::client::security::{call_provider, encode_form, sanitize, url_encode};
use crate::config::security::SecurityConfig;
use crate::config::security::oidc::{OidcConfig, is_protected};

const TIMEOUT: Duration = Duration::from_secs(8);
const DISCOVERY_PAUSE: Duration = Duration::from_secs(2);
const NAME_CHARS_MAX: usize = 200;
/// Requested by default, if the provider lists them.
const SCOPES: [&str; 4] = ["profile", "email", "groups", "offline_access"];

/// The provider's discovery document.
#[derive(Deserialize)]
struct Endpoints {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Endpoints {
    fn default_scopes(&self) -> Vec<&str> {
        // Keycloak refreshes without that scope, and ends a person's own session if it is asked.
        let mut url = self.token_endpoint.iter();
        let is_keycloak = url.any(|it| it.ends_with("/protocol/openid-connect/token"));
        let mut scopes = SCOPES.to_vec();
        scopes.retain(|scope| self.scopes_supported.iter().any(|it| it == scope));
        scopes.retain(|it| !(is_keycloak && *it == "offline_access"));
        scopes
    }
}

struct Discovered {
    endpoints: Endpoints,
    keys: Arc<Issuer>,
}

pub(crate) struct Oidc {
    config: Arc<OidcConfig>,
    env: Env,
    discovered: OnceLock<Discovered>,
    /// Why discovery has failed, or the provider has rejected this client.
    problem: Mutex<Option<String>>,
}

impl std::fmt::Debug for Oidc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Oidc")
    }
}

fn invalid(error: impl Into<anyhow::Error>) -> Denial {
    Denial::Invalid(format!("{:#}", error.into()))
}

fn unavailable(error: impl Into<anyhow::Error>) -> Denial {
    Denial::Unavailable(format!("{:#}", error.into()))
}

fn subject(claims: &Value) -> Result<&str> {
    let subject = claims["sub"].as_str().filter(|it| !it.is_empty());
    subject.context("the token has no sub claim")
}

/// People can often choose their names, so the subject is added.
fn name(claims: &Value) -> Result<Arc<str>> {
    let subject = subject(claims)?;
    let texts = ["preferred_username", "email", "name"].map(|it| claims[it].as_str());
    let name = (texts.into_iter().flatten()).find(|it| !it.is_empty());
    Ok(match name.filter(|it| *it != subject) {
        Some(name) => format!("{name:.NAME_CHARS_MAX$} ({subject:.255})").into(),
        None => format!("{subject:.255}").into(),
    })
}

fn sha256(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}

fn nonce(attempt: &Attempt) -> String {
    sha256(&format!("nonce {}", attempt.seed))
}

fn verifier(attempt: &Attempt) -> String {
    sha256(&format!("verifier {}", attempt.seed))
}

fn millis(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

impl Oidc {
    pub(crate) fn of(security: &SecurityConfig, env: &Env) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            config: security.oidc.clone()?,
            env: env.clone(),
            discovered: OnceLock::new(),
            problem: Mutex::default(),
        }))
    }

    async fn in_time<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let result = self.env.within(TIMEOUT, Box::pin(call)).await;
        result.with_context(|| format!("no response within {TIMEOUT:?}"))?
    }

    async fn discover(&self) -> Result<Discovered> {
        let OidcConfig { issuer, tokens, .. } = &*self.config;
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let text = self
            .in_time(download(&url, &tokens.ssl))
            .await
            .context(url.clone())?;
        let endpoints: Endpoints = serde_json::from_str(&text).context(url)?;
        let named = &endpoints.issuer;
        ensure!(
            named == issuer,
            "it calls itself {named:?}; set admin.oidc.issuer to that"
        );
        let for_browsers = [&endpoints.authorization_endpoint, &endpoints.token_endpoint];
        ensure!(
            !self.has_client() || for_browsers.iter().all(|it| it.is_some()),
            "it has no authorization or token endpoint; unset admin.oidc.client.id"
        );
        let urls = for_browsers
            .into_iter()
            .chain([&endpoints.userinfo_endpoint])
            .flatten();
        for url in urls.chain([&endpoints.jwks_uri]) {
            ensure!(is_protected(url), "its endpoint {url:?} does not use HTTPS");
        }
        let mut tokens = tokens.clone();
        tokens.url.clone_from(&endpoints.jwks_uri);
        let keys = Issuer::new(&tokens, &self.env.clock);
        keys.load().await.context("failed to load the JWKS")?;
        Ok(Discovered { endpoints, keys })
    }

    fn discovered(&self) -> Result<&Discovered, Denial> {
        // Anyone may see this, so the cause is only in the log and the health check.
        (self.discovered.get()).ok_or_else(|| Denial::Unavailable("see the log".to_owned()))
    }

    fn client_id(&self) -> &str {
        self.config.client_id.as_deref().unwrap_or_default()
    }

    /// The JSON object that an endpoint returns. `secrets` are kept out of errors.
    async fn call(
        &self,
        url: &str,
        authorization: Option<String>,
        form: Option<String>,
        secrets: &[&str],
    ) -> Result<Value, Denial> {
        let response = self.in_time(call_provider(url, authorization, form)).await;
        let response = response.map_err(unavailable)?;
        let json: Value = serde_json::from_str(&response.body).unwrap_or_default();
        let texts = ["error", "error_description"].map(|it| json[it].as_str().unwrap_or_default());
        let reason = format!(
            "{url} responded with HTTP {} {}",
            response.status,
            texts.join(" ")
        );
        let reason = sanitize(&reason, secrets);
        match response.status {
            200 if json.is_object() => {
                *self.problem.lock() = None;
                Ok(json)
            }
            // As while its secret is replaced. That says nothing about the person.
            _ if ["invalid_client", "unauthorized_client"].contains(&texts[0]) => {
                *self.problem.lock() = Some(reason.clone());
                Err(Denial::Unavailable(reason))
            }
            400..=403 => Err(Denial::Invalid(reason)),
            _ => Err(Denial::Unavailable(reason)),
        }
    }

    /// Asks the token endpoint.
    async fn tokens(&self, fields: &[(&str, &str)], grant: &str) -> Result<Value, Denial> {
        let endpoints = &self.discovered()?.endpoints;
        let secret = self.config.client_secret.as_ref().map(Reloading::get);
        let secret = secret.as_deref().map(String::as_str);
        let methods = endpoints.token_endpoint_auth_methods_supported.as_ref();
        let is_basic = methods.is_none_or(|it| it.iter().any(|it| it == "client_secret_basic"));
        let mut fields = fields.to_vec();
        let basic = secret
            .filter(|_| is_basic)
            .map(|secret| STANDARD.encode([self.client_id(), secret].map(url_encode).join(":")));
        if basic.is_none() {
            fields.push(("client_id", self.client_id()));
            fields.extend(secret.map(|it| ("client_secret", it)));
        }
        let secrets = [Some(grant), secret, basic.as_deref()].map(Option::unwrap_or_default);
        let authorization = basic.as_ref().map(|it| format!("Basic {it}"));
        let url = endpoints.token_endpoint.as_deref().unwrap_or_default();
        self.call(url, authorization, Some(encode_form(&fields)), &secrets)
            .await
    }

    async fn id_claims(&self, token: &str) -> Result<Value, Denial> {
        let keys = &self.discovered()?.keys;
        let audience = [self.client_id().to_owned()];
        let mut verified = keys.claims(token, &audience);
        // Some providers sign with a key as soon as they publish it.
        if verified
            .as_ref()
            .is_err_and(anyhow::Error::is::<UnknownKey>)
        {
            keys.load().await.map_err(unavailable)?;
            verified = keys.claims(token, &audience);
        }
        let (claims, _) = verified.map_err(invalid)?;
        if claims.get("azp").is_some_and(|it| it != self.client_id()) {
            return Err(invalid(anyhow!(
                "the ID token was issued to another client"
            )));
        }
        Ok(claims)
    }

    /// `claims` have the subject. Many providers give the roles only at their userinfo endpoint.
    async fn confirm(&self, mut claims: Value, tokens: &Value) -> Result<Person, Denial> {
        let until_ms = self
            .env
            .clock
            .wall_ms()
            .saturating_add(millis(self.config.max_age));
        let subject = subject(&claims).map_err(invalid)?.to_owned();
        let url = self.discovered()?.endpoints.userinfo_endpoint.as_ref();
        if self.config.roles_of(&claims).is_none()
            && (url.is_some() || tokens["id_token"].is_null())
        {
            let url = url.ok_or_else(|| invalid(anyhow!("the provider sent no ID token")))?;
            let token = tokens["access_token"].as_str().unwrap_or_default();
            let info = self
                .call(url, Some(format!("Bearer {token}")), None, &[token])
                .await?;
            if info["sub"] != subject {
                return Err(invalid(anyhow!(
                    "the userinfo endpoint names another subject"
                )));
            }
            for (name, value) in info.as_object().into_iter().flatten() {
                claims[name] = value.clone();
            }
        }
        self.person(&claims, until_ms).map_err(invalid)
    }

    fn person(&self, claims: &Value, until_ms: i64) -> Result<Person> {
        Ok(Person {
            name: name(claims)?,
            role: self.config.role(claims),
            until_ms,
        })
    }

    /// The provider is not asked about a bearer token, so only its age limits a withdrawn role.
    fn bearer(&self, keys: &Issuer, token: &str) -> Result<Person> {
        let (claims, lifetime) = keys.claims(token, &self.config.tokens.audiences)?;
        let now_ms = self.env.clock.wall_ms();
        let issued = Duration::try_from_secs_f64(claims["iat"].as_f64().unwrap_or_default())?;
        let latest = Duration::from_secs(self.config.tokens.skew_seconds);
        ensure!(
            millis(issued) <= now_ms + millis(latest),
            "the token's iat claim is in the future"
        );
        let max_age = self.config.max_age;
        let stale_ms = millis(issued).min(now_ms).saturating_add(millis(max_age));
        ensure!(
            now_ms < stale_ms,
            "the token is older than admin.oidc.max.age.ms ({max_age:?}); get a new one"
        );
        self.person(
            &claims,
            stale_ms.min(now_ms.saturating_add(millis(lifetime))),
        )
    }
}

impl Provider for Oidc {
    fn follow(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let discovered = loop {
                match self.discover().await {
                    Ok(discovered) => break self.discovered.get_or_init(|| discovered),
                    Err(error) => {
                        let problem = format!("failed to reach the identity provider: {error:#}");
                        if self.problem.lock().replace(problem.clone()).as_ref() != Some(&problem) {
                            tracing::warn!("{problem}; retrying");
                        }
                    }
                }
                self.env.clock.sleep(DISCOVERY_PAUSE).await;
            };
            *self.problem.lock() = None;
            tracing::info!(issuer = self.config.issuer, "reached the identity provider");
            discovered.keys.follow().await;
        })
    }

    fn problem(&self) -> Option<String> {
        let own = self.problem.lock().clone();
        let keys = || match self.discovered.get() {
            Some(discovered) => discovered.keys.problem.lock().clone(),
            None => Some("the identity provider has not responded yet".to_owned()),
        };
        (own.or_else(keys)).or_else(|| self.config.client_secret.as_ref()?.error())
    }

    fn has_client(&self) -> bool {
        self.config.client_id.is_some()
    }

    fn verify(&self, token: &str) -> Result<Person, Denial> {
        self.bearer(&self.discovered()?.keys, token)
            .map_err(invalid)
    }

    fn sign_in_url(&self, attempt: &Attempt) -> Result<String, Denial> {
        let endpoints = &self.discovered()?.endpoints;
        let mut scopes: Vec<_> = self.config.scopes.iter().map(String::as_str).collect();
        if scopes.is_empty() {
            scopes = endpoints.default_scopes();
        }
        scopes.retain(|it| *it != "openid");
        scopes.insert(0, "openid");
        let query = encode_form(&[
            ("response_type", "code"),
            ("client_id", self.client_id()),
            ("redirect_uri", &attempt.redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &attempt.state),
            ("nonce", &nonce(attempt)),
            ("code_challenge", &sha256(&verifier(attempt))),
            ("code_challenge_method", "S256"),
        ]);
        let url = endpoints
            .authorization_endpoint
            .as_deref()
            .unwrap_or_default();
        Ok(format!(
            "{url}{}{query}",
            if url.contains('?') { '&' } else { '?' }
        ))
    }

    fn redeem<'a>(
        &'a self,
        attempt: &'a Attempt,
        code: &'a str,
    ) -> BoxFuture<'a, Result<SignedIn, Denial>> {
        Box::pin(async move {
            let fields = [
                ("grant_type", "authorization_code"),
                ("code", code),
                ("redirect_uri", &attempt.redirect_uri),
                ("code_verifier", &verifier(attempt)),
            ];
            let tokens = self.tokens(&fields, code).await?;
            let claims = self
                .id_claims(tokens["id_token"].as_str().unwrap_or_default())
                .await?;
            if claims["nonce"] != nonce(attempt) {
                return Err(invalid(anyhow!("the ID token is for another sign-in")));
            }
            let subject = subject(&claims).map_err(invalid)?.to_owned();
            Ok(SignedIn {
                person: self.confirm(claims, &tokens).await?,
                renewal: tokens["refresh_token"].as_str().map(|it| Renewal {
                    subject,
                    refresh_token: it.to_owned(),
                }),
            })
        })
    }

    fn renew<'a>(&'a self, renewal: &'a mut Renewal) -> BoxFuture<'a, Result<Person, Denial>> {
        Box::pin(async move {
            let token = &*renewal.refresh_token;
            let fields = [("grant_type", "refresh_token"), ("refresh_token", token)];
            let tokens = self.tokens(&fields, token).await?;
            if let Some(token) = tokens["refresh_token"].as_str() {
                token.clone_into(&mut renewal.refresh_token);
            }
            let claims = match tokens["id_token"].as_str() {
                Some(token) => self.id_claims(token).await?,
                None => serde_json::json!({ "sub": renewal.subject }),
            };
            if claims["sub"] != renewal.subject {
                return Err(invalid(anyhow!(
                    "the renewed ID token names another subject"
                )));
            }
            self.confirm(claims, &tokens).await
        })
    }
}
