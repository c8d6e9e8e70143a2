//! Reads a profile from AWS's shared config and credentials files.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result};
use gateway_formats::text::read_text;

use crate::security::Properties;
use crate::security::external::MAX_MIB;

/// The settings of a profile, which are empty if it does not exist.
pub(super) fn load(environment: &Properties, name: &str) -> Result<Properties> {
    let mut profile = Properties::default();
    // The later file takes precedence.
    for (variable, default) in [
        ("AWS_CONFIG_FILE", "~/.aws/config"),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
    ] {
        let path = environment.get(&[variable]).unwrap_or(default);
        let path = match (path.strip_prefix("~/"), environment.get(&["HOME"])) {
            (Some(rest), Some(home)) => format!("{home}/{rest}"),
            (Some(_), None) => continue,
            (None, _) => path.to_owned(),
        };
        match read_text(Path::new(&path), MAX_MIB) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            text => add_section(&mut profile, &text.context(path)?, name),
        }
    }
    Ok(profile)
}

fn add_section(profile: &mut Properties, text: &str, name: &str) {
    let mut is_selected = false;
    // The indentation of a key such as `s3 =`, below which deeper lines are nested settings.
    let mut parent = None;
    for line in text.split(['\n', '\r']) {
        let indent = line.len() - line.trim_start().len();
        let line = without_comment(line).trim();
        if let Some((header, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            let header = header.trim().strip_prefix("profile ").unwrap_or(header);
            (is_selected, parent) = (header.trim().trim_matches('"') == name, None);
        } else if let Some((key, value)) = line.split_once(['=', ':'])
            && is_selected
            && parent.is_none_or(|it| indent <= it)
        {
            parent = value.is_empty().then_some(indent);
            profile.0.insert(key.trim().to_lowercase(), value.into());
        }
    }
}

fn without_comment(line: &str) -> &str {
    let mut heads = line.match_indices(['#', ';']).map(|(at, _)| &line[..at]);
    heads
        .find(|it| it.is_empty() || it.ends_with([' ', '\t']))
        .unwrap_or(line)
}
