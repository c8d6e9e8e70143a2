//! `--generate-admin-token`: creates a random token for the admin API at startup, so that the
//! operator does not have to provide one.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use gateway::config::{ConfigError, Settings};
use gateway_commands::output::bytes::hex;

const KEY: &str = "admin.token.file";

/// Creates the token file, readable only by its owner. An existing file is kept.
pub(crate) fn generate(settings: &Settings) -> Result<(), ConfigError> {
    let create = || {
        let mut random = [0; 16];
        getrandom::fill(&mut random)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(settings.get(KEY).value)?;
        writeln!(file, "{}", hex(&random)).and_then(|()| file.sync_all())
    };
    match create() {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            let allowed = format!("a file that --generate-admin-token can create ({error})");
            Err(settings.invalid_value(KEY, allowed))
        }
        _ => Ok(()),
    }
}
