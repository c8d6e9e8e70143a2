//! How an open transaction on a partition compares with its coordinator's state.

use serde::{Deserialize, Serialize};

/// [`OpenTxn::standing`](super::OpenTxn::standing) explains the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Standing {
    Ongoing,
    Deciding,
    Queued,
    Hanging,
    Mirrored,
    /// Also any value of a newer broker.
    #[serde(other)]
    Unknown,
}

impl Standing {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ongoing => "ongoing",
            Self::Deciding => "deciding",
            Self::Queued => "queued",
            Self::Hanging => "hanging",
            Self::Mirrored => "mirrored",
            Self::Unknown => "unknown",
        }
    }
}
