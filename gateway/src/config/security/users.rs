//! Parses the initial SCRAM users in `--add-scram-file`. Each line has the syntax of
//! `kafka-storage.sh --add-scram`: `SCRAM-SHA-512=[name=NAME,password=PASSWORD]`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;

use crate::protocol::scram::{ITERATIONS, Scram};

/// Parses one credential per line.
///
/// # Errors
/// The number of the first line that is malformed.
pub fn parse(text: &str) -> Result<Vec<ScramCredentialUpsertion>, usize> {
    let lines = (1..).zip(text.lines().flat_map(|it| it.split('\r')).map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(number, line)| credential(line).ok_or(number))
        .collect()
}

fn credential(line: &str) -> Option<ScramCredentialUpsertion> {
    let (mechanism, rest) = line.split_once('=')?;
    let scram = Scram::from_name(mechanism.trim())?;
    let mut rest = rest.trim().strip_prefix('[')?.strip_suffix(']')?;
    let mut fields = BTreeMap::new();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => after.split_at(after.find(',').unwrap_or(after.len())),
        };
        fields.insert(name.trim(), value);
        rest = after.strip_prefix(',').unwrap_or(after);
    }
    let mut take = |name| fields.remove(name).filter(|it| !it.is_empty());
    let iterations = take("iterations").map_or(Some(*ITERATIONS.start()), |it| it.parse().ok());
    let iterations = iterations.filter(|it| ITERATIONS.contains(it))?;
    let (password, salt, salted) = (take("password"), take("salt"), take("saltedpassword"));
    let mut upsertion = scram.upsertion(take("name")?, password.unwrap_or_default(), iterations);
    match (password, salt, salted) {
        // With a plain password, the generated salt is used and a configured one is ignored.
        (Some(_), _, None) => {}
        (None, Some(salt), Some(salted)) => {
            upsertion.salt = STANDARD.decode(salt).ok()?.into();
            upsertion.salted_password = STANDARD.decode(salted).ok()?.into();
        }
        _ => return None,
    }
    fields.is_empty().then_some(upsertion)
}
