//! Access to the admin port: its address, its token files, and what is open without a token.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use admin_api::{Token, Tokens};
use gateway_client::ConnectOptions;
use gateway_client::security::{Security, registry};
use gateway_schemas::Registry;
use parking_lot::Mutex;

use super::security::oidc::ISSUER;
use super::{Config, ConfigError, Settings, read_text};

const TOKEN_FILE: &str = "admin.token.file";
const READ_TOKEN_FILE: &str = "admin.read.token.file";
pub(crate) const ANONYMOUS_ACCESS: &str = "admin.anonymous.access.enable";

/// Reads the admin token from `admin.token.file`, of at most 1 MiB. Errors never include the token.
pub(super) fn token(settings: &Settings) -> Result<Option<Token>, ConfigError> {
    let invalid = |allowed: String| settings.invalid_value(TOKEN_FILE, allowed);
    let path = settings.get(TOKEN_FILE).value;
    if path.is_empty() {
        return Ok(None);
    }
    let text = read_text(Path::new(&path), 1)
        .map_err(|error| invalid(format!("a readable token file; failed to read it: {error}")))?;
    let token = Token::new(&text);
    token
        .map(Some)
        .map_err(|reason| invalid(format!("a file that contains a valid token; {reason}")))
}

/// Parses whitespace-separated tokens. A word that begins with `#` starts a comment.
pub(super) fn parse_tokens(text: &str) -> impl Iterator<Item = Result<Token, String>> + Clone {
    let lines = text.split(['\n', '\r']).map(str::split_whitespace);
    let words = lines.flat_map(|words| words.take_while(|word| !word.starts_with('#')));
    words.map(Token::new)
}

pub(super) fn address(settings: &Settings, has_token: bool) -> Result<SocketAddr, ConfigError> {
    let invalid = |allowed: &str| settings.invalid_value("admin.listen", allowed);
    let text = settings.get("admin.listen").value;
    let address = text
        .to_socket_addrs()
        .ok()
        .and_then(|mut addresses| addresses.next())
        .ok_or_else(|| invalid("HOST:PORT with a resolvable host"))?;
    if !has_token && !has_provider(settings) && !address.ip().to_canonical().is_loopback() {
        return Err(invalid(
            "a loopback address, such as 127.0.0.1:9644, because the admin port has no \
             authentication; set --admin-token-file to use another address",
        ));
    }
    Ok(address)
}

/// The schema registry of the console. `client` is the default of its properties file.
pub(crate) fn schema_registry(
    settings: &Settings,
    client: Option<&Security>,
) -> Result<Option<Registry>, ConfigError> {
    const URL: &str = "admin.schema.registry.url";
    const FILE: &str = "admin.schema.registry.config.file";
    /// A page waits this long before it shows bytes.
    const TIMEOUT_MS: u64 = 2_000;
    let [url, file] =
        [URL, FILE].map(|key| Some(settings.get(key).value).filter(|it| !it.is_empty()));
    let file = file.as_deref().map(Security::read).transpose();
    let file =
        file.map_err(|it| settings.invalid_value(FILE, format!("a valid properties file; {it}")))?;
    let connect = ConnectOptions::to("", file.as_ref().or(client), TIMEOUT_MS);
    registry::open(url.as_deref(), &connect).map_err(|error| ConfigError::Value {
        key: URL.to_owned(),
        // It may have a password.
        value: "[hidden]".to_owned(),
        origin: settings.get(URL).origin,
        allowed: format!("a usable registry, or none; {error}"),
    })
}

fn has_provider(settings: &Settings) -> bool {
    !settings.get(ISSUER).value.is_empty()
}

impl Config {
    /// Whether the admin port admits nobody anonymously.
    pub(crate) fn has_sign_in(&self) -> bool {
        self.admin_token.is_some() || has_provider(&self.broker.settings)
    }
}

fn has_authorizer(settings: &Settings) -> bool {
    !settings.get("authorizer.class.name").value.is_empty()
}

/// Whether record contents and actions need a token, because they would bypass the ACLs.
pub(crate) fn needs_token(settings: &Settings) -> bool {
    has_authorizer(settings) && !settings.is_true(ANONYMOUS_ACCESS)
}

/// The warning about an authorizer without an admin token.
pub(super) fn warning(settings: &Settings) -> Option<String> {
    let effect = if needs_token(settings) {
        "so it hides record contents and rejects actions"
    } else {
        "so every local user can read all records and abort transactions"
    };
    let is_open = settings.get(TOKEN_FILE).value.is_empty() && !has_provider(settings);
    (has_authorizer(settings) && is_open).then(|| {
        format!("ACLs do not cover the admin port and it has no token, {effect}; set {TOKEN_FILE}")
    })
}

/// The tokens in effect, and the files that they are reloaded from.
#[derive(Debug)]
pub(crate) struct TokenFiles {
    pub(crate) tokens: Tokens,
    admin: Option<PathBuf>,
    readers: Option<PathBuf>,
    last_error: Mutex<Option<String>>,
}

impl TokenFiles {
    /// `None` if the port has no token.
    pub(crate) fn new(config: &Config, readers: &[Token]) -> Option<Self> {
        // A pipe can be read only once.
        let file = |key| {
            let path = PathBuf::from(config.broker.settings.get(key).value);
            path.is_file().then_some(path)
        };
        Some(Self {
            tokens: Tokens::new(config.admin_token.clone()?, readers),
            admin: file(TOKEN_FILE),
            readers: file(READ_TOKEN_FILE),
            last_error: Mutex::default(),
        })
    }

    /// Puts exactly the valid tokens of each file into effect, so that a mistake in a file never
    /// keeps a removed token alive. An unreadable file changes nothing. Blocks.
    pub(crate) fn reload(&self) {
        let admin = reload(self.admin.as_deref(), |text| {
            let token = Token::new(text);
            self.tokens.set_admin(token.as_ref().ok());
            token.err()
        });
        let readers = reload(self.readers.as_deref(), |text| {
            let mut parsed = parse_tokens(text);
            let valid: Vec<_> = parsed.clone().flatten().collect();
            self.tokens.set_readers(&valid);
            parsed.find_map(Result::err)
        });
        let problem = admin.or(readers);
        let before = std::mem::replace(&mut *self.last_error.lock(), problem.clone());
        if let Some(error) = problem.filter(|it| Some(it) != before.as_ref()) {
            tracing::error!(error, "failed to reload a token file");
        }
    }

    /// The error of the last reload, if it failed.
    pub(crate) fn problem(&self) -> Option<String> {
        self.last_error.lock().clone()
    }
}

/// Reloads one file and returns its error, if any. `apply` returns why a token in it is invalid.
fn reload(path: Option<&Path>, apply: impl FnOnce(&str) -> Option<String>) -> Option<String> {
    let name = path?.display();
    match read_text(path?, 1) {
        Ok(text) => apply(&text).map(|reason| format!("{name} has an invalid token: {reason}")),
        Err(error) => Some(format!(
            "failed to read {name}, so its tokens stay valid: {error}"
        )),
    }
}
