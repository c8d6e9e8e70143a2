//! The files in `security/`: the ACLs, SCRAM credentials and client quotas that all
//! brokers of a cluster enforce.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Format, FormatError};

const VERSION: u32 = 1;

/// The format shared by these files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SecurityFile<T: Ord> {
    version: u32,
    /// Changes with every write, so a reader can detect a change from the file's first bytes.
    #[serde(default)]
    revision: Uuid,
    pub(crate) entries: BTreeSet<T>,
}

impl<T: Ord> SecurityFile<T> {
    pub(crate) fn new(revision: Uuid, entries: BTreeSet<T>) -> Self {
        Self {
            version: VERSION,
            revision,
            entries,
        }
    }
}

impl<T: Ord + Serialize + DeserializeOwned> Format for SecurityFile<T> {
    const LEN_MAX: u64 = 16 << 20;

    fn check(&self) -> Result<(), FormatError> {
        match self.version {
            VERSION => Ok(()),
            other => Err(FormatError(format!(
                "unsupported version {other}; expected 1"
            ))),
        }
    }
}

/// The server-side SCRAM credential derived from a password (RFC 5802).
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are those of the RFC")]
pub struct Credential {
    pub user: String,
    /// Such as `SCRAM-SHA-256`.
    pub mechanism: String,
    pub iterations: u32,
    #[serde(with = "encoded")]
    pub salt: Vec<u8>,
    #[serde(with = "encoded")]
    pub stored_key: Vec<u8>,
    #[serde(with = "encoded")]
    pub server_key: Vec<u8>,
}

impl Credential {
    /// A credential without keys. It sorts just before the real one of this user and mechanism.
    pub fn blank(user: &str, mechanism: &str) -> Self {
        Self {
            user: user.to_owned(),
            mechanism: mechanism.to_owned(),
            ..Self::default()
        }
    }

    /// The credential of a user for a mechanism.
    pub fn find<'a>(all: &'a BTreeSet<Self>, user: &str, mechanism: &str) -> Option<&'a Self> {
        let next = all.range(Self::blank(user, mechanism)..).next();
        next.filter(|it| it.user == user && it.mechanism == mechanism)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.mechanism, self.user)
    }
}

/// Serializes bytes as Base64.
mod encoded {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(input)?;
        STANDARD.decode(text).map_err(D::Error::custom)
    }
}
