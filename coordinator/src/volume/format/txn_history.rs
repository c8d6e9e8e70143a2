//! `txn_history/slot-<n>/<epoch>-<seq>.jsonl`: the state transitions in one slot (hash bucket) of
//! transactional IDs, one per line, for operators to inspect. A crash may tear a file's last line,
//! which loses only that line.

use serde::{Deserialize, Serialize};

use super::txn_slot::{ClientEntry, TopicPartitionsEntry, partitions_to_file, state_name};
use super::{Extra, FormatError};
use crate::machine::txn::{Transition, TxnState};

/// Longest line that is read, bytes.
pub const HISTORY_LINE_MAX: usize = 16 << 20;

/// One transition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryLine {
    /// Time of the transition, ms since the Unix epoch.
    pub ts: i64,
    /// The transactional id.
    pub transactional_id: String,
    /// Its producer id afterwards.
    pub pid: i64,
    /// Its epoch afterwards.
    pub epoch: i16,
    /// Number of its last transaction.
    pub txn_seq: u64,
    /// The state before.
    #[serde(with = "state_name")]
    pub from: TxnState,
    /// The state afterwards.
    #[serde(with = "state_name")]
    pub to: TxnState,
    /// The cause of the transition.
    pub cause: String,
    /// The client that requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientEntry>,
    /// Partitions of the transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<TopicPartitionsEntry>,
    /// Groups of the transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl HistoryLine {
    /// The line of a transition.
    pub fn of(transactional_id: &str, transition: &Transition) -> Self {
        Self {
            ts: transition.at_ms,
            transactional_id: transactional_id.to_owned(),
            pid: transition.pid.0,
            epoch: transition.epoch.0,
            txn_seq: transition.txn_seq,
            from: transition.from,
            to: transition.to,
            cause: transition.cause.name().to_owned(),
            client: transition.client.as_ref().map(ClientEntry::of),
            partitions: partitions_to_file(&transition.partitions),
            groups: transition.groups.iter().map(ToString::to_string).collect(),
            extra: Extra::new(),
        }
    }

    /// Serializes the line, including its newline.
    ///
    /// # Errors
    /// When it can't be written as JSON, or is too long to read.
    pub fn encode(&self) -> Result<Vec<u8>, FormatError> {
        let mut line = serde_json::to_vec(self).map_err(|error| FormatError(error.to_string()))?;
        if line.len() > HISTORY_LINE_MAX {
            return Err(FormatError(format!(
                "it would exceed {HISTORY_LINE_MAX} bytes"
            )));
        }
        line.push(b'\n');
        Ok(line)
    }

    /// Parses a file. Returns its valid lines and the number of unreadable ones.
    pub fn read(bytes: &[u8]) -> (Vec<Self>, usize) {
        let mut lines = Vec::new();
        let mut unreadable = 0;
        for line in bytes
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            let fits = line.len() <= HISTORY_LINE_MAX;
            match serde_json::from_slice(line) {
                Ok(line) if fits => lines.push(line),
                _ => unreadable += 1,
            }
        }
        (lines, unreadable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = concat!(
        r#"{"ts":1790000000000,"transactionalId":"tx","pid":7,"epoch":2,"txnSeq":1,"#,
        r#""from":"Ongoing","to":"PrepareAbort","cause":"reaper","partitions":[{"topic":"out","#,
        r#""partitions":[0]}],"groups":["g"],"zz":1}"#
    );

    #[test]
    fn lines_round_trip_and_torn_lines_are_counted() {
        let text = format!("{SAMPLE}\n{SAMPLE}\n{}", &SAMPLE[..40]);
        let (lines, gaps) = HistoryLine::read(text.as_bytes());
        assert_eq!((lines.len(), gaps), (2, 1));
        assert_eq!(lines[0].to, TxnState::PrepareAbort);
        assert_eq!(lines[1].encode().unwrap(), format!("{SAMPLE}\n").as_bytes());
        assert_eq!(HistoryLine::read(b"\n\0\n{}\n"), (Vec::new(), 2));
    }

    #[test]
    fn line_that_is_too_long_to_read_is_not_encoded() {
        let long = SAMPLE.replace("\"g\"", &format!("\"{}\"", "g".repeat(HISTORY_LINE_MAX)));
        assert!(
            serde_json::from_str::<HistoryLine>(&long)
                .unwrap()
                .encode()
                .is_err()
        );
    }
}
