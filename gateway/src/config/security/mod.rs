//! Builds the TLS, SASL and authorizer configuration from Kafka's keys. An unsupported setting of a
//! feature that is in use is an error, because ignoring it could admit the wrong clients.

mod classes;
pub(crate) mod oauth;
pub(crate) mod oidc;
pub mod principal;
mod raw_settings;
mod tls;
pub mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin_api::Token;
use gateway_formats::jaas;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use store_adapter::runtime::reload::Reloading;

use self::oauth::{OAUTHBEARER, OauthConfig};
use self::principal::Rules;
use self::raw_settings::ListenerScope;
pub(super) use self::raw_settings::{RawSettings, mask_secret};
use self::tls::ClientAuth;
pub(crate) use self::tls::Tls;
use super::{ConfigError, ListenerConfig, Settings, listeners, read_text};
use crate::protocol::scram::Scram;
use crate::protocol::wire::header::FRAME_MAX;

/// Kafka's authorizer classes. They differ only in where they store ACLs, so all are accepted.
const AUTHORIZERS: [&str; 3] = [
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
    "kafka.security.auth.SimpleAclAuthorizer",
];
/// The default limit of a frame before authentication. PLAIN and SCRAM need far less.
pub(crate) const SMALL_FRAME_MAX: usize = 16 << 10;
/// The default limit with OAUTHBEARER, which is Kafka's: a token may list many groups.
const TOKEN_FRAME_MAX: usize = 512 << 10;

/// A SASL mechanism that a listener offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mechanism {
    pub(crate) name: &'static str,
    /// `None` for PLAIN and OAUTHBEARER.
    pub(crate) scram: Option<Scram>,
    /// How long a session lasts without re-authentication.
    pub(crate) lifetime: Option<Duration>,
}

pub(crate) struct Sasl {
    pub(crate) mechanisms: Vec<Mechanism>,
    /// The passwords of the PLAIN users, by user name.
    pub(crate) passwords: Option<Reloading<BTreeMap<String, String>>>,
    pub(crate) oauth: Option<OauthConfig>,
    pub(crate) frame_max: usize,
}

impl fmt::Debug for Sasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.mechanisms.fmt(f)
    }
}

/// How the clients of one listener connect.
#[derive(Debug)]
pub(crate) struct ListenerSecurity {
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) sasl: Option<Sasl>,
    /// Set if a client's certificate gives it its principal.
    pub(crate) rules: Option<Rules>,
}

#[derive(Debug)]
pub(crate) struct Authorizer {
    pub(crate) super_users: BTreeSet<String>,
    /// Whether access to a resource without ACLs is allowed.
    pub(crate) allow_if_no_acl: bool,
}

/// The checked values of the security keys, with their files loaded.
#[derive(Debug)]
pub(crate) struct SecurityConfig {
    /// In the order of `listeners`.
    pub(crate) listeners: Vec<ListenerSecurity>,
    pub(crate) authorizer: Option<Authorizer>,
    pub(crate) failure_delay: Duration,
    /// TLS for the inter-broker port, and whether this broker connects to others with TLS.
    pub(crate) peer_tls: Option<Arc<Tls>>,
    pub(crate) encrypts_peers: bool,
    /// Whether the configuration names the inter-broker listener or protocol.
    pub(crate) selects_peer_protocol: bool,
    pub(crate) admin_tls: Option<Arc<Tls>>,
    /// Admin API tokens that permit only reads.
    pub(crate) read_tokens: Vec<Token>,
    pub(crate) oidc: Option<Arc<oidc::OidcConfig>>,
    pub(crate) registry: Option<gateway_schemas::Registry>,
    /// Keys without effect, each with a reason that completes "ignored because".
    pub(crate) ignored_keys: Vec<(String, &'static str)>,
}

impl SecurityConfig {
    pub(crate) fn new(
        settings: &Settings,
        configs: &[ListenerConfig],
    ) -> Result<Self, ConfigError> {
        let mut names: Vec<&str> = configs.iter().map(|it| it.name.as_str()).collect();
        names.push(ADMIN_PORT);
        // Orphan keys have a `listener.name.` prefix that matches no listener.
        let (scopes, orphan_keys) = settings.security.scopes(&names);
        let (authorizer, protocols) = (authorizer(settings)?, listeners::protocols(settings)?);
        let protocol = |name: &str| protocols.get(name).map_or("", String::as_str);
        let mut ports = Vec::new();
        for (listener, scope) in configs.iter().zip(&scopes) {
            let protocol = protocol(&listener.name);
            if protocol != "PLAINTEXT" || authorizer.is_some() {
                scope.reject_unsupported(&["principal.builder."])?;
            }
            ports.push(ListenerSecurity::new(scope, &listener.name, protocol)?);
        }
        let [peer_listener, peer_protocol] = [
            "inter.broker.listener.name",
            "security.inter.broker.protocol",
        ]
        .map(|key| settings.get(key).value.to_ascii_uppercase());
        let tls_scopes = names
            .iter()
            .zip(&scopes)
            .filter(|it| protocol(it.0).ends_with("SSL"));
        // Prefer the inter-broker listener's certificate, or else use the first TLS listener's.
        let peer_scope = tls_scopes
            .min_by_key(|it| **it.0 != peer_listener)
            .map(|it| it.1);
        let admin_scope = scopes
            .last()
            .filter(|_| settings.is_true("admin.tls.enable"));
        let tls = |scope| Tls::new(scope, ClientAuth::None);
        let is_plain = |protocol: &str| protocol.ends_with("PLAINTEXT");
        let delay = settings.number("connection.failed.authentication.delay.ms")?;
        reject_orphans(settings, &ports, &protocols)?;
        scopes.last().map(reject_admin_client_auth).transpose()?;
        let mut ignored_keys = ignored_keys(settings, &ports, &orphan_keys);
        ignored_keys.extend(unused_keys(&scopes, &ports, admin_scope.is_some()));
        if Path::new(&settings.get(SCRAM_FILE).value).exists() {
            initial_users(settings)?;
        }
        let oidc = scopes.last().map(|it| oidc::OidcConfig::new(settings, it));
        Ok(Self {
            ignored_keys,
            listeners: ports,
            authorizer,
            failure_delay: Duration::from_millis(delay),
            peer_tls: peer_scope.map(tls).transpose()?,
            encrypts_peers: peer_scope.is_some()
                && !is_plain(protocol(&peer_listener))
                && !is_plain(&peer_protocol),
            selects_peer_protocol: !peer_listener.is_empty() || !peer_protocol.is_empty(),
            admin_tls: admin_scope.map(tls).transpose()?,
            read_tokens: read_tokens(settings)?,
            oidc: oidc.transpose()?.flatten().map(Arc::new),
            registry: super::admin::schema_registry(settings, None)?,
        })
    }

    pub(crate) fn all_passwords(
        &self,
    ) -> impl Iterator<Item = &Reloading<BTreeMap<String, String>>> {
        self.listeners
            .iter()
            .filter_map(|it| it.sasl.as_ref()?.passwords.as_ref())
    }

    /// Reloads the key stores, the trust stores and the OIDC client's secret. It blocks.
    pub(crate) fn reload(&self) {
        self.all_tls().for_each(|tls| tls.reload());
        let secret = self.oidc.iter().flat_map(|it| &it.client_secret);
        secret.for_each(|it| drop(it.reload()));
    }

    pub(crate) fn all_tls(&self) -> impl Iterator<Item = &Arc<Tls>> {
        let listeners = self.listeners.iter().filter_map(|it| it.tls.as_ref());
        listeners.chain(&self.peer_tls).chain(&self.admin_tls)
    }
}

/// Rejects the restrictions of TLS and OAUTHBEARER that apply to no listener, if those are in use.
fn reject_orphans(
    settings: &Settings,
    ports: &[ListenerSecurity],
    protocols: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    let controllers = settings.get("controller.listener.names").value;
    let known = protocols.keys().map(String::as_str).chain([ADMIN_PORT]);
    let known: Vec<_> = known.chain(controllers.split(',').map(str::trim)).collect();
    if ports.iter().any(|it| it.tls.is_some()) {
        settings.security.reject_orphan("ssl.client.auth", &known)?;
    }
    if ports
        .iter()
        .flat_map(|it| &it.sasl)
        .any(|it| it.oauth.is_some())
    {
        settings.security.reject_orphan(oauth::EXPECTED, &known)?;
    }
    Ok(())
}

/// The keys that appear to restrict access but, as in Kafka, have no effect.
fn ignored_keys(
    settings: &Settings,
    listeners: &[ListenerSecurity],
    orphan_keys: &[&str],
) -> Vec<(String, &'static str)> {
    let orphan_keys = orphan_keys
        .iter()
        .filter(|name| settings.listener_settings().any(|it| it.0 == **name));
    let mut ignored_keys: Vec<_> = orphan_keys
        .map(|name| (*name, "no open listener has that name"))
        .collect();
    let is_set = |key| !["", "none"].contains(&&*settings.get(key).value);
    if is_set("super.users") && !is_set("authorizer.class.name") {
        ignored_keys.push((
            "super.users",
            "there is no authorizer, so every client may do everything",
        ));
    }
    if is_set("ssl.client.auth") && listeners.iter().all(|it| it.rules.is_none()) {
        ignored_keys.push((
            "ssl.client.auth",
            "there is no SSL listener; SASL_SSL needs the listener.name. prefix",
        ));
    }
    ignored_keys
        .into_iter()
        .map(|(key, reason)| (key.to_owned(), reason))
        .collect()
}

/// The keys with the prefix of a port that does not use their protocol. The last scope is the admin
/// port's.
fn unused_keys(
    scopes: &[ListenerScope],
    listeners: &[ListenerSecurity],
    admin_tls: bool,
) -> Vec<(String, &'static str)> {
    let uses = listeners.iter();
    let uses = uses.map(|it| (it.tls.is_some(), it.sasl.is_some()));
    let mut unused = Vec::new();
    for (scope, (tls, sasl)) in scopes.iter().zip(uses.chain([(admin_tls, false)])) {
        for (family, is_used, reason) in [
            ("ssl.", tls, "that port does not use TLS"),
            ("sasl.", sasl, "that port does not use SASL"),
        ] {
            let keys = scope.override_keys(family).filter(|_| !is_used);
            unused.extend(keys.map(|key| (key.to_owned(), reason)));
        }
    }
    unused
}

/// Ignoring this key would leave the port open to clients without a certificate.
fn reject_admin_client_auth(scope: &ListenerScope) -> Result<(), ConfigError> {
    let key = "ssl.client.auth";
    if scope.has_override(key)
        && (scope.get(key)?).is_some_and(|it| !it.eq_ignore_ascii_case("none"))
    {
        let allowed = "none: the admin port checks no client certificates, so set admin.token.file";
        return Err(scope.invalid_value(key, allowed));
    }
    Ok(())
}

/// The listener name under which the admin port has its own TLS keys.
const ADMIN_PORT: &str = "admin_port";
const SCRAM_FILE: &str = "add.scram.file";

impl ListenerSecurity {
    fn new(scope: &ListenerScope, name: &str, protocol: &str) -> Result<Self, ConfigError> {
        let sasl = protocol
            .starts_with("SASL")
            .then(|| sasl(scope, name))
            .transpose()?;
        if !protocol.ends_with("SSL") {
            return Ok(Self {
                tls: None,
                sasl,
                rules: None,
            });
        }
        let key = "ssl.client.auth";
        // As in Kafka, a SASL listener requests certificates only if the key has its prefix.
        let configured = scope
            .get(key)?
            .filter(|_| sasl.is_none() || scope.has_override(key));
        let client_auth = match configured.map(str::to_ascii_lowercase).as_deref() {
            None | Some("none") => ClientAuth::None,
            Some("requested") => ClientAuth::Requested,
            Some("required") => ClientAuth::Required,
            Some(_) => return Err(scope.invalid_value(key, "none, requested or required")),
        };
        let key = "ssl.principal.mapping.rules";
        let rules = Rules::parse(scope.get(key)?.unwrap_or("DEFAULT")).ok_or_else(|| {
            let allowed = "a list of DEFAULT and RULE:PATTERN/REPLACEMENT/, without look-around, \
                           and in which each $ of a replacement is escaped or refers to a group";
            scope.invalid_value(key, allowed)
        })?;
        Ok(Self {
            tls: Some(Tls::new(scope, client_auth)?),
            rules: sasl.is_none().then_some(rules),
            sasl,
        })
    }

    /// Whether a client must complete a TLS or SASL handshake.
    pub(crate) fn is_secured(&self) -> bool {
        self.tls.is_some() || self.sasl.is_some()
    }
}

fn sasl(scope: &ListenerScope, listener: &str) -> Result<Sasl, ConfigError> {
    let key = "sasl.enabled.mechanisms";
    let invalid = |reason: String| {
        scope.invalid_value(
            key,
            format!("a list of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER; {reason}"),
        )
    };
    let (mut mechanisms, mut passwords, mut oauth) = (Vec::new(), None, None);
    for name in scope.list(key)? {
        let scram = Scram::from_name(name);
        let other = ["PLAIN", OAUTHBEARER]
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(name));
        let Some(name) = scram.map(Scram::name).or(other) else {
            return Err(invalid(format!("{name} is not supported")));
        };
        let key = scope.mechanism_key(name, "sasl.jaas.config");
        match scram {
            None if name == OAUTHBEARER => oauth = Some(OauthConfig::new(scope)?),
            None => {
                let (scope, listener) = (scope.clone(), listener.to_owned());
                passwords = Some(Reloading::new("the PLAIN users", move |_| {
                    plain_users(&scope.reloaded(), &key, &listener)
                })?);
            }
            Some(_) if key == "sasl.jaas.config" => {}
            Some(_) => drop(login_options(scope, &key, "scram.ScramLoginModule")?),
        }
        let lifetime = scope.number(&scope.mechanism_key(name, "connections.max.reauth.ms"))?;
        let lifetime = lifetime.filter(|ms| *ms > 0).map(i64::cast_unsigned);
        mechanisms.push(Mechanism {
            name,
            scram,
            lifetime: lifetime.map(Duration::from_millis),
        });
    }
    if mechanisms.is_empty() {
        return Err(invalid(format!("listener {listener} uses SASL")));
    }
    scope.reject_unsupported(&["sasl.", "delegation.token."])?;
    let frame_max = match scope.number("sasl.server.max.receive.size")? {
        Some(bytes) => usize::try_from(bytes).unwrap_or(0).min(FRAME_MAX),
        None if oauth.is_some() => TOKEN_FRAME_MAX,
        None => SMALL_FRAME_MAX,
    };
    Ok(Sasl {
        mechanisms,
        passwords,
        oauth,
        frame_max,
    })
}

fn login_options(
    scope: &ListenerScope,
    key: &str,
    module: &str,
) -> Result<BTreeMap<String, String>, ConfigError> {
    let module = format!("org.apache.kafka.common.security.{module}");
    let (head, options) = jaas::parse(scope.get(key)?.unwrap_or_default());
    match &head[..] {
        [] => Ok(BTreeMap::new()),
        [found, _flag] if *found == module => Ok(options),
        _ => Err(scope.invalid_value(
            key,
            format!("one entry: {module} required NAME=\"VALUE\" ...;"),
        )),
    }
}

fn plain_users(
    scope: &ListenerScope,
    key: &str,
    listener: &str,
) -> Result<BTreeMap<String, String>, ConfigError> {
    let options = login_options(scope, key, "plain.PlainLoginModule")?.into_iter();
    let users = options.filter_map(|(name, it)| Some((name.strip_prefix("user_")?.to_owned(), it)));
    let users: BTreeMap<_, _> = users.collect();
    if users.is_empty() {
        let listener = listener.to_ascii_lowercase();
        let allowed = format!(
            "an entry with user_NAME=\"PASSWORD\" options, because PLAIN is enabled; set \
             listener.name.{listener}.plain.sasl.jaas.config (a JAAS file is not read)"
        );
        return Err(scope.invalid_value(key, allowed));
    }
    Ok(users)
}

fn authorizer(settings: &Settings) -> Result<Option<Authorizer>, ConfigError> {
    let class = settings.get("authorizer.class.name").value;
    if class.is_empty() {
        return Ok(None);
    }
    if !AUTHORIZERS.contains(&&*class) {
        return Err(settings.invalid_value("authorizer.class.name", AUTHORIZERS[0]));
    }
    let users = settings.get("super.users").value;
    let users = users.split(';').map(str::trim).filter(|it| !it.is_empty());
    if users
        .clone()
        .any(|user| !user.contains(':') || user.contains(",User:"))
    {
        return Err(settings.invalid_value(
            "super.users",
            "a list of User:NAME, separated by semicolons",
        ));
    }
    Ok(Some(Authorizer {
        super_users: users.map(str::to_owned).collect(),
        allow_if_no_acl: settings.is_true("allow.everyone.if.no.acl.found"),
    }))
}

/// The text, up to 1 MiB, of the file that a key names; empty if it names none.
fn read_configured_file(settings: &Settings, key: &str) -> Result<String, ConfigError> {
    match &*settings.get(key).value {
        "" => Ok(String::new()),
        path => read_text(Path::new(path), 1)
            .map_err(|error| settings.invalid_value(key, format!("a readable file: {error}"))),
    }
}

fn read_tokens(settings: &Settings) -> Result<Vec<Token>, ConfigError> {
    let key = "admin.read.token.file";
    let text = read_configured_file(settings, key)?;
    let tokens: Result<Vec<_>, _> = super::admin::parse_tokens(&text).collect();
    let tokens = tokens
        .map_err(|reason| settings.invalid_value(key, format!("a file of tokens; {reason}")))?;
    if !settings.get(key).value.is_empty() && settings.get("admin.token.file").value.is_empty() {
        return Err(settings.invalid_value(key, "set together with admin.token.file"));
    }
    Ok(tokens)
}

/// The users of `add.scram.file`.
pub(crate) fn initial_users(
    settings: &Settings,
) -> Result<Vec<ScramCredentialUpsertion>, ConfigError> {
    users::parse(&read_configured_file(settings, SCRAM_FILE)?).map_err(|line| {
        let form = "SCRAM-SHA-512=[name=NAME,password=PASSWORD]";
        settings.invalid_value(
            SCRAM_FILE,
            format!("a file of lines like {form}, but line {line} is not"),
        )
    })
}
