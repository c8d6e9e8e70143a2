//! The `admin.oidc.` keys, by which people sign in to the admin port.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use admin_api::Role;
use hyper::Uri;
use serde_json::Value;
use store_adapter::runtime::reload::Reloading;

use super::oauth::OauthConfig;
use super::raw_settings::ListenerScope;
use crate::config::{ConfigError, Settings, read_text};

const PREFIX: &str = "admin.oidc.";
pub(crate) const ISSUER: &str = "admin.oidc.issuer";
const AUDIENCE: &str = "admin.oidc.audience";
const CLIENT_ID: &str = "admin.oidc.client.id";
const SECRET_FILE: &str = "admin.oidc.client.secret.file";
const ROLES: [(&str, Role); 3] = [
    ("admin.oidc.role.viewer", Role::Viewer),
    ("admin.oidc.role.reader", Role::Reader),
    ("admin.oidc.role.operator", Role::Admin),
];

pub(crate) struct OidcConfig {
    pub(crate) issuer: String,
    /// For bearer tokens. Its URL comes from discovery.
    pub(crate) tokens: OauthConfig,
    pub(crate) client_id: Option<String>,
    pub(crate) client_secret: Option<Reloading<String>>,
    /// Empty leaves the choice to discovery.
    pub(crate) scopes: Vec<String>,
    roles_claim: String,
    /// The values of that claim, with the role that each gives.
    roles: Vec<(String, Role)>,
    /// How long the provider's word holds.
    pub(crate) max_age: Duration,
}

impl std::fmt::Debug for OidcConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.issuer)
    }
}

/// Whether nobody on the network can read or change what goes to this URL.
pub(crate) fn is_protected(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else {
        return false;
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let has_user = url.authority().is_some_and(|it| it.as_str().contains('@'));
    !has_user && (url.scheme_str() == Some("https") || url.scheme_str() == Some("http") && is_local)
}

/// Values with commas, such as LDAP's names, need the JSON form.
fn list(settings: &Settings, key: &str) -> Result<Vec<String>, ConfigError> {
    let text = settings.get(key).value;
    if text.starts_with('[') {
        let allowed = "a comma-separated list, or a JSON array of strings";
        return serde_json::from_str(&text).map_err(|_| settings.invalid_value(key, allowed));
    }
    let items = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    Ok(items.map(str::to_owned).collect())
}

fn client_secret(settings: &Settings) -> Result<Option<Reloading<String>>, ConfigError> {
    let path = PathBuf::from(settings.get(SECRET_FILE).value);
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let read = move |_: Option<&String>| match read_text(&path, 1) {
        Ok(text) if text.trim().is_empty() => Err("it is empty".to_owned()),
        text => (text.map(|it| it.trim().to_owned())).map_err(|it| it.to_string()),
    };
    let secret = Reloading::new("the OIDC client secret", read).map(Some);
    secret
        .map_err(|it| settings.invalid_value(SECRET_FILE, format!("a file with the secret; {it}")))
}

impl OidcConfig {
    pub(super) fn new(
        settings: &Settings,
        scope: &ListenerScope,
    ) -> Result<Option<Self>, ConfigError> {
        let issuer = settings.get(ISSUER).value;
        if issuer.is_empty() {
            // The port would otherwise stay open.
            let mut given = settings.all_given().filter(|it| !it.1.value.is_empty());
            return match given.find(|it| it.0.starts_with(PREFIX)) {
                Some((key, _)) => Err(settings.invalid_value(ISSUER, format!("set, as {key} is"))),
                None => Ok(None),
            };
        }
        if !is_protected(&issuer) || issuer.contains(['?', '#']) {
            let allowed = "an https:// URL without a query; http:// is allowed on loopback";
            return Err(settings.invalid_value(ISSUER, allowed));
        }
        let audiences = list(settings, AUDIENCE)?;
        if audiences.is_empty() {
            let allowed = "set, or the issuer's tokens for every other service would be accepted";
            return Err(settings.invalid_value(AUDIENCE, allowed));
        }
        let mut roles = Vec::new();
        for (key, role) in ROLES {
            roles.extend(list(settings, key)?.into_iter().map(|it| (it, role)));
        }
        if roles.is_empty() {
            return Err(settings.invalid_value(ROLES[0].0, "set, unless another role is"));
        }
        let scopes = settings.get("admin.oidc.scopes").value;
        let scopes = scopes.split([',', ' ']).filter(|it| !it.is_empty());
        Ok(Some(Self {
            tokens: OauthConfig::for_admin_port(scope, &issuer, audiences),
            issuer,
            client_id: Some(settings.get(CLIENT_ID).value).filter(|it| !it.is_empty()),
            client_secret: client_secret(settings)?,
            scopes: scopes.map(str::to_owned).collect(),
            roles_claim: settings.get("admin.oidc.roles.claim").value,
            roles,
            max_age: Duration::from_millis(settings.number("admin.oidc.max.age.ms")?),
        }))
    }

    /// The claim with the roles. Its name may be a path, as in Keycloak's `realm_access.roles`.
    pub(crate) fn roles_of<'a>(&self, claims: &'a Value) -> Option<&'a Value> {
        let nested = || (self.roles_claim.split('.')).try_fold(claims, |it, name| it.get(name));
        claims.get(&self.roles_claim).or_else(nested)
    }

    pub(crate) fn role(&self, claims: &Value) -> Result<Role, String> {
        let name = &self.roles_claim;
        let claim =
            (self.roles_of(claims)).ok_or_else(|| format!("the claim {name} is missing"))?;
        let values = (claim.as_array()).map_or(std::slice::from_ref(claim), Vec::as_slice);
        let held = (self.roles.iter()).filter(|(value, _)| values.iter().any(|it| it == value));
        (held.map(|it| it.1).max()).ok_or_else(|| format!("no value of the claim {name} gives one"))
    }
}
