//! The server's side of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802), as a pure state machine.
//!
//! An unknown user takes the same steps as a wrong password, and gets the same responses, so that
//! clients cannot discover which users exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coordinator::volume::format::Credential;
use subtle::ConstantTimeEq as _;

use super::scram::{ITERATIONS, Scram};

/// The passwords of PLAIN users, and the credentials of SCRAM users.
pub type Users<'a> = (&'a BTreeMap<String, String>, &'a BTreeSet<Credential>);

/// An exchange that waits for the client's next token.
#[derive(Debug)]
pub struct Exchange {
    /// `None` for PLAIN.
    scram: Option<Scram>,
    pending: Option<PendingChallenge>,
    /// The credential that challenges for unknown users imitate.
    decoy: Option<Arc<Credential>>,
}

/// The state of a SCRAM exchange between the server's challenge and the client's proof.
#[derive(Debug)]
struct PendingChallenge {
    user: String,
    /// The accepted prefixes of the client's final message.
    expected: [String; 2],
    /// The two messages so far, as they are signed.
    messages: String,
}

/// The result of processing a client token.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The server's challenge.
    Challenge(String),
    /// Success: the user name, and the server's final token.
    Done(String, String),
    /// Failure: the claimed user name, which is empty if the token is malformed.
    Failed(String),
}

impl Exchange {
    /// Begins an exchange; `None` stands for PLAIN.
    pub fn new(scram: Option<Scram>) -> Self {
        Self {
            scram,
            pending: None,
            decoy: None,
        }
    }

    /// Without a decoy, unknown users imitate the first user, as on brokers without decoy support.
    pub(crate) fn with_decoy(self, decoy: Option<Arc<Credential>>) -> Self {
        Self { decoy, ..self }
    }

    /// Processes the client's token. `nonce` must never be reused.
    pub fn step(&mut self, token: &[u8], (passwords, credentials): Users<'_>, nonce: &str) -> Step {
        let step = str::from_utf8(token).ok().and_then(|token| {
            Some(match (self.scram, self.pending.take()) {
                (None, _) => plain(token, passwords)?,
                (Some(scram), Some(pending)) => pending.verify(scram, token, credentials),
                (Some(scram), None) => {
                    let template = self.decoy.as_deref().or(credentials.first());
                    let (pending, text) = challenge(scram, token, (credentials, template), nonce)?;
                    self.pending = Some(pending);
                    Step::Challenge(text)
                }
            })
        });
        step.unwrap_or(Step::Failed(String::new()))
    }
}

/// Decodes a `saslname` (RFC 5802).
pub(crate) fn unescape_name(name: &str) -> String {
    name.replace("=2C", ",").replace("=3D", "=")
}

fn plain(token: &str, passwords: &BTreeMap<String, String>) -> Option<Step> {
    let (authzid, rest) = token.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    // Digests hide the length of the password.
    let expected = passwords.get(user).map_or("", String::as_str);
    let [given, expected] = [password, expected].map(|it| Scram::Sha256.hash(it.as_bytes()));
    let is_valid = bool::from(given.ct_eq(&expected)) && !password.is_empty();
    Some(if is_valid && ["", user].contains(&authzid) {
        Step::Done(user.to_owned(), String::new())
    } else {
        Step::Failed(user.to_owned())
    })
}

/// A salt and an iteration count for an unknown user. They resemble those of `template`, and depend
/// on no other credential.
fn decoy(scram: Scram, user: &str, template: Option<&Credential>) -> (Vec<u8>, u32) {
    const DIGITS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let key = template.map_or(&[][..], |it| &it.server_key);
    let is_hex = template.is_none_or(|it| it.salt.iter().all(u8::is_ascii_hexdigit));
    let radix = if is_hex { 16 } else { DIGITS.len() };
    let random = Scram::Sha512.sign(key, &format!("decoy {} {user}", scram.name()));
    let salt = random.iter().map(|byte| DIGITS[usize::from(*byte) % radix]);
    (
        salt.take(template.map_or(32, |it| it.salt.len())).collect(),
        template.map_or(*ITERATIONS.start(), |it| it.iterations),
    )
}

/// Parses SCRAM's client-first message. Returns the state to keep and the server-first message.
fn challenge(
    scram: Scram,
    token: &str,
    (credentials, template): (&BTreeSet<Credential>, Option<&Credential>),
    nonce: &str,
) -> Option<(PendingChallenge, String)> {
    // Channel binding is not offered.
    let (authzid, bare) = token
        .strip_prefix(['n', 'y'])?
        .strip_prefix(',')?
        .split_once(',')?;
    let mut fields = bare.split(',');
    let name = fields.next()?.strip_prefix("n=")?;
    let client_nonce = fields
        .next()?
        .strip_prefix("r=")
        .filter(|it| !it.is_empty())?;
    if !authzid.is_empty() && authzid.strip_prefix("a=") != Some(name) {
        return None;
    }
    let user = unescape_name(name);
    let decoy = decoy(scram, &user, template);
    let credential = Credential::find(credentials, &user, scram.name());
    let (salt, iterations) = credential.map_or(decoy, |it| (it.salt.clone(), it.iterations));
    let text = format!(
        "r={client_nonce}{nonce},s={},i={iterations}",
        STANDARD.encode(salt)
    );
    let header = STANDARD.encode(token.strip_suffix(bare)?);
    let pending = PendingChallenge {
        user,
        // librdkafka before 2.6.1 repeats its own nonce.
        expected: ["", client_nonce]
            .map(|again| format!("c={header},r={again}{client_nonce}{nonce},")),
        messages: format!("{bare},{text}"),
    };
    Some((pending, text))
}

impl PendingChallenge {
    fn verify(self, scram: Scram, token: &str, credentials: &BTreeSet<Credential>) -> Step {
        let (last, proof) = token.rsplit_once(",p=").unwrap_or_default();
        let proof = STANDARD.decode(proof).unwrap_or_default();
        let messages = format!("{},{last}", self.messages);
        // No digest equals the empty key of an unknown user.
        let unknown = Credential::default();
        let credential =
            Credential::find(credentials, &self.user, scram.name()).unwrap_or(&unknown);
        // RFC 5802: ClientKey = ClientProof XOR HMAC(StoredKey, AuthMessage).
        let client_key = scram.mask(&proof, &credential.stored_key, &messages);
        let is_valid = bool::from(scram.hash(&client_key).ct_eq(&credential.stored_key));
        if !is_valid || !self.expected.iter().any(|it| token.starts_with(it)) {
            return Step::Failed(self.user);
        }
        let signature = STANDARD.encode(scram.sign(&credential.server_key, &messages));
        Step::Done(self.user, format!("v={signature}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example of RFC 7677, section 3.
    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn keys() -> [Vec<u8>; 2] {
        let salted = Scram::Sha256.salted("pencil", &STANDARD.decode(SALT).unwrap(), 4096);
        Scram::Sha256.keys(&salted)
    }

    fn run(scram: Option<Scram>, tokens: &[&str]) -> Step {
        let mut user = Credential::blank("user", "SCRAM-SHA-256");
        let [client_key, server_key] = keys();
        (user.salt, user.iterations) = (STANDARD.decode(SALT).unwrap(), 4096);
        (user.stored_key, user.server_key) = (Scram::Sha256.hash(&client_key), server_key);
        let users = (&[("ann".into(), "pw".into())].into(), &[user].into());
        let mut exchange = Exchange::new(scram);
        let steps = tokens
            .iter()
            .map(|it| exchange.step(it.as_bytes(), users, NONCE));
        steps.collect::<Vec<_>>().pop().unwrap()
    }

    #[test]
    fn scram_follows_the_rfc() {
        let last = format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE},p={PROOF}");
        let signature = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned();
        let done = Step::Done("user".into(), signature);
        assert_eq!(run(Some(Scram::Sha256), &[FIRST, &last]), done);
        let failed = Step::Failed("user".into());
        assert_eq!(run(Some(Scram::Sha512), &[FIRST, &last]), failed);
        assert_eq!(
            run(Some(Scram::Sha256), &[FIRST, &last.replace("dHz", "dHy")]),
            failed
        );
    }

    #[test]
    fn valid_proof_with_the_wrong_nonce_fails() {
        let own = "rOprNGfwEbeRWgbNEkqO";
        for (nonce, is_done) in [
            (format!("{own}{own}{NONCE}"), true),
            (format!("x{own}{NONCE}"), false),
            (format!("{own}{NONCE}x"), false),
            (own.to_owned(), false),
        ] {
            let last = format!("c=biws,r={nonce}");
            let messages = format!("n=user,r={own},r={own}{NONCE},s={SALT},i=4096,{last}");
            let [key, _] = keys();
            let proof = Scram::Sha256.mask(&key, &Scram::Sha256.hash(&key), &messages);
            let last = format!("{last},p={}", STANDARD.encode(proof));
            let step = run(Some(Scram::Sha256), &[FIRST, &last]);
            assert_eq!(matches!(step, Step::Done(..)), is_done, "{nonce}");
        }
    }

    #[test]
    fn an_unknown_user_gets_a_stable_challenge() {
        let challenge = |name| match run(Some(Scram::Sha256), &[&FIRST.replace("user", name)]) {
            Step::Challenge(text) => text,
            other => panic!("{other:?}"),
        };
        assert_eq!(challenge("a"), challenge("a"));
        assert_ne!(challenge("a"), challenge("b"));
        assert_eq!(challenge("a").len(), challenge("user").len());
    }

    #[test]
    fn plain_needs_the_users_own_password() {
        for token in ["\0ann\0pw", "ann\0ann\0pw"] {
            assert_eq!(run(None, &[token]), Step::Done("ann".into(), String::new()));
        }
        for token in [
            "\0ann\0p",
            "\0ann\0pw\0",
            "\0bob\0",
            "\0bob\0pw",
            "bob\0ann\0pw",
            "ann",
        ] {
            assert!(matches!(run(None, &[token]), Step::Failed(_)), "{token}");
        }
    }
}
