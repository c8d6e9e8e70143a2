//! The bearer tokens of the admin port, and the rate-limited log of attempts with invalid ones.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use subtle::ConstantTimeEq;
use tokio_util::sync::CancellationToken;

const LOG_WINDOW_MS: i64 = 10_000;
/// Maximum log lines per window.
const LOG_LINES: u64 = 20;

/// Minimum token length in bytes.
pub const TOKEN_LEN_MIN: usize = 16;

/// Maximum token length in bytes.
pub const TOKEN_LEN_MAX: usize = 1024;

/// A bearer token for the admin port.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Arc<str>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Parses a token, trimming whitespace.
    ///
    /// # Errors
    /// If it is shorter than [`TOKEN_LEN_MIN`] or longer than [`TOKEN_LEN_MAX`], or is not
    /// printable ASCII without spaces.
    pub fn new(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if !(TOKEN_LEN_MIN..=TOKEN_LEN_MAX).contains(&text.len()) {
            return Err(format!(
                "the token must be {TOKEN_LEN_MIN} to {TOKEN_LEN_MAX} bytes long, not {}",
                text.len()
            ));
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the token must be printable ASCII without spaces".to_owned());
        }
        Ok(Self(text.into()))
    }

    /// Whether `presented` equals the token. The time taken depends only on the length of
    /// `presented`.
    pub(crate) fn matches(&self, presented: &str) -> bool {
        // `ct_eq` returns early on slices of different lengths, which would reveal the token's
        // length. Repeat or truncate the token to the length of `presented` first.
        let resized: Vec<u8> = self.0.bytes().cycle().take(presented.len()).collect();
        let same_length = self.0.len().ct_eq(&presented.len());
        (same_length & resized.ct_eq(presented.as_bytes())).into()
    }
}

/// What a caller may do. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Role {
    /// Sees transactions and offsets.
    Viewer,
    /// Also sees the contents of records, as with a read-only token.
    Reader,
    /// Also acts, as with the admin token.
    Admin,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        ["viewer", "reader", "operator"][self as usize]
    }
}

/// The access that a credential gives. Sessions and event streams keep it, and end with it.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) role: Role,
    pub(crate) revoked: CancellationToken,
    /// Whom the identity provider has named.
    pub(crate) person: Option<Arc<str>>,
    /// When it ends unless the provider confirms it, in ms since the Unix epoch.
    pub(crate) until_ms: Option<i64>,
}

impl Grant {
    pub(crate) fn new(role: Role) -> Self {
        Self {
            role,
            revoked: CancellationToken::new(),
            person: None,
            until_ms: None,
        }
    }
}

/// The tokens of a port, which can be replaced while it is served. Clones share them. Removing a
/// token also ends its sessions and event streams.
#[derive(Debug, Clone)]
pub struct Tokens(Arc<RwLock<Vec<(Token, Grant)>>>);

impl Tokens {
    /// The admin token, and the tokens that may read everything and change nothing.
    pub fn new(admin: Token, readers: &[Token]) -> Self {
        let tokens = Self(Arc::default());
        tokens.set(Role::Admin, &[admin]);
        tokens.set_readers(readers);
        tokens
    }

    /// Replaces the admin token. Without one, no caller is an administrator.
    pub fn set_admin(&self, token: Option<&Token>) {
        self.set(Role::Admin, token.cloned().as_slice());
    }

    /// Replaces the read-only tokens.
    pub fn set_readers(&self, tokens: &[Token]) {
        self.set(Role::Reader, tokens);
    }

    fn set(&self, role: Role, tokens: &[Token]) {
        let mut entries = self.0.write();
        let removed_entries =
            entries.extract_if(.., |it| it.1.role == role && !tokens.contains(&it.0));
        let removed = removed_entries
            .map(|(_, grant)| grant.revoked.cancel())
            .count();
        let retained_count = entries.len();
        for token in tokens {
            if !entries.iter().any(|it| it.1.role == role && it.0 == *token) {
                entries.push((token.clone(), Grant::new(role)));
            }
        }
        let added = entries.len() - retained_count;
        drop(entries);
        if added + removed > 0 {
            tracing::info!(?role, added, removed, "loaded tokens for the admin port");
        }
    }

    /// The access that a token gives, if it is valid. If it has both roles, `Admin` wins.
    pub(crate) fn grant(&self, presented: &str) -> Option<Grant> {
        let entries = self.0.read();
        let grants = entries
            .iter()
            .filter(|it| it.0.matches(presented))
            .map(|it| &it.1);
        grants.max_by_key(|it| it.role).cloned()
    }
}

/// Logs attempts with an invalid token, at a limited rate.
#[derive(Debug, Default)]
pub(crate) struct InvalidTokenLog(Mutex<Window>);

/// A period of [`LOG_WINDOW_MS`], numbered from the Unix epoch.
#[derive(Debug, Default)]
struct Window {
    number: i64,
    attempts: u64,
}

impl InvalidTokenLog {
    /// `attempt_kind` is a noun phrase, such as "an admin request".
    pub(crate) fn log(&self, now_ms: i64, attempt_kind: &str, caller: Option<&str>) {
        let message = format_args!("rejected {attempt_kind} with an invalid token");
        self.warn(now_ms, caller, message, None);
    }

    /// The same for a credential of the identity provider. `reason` must have no secret.
    pub(crate) fn refuse(
        &self,
        now_ms: i64,
        attempt_kind: &str,
        caller: Option<&str>,
        reason: &str,
    ) {
        self.warn(
            now_ms,
            caller,
            format_args!("rejected {attempt_kind}"),
            Some(reason),
        );
    }

    fn warn(
        &self,
        now_ms: i64,
        caller: Option<&str>,
        message: fmt::Arguments<'_>,
        reason: Option<&str>,
    ) {
        let count = self.count(now_ms);
        if count <= LOG_LINES {
            tracing::warn!(who = caller.unwrap_or("unknown"), reason, "{message}");
        } else if count == LOG_LINES + 1 {
            tracing::warn!(
                "many tokens were invalid; further messages are suppressed for a few seconds"
            );
        }
    }

    fn count(&self, now_ms: i64) -> u64 {
        let number = now_ms / LOG_WINDOW_MS;
        let mut window = self.0.lock();
        if window.number != number {
            window.number = number;
            window.attempts = 0;
        }
        window.attempts += 1;
        window.attempts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_window_counts_from_one() {
        let log = InvalidTokenLog::default();
        let counts = [0, 9_999, 10_000, 10_001].map(|now_ms| log.count(now_ms));
        assert_eq!(counts, [1, 2, 1, 2]);
    }

    #[test]
    fn only_the_exact_token_matches() {
        let text = "0123456789abcdef";
        let token = Token::new(text).unwrap();
        assert!(token.matches(text));
        for wrong in ["", &text[..15], &text.repeat(2), "0123456789abcdeF"] {
            assert!(!token.matches(wrong), "{wrong:?}");
        }
    }
}
