//! What the port needs from an identity provider. The gateway implements it for OpenID Connect.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::tokens::{Grant, Role};

/// Someone for whom the provider has vouched.
#[derive(Debug, Clone)]
pub struct Person {
    /// For the log and the pages. It is the provider's text.
    pub name: Arc<str>,
    /// The highest one, or why there is none.
    pub role: Result<Role, String>,
    /// When the role must have been confirmed again, in ms since the Unix epoch.
    pub until_ms: i64,
}

impl Person {
    /// Fails for someone without a role.
    pub(crate) fn grant(&self) -> Result<Grant, String> {
        let role = self.role.as_ref();
        let role = *role.map_err(|why| format!("{} has no role here: {why}", self.name))?;
        Ok(Grant {
            person: Some(Arc::clone(&self.name)),
            until_ms: Some(self.until_ms),
            ..Grant::new(role)
        })
    }
}

/// What a session keeps to have its role confirmed.
#[derive(Clone)]
pub struct Renewal {
    /// The person's ID at the provider.
    pub subject: String,
    /// It is a secret.
    pub refresh_token: String,
}

impl std::fmt::Debug for Renewal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Renewal")
    }
}

/// The result of a sign-in.
#[derive(Debug, Clone)]
pub struct SignedIn {
    /// Who it is.
    pub person: Person,
    /// `None` if the provider gives no refresh token.
    pub renewal: Option<Renewal>,
}

/// A sign-in that waits for the provider. The browser keeps it, so it takes no memory here.
#[derive(Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// Binds the provider's response to this browser.
    pub state: String,
    /// The nonce and the PKCE verifier are derived from it, so that no cookie can choose them.
    pub seed: String,
    /// Where the provider sends the browser.
    pub redirect_uri: String,
    /// The page to go to afterwards.
    pub(crate) next: String,
}

/// Its text has no secret.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Denial {
    /// The credential is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The provider did not say.
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
}

/// An identity provider.
pub trait Provider: Send + Sync {
    /// Loads its endpoints and keys, and keeps them current. It never completes.
    fn follow(&self) -> BoxFuture<'_, ()>;
    /// Why it cannot be used now.
    fn problem(&self) -> Option<String>;
    /// Whether browsers can sign in. Otherwise only bearer tokens are accepted.
    fn has_client(&self) -> bool;
    /// Checks a bearer token, without a call to the provider.
    ///
    /// # Errors
    /// If it is not valid, or the keys were never loaded.
    fn verify(&self, token: &str) -> Result<Person, Denial>;
    /// Where a browser signs in.
    ///
    /// # Errors
    /// If the endpoints were never loaded.
    fn sign_in_url(&self, attempt: &Attempt) -> Result<String, Denial>;
    /// Exchanges the code that the browser has returned with.
    fn redeem<'a>(
        &'a self,
        attempt: &'a Attempt,
        code: &'a str,
    ) -> BoxFuture<'a, Result<SignedIn, Denial>>;
    /// Asks for the person's current role. It may replace the refresh token, even if it fails.
    fn renew<'a>(&'a self, renewal: &'a mut Renewal) -> BoxFuture<'a, Result<Person, Denial>>;
}
