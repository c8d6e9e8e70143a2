//! Accepts the spellings of kcat, rpk and Kafka's tools, or names ours.
//!
//! Only a word that the command does not know is looked up, so no valid command line changes its
//! meaning. This runs before clap and parses no value, because a file may be a pipe that can be
//! read only once.

mod table;

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::{Arg, Command};

use self::table::{Action, ROOT, SURPLUS};

/// A word of another tool that has no replacement.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unexpected argument '{word}' for '{command}': {advice}")]
pub(super) struct ForeignWord {
    command: String,
    word: String,
    advice: &'static str,
}

/// Rewrites the arguments after the program's name in our spelling. Other mistakes are left to
/// clap.
pub(super) fn translate(
    root: &Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, ForeignWord> {
    let mut scan = Scan {
        command: root,
        path: ROOT.to_owned(),
        globals: Vec::new(),
        positionals: 0,
        unread: words.into_iter().collect(),
        accepted: Vec::new(),
    };
    while let Some(word) = scan.unread.pop_front() {
        let is_understood = match word.as_bytes() {
            b"--" => false,
            [b'-', b'-', ..] => scan.long_flag(&word)?,
            [b'-', letter, ..] if letter.is_ascii_alphabetic() => scan.short_flag(&word)?,
            _ => scan.bare_word(&word)?,
        };
        if !is_understood {
            scan.accepted.push(word);
            scan.accepted.extend(scan.unread.drain(..));
        }
    }
    Ok(scan.accepted)
}

/// A pass over the arguments. Its methods return whether they understood a word.
struct Scan<'a> {
    command: &'a Command,
    /// The name of `command` in the table.
    path: String,
    /// The flags that `command` inherits.
    globals: Vec<&'a Arg>,
    /// The number of positional arguments of `command` so far.
    positionals: usize,
    unread: VecDeque<OsString>,
    accepted: Vec<OsString>,
}

impl Scan<'_> {
    /// Whether the matching flag takes a value; `None` if there is no such flag.
    fn takes_value(&self, matches: impl Fn(&Arg) -> bool) -> Option<bool> {
        let mut flags = (self.command.get_arguments()).chain(self.globals.iter().copied());
        let flag = flags.find(|flag| matches(flag))?;
        Some(flag.get_action().takes_values())
    }

    /// Reads `--flag` or `--flag=VALUE`.
    fn long_flag(&mut self, word: &OsStr) -> Result<bool, ForeignWord> {
        let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
        let flag = String::from_utf8_lossy(parts.next().unwrap_or_default());
        let value = parts.next().map(OsStr::from_bytes);
        if let Some(takes_value) = self.takes_value(|it| it.get_long() == flag.get(2..)) {
            self.accept(word, takes_value && value.is_none());
            return Ok(true);
        }
        match (self.look_up(&flag, &flag)?, value) {
            (Some(Action::Replace(ours)), _) => self.replace(ours, value),
            (Some(Action::KeepValue), Some(value)) => self.unread.push_front(value.to_owned()),
            (Some(Action::KeepValue | Action::Drop), None) => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Reads the first flag of `-f`, `-fVALUE` or `-abc`.
    fn short_flag(&mut self, word: &OsStr) -> Result<bool, ForeignWord> {
        let (flag, rest) = word.as_bytes().split_at(2);
        let flag = String::from_utf8_lossy(flag);
        let value = rest.strip_prefix(b"=").unwrap_or(rest);
        let value = (!rest.is_empty()).then(|| OsStr::from_bytes(value));
        match self.takes_value(|it| it.get_short() == flag.chars().last()) {
            Some(true) => self.accept(word, value.is_none()),
            Some(false) if rest.first().is_some_and(|it| !it.is_ascii_alphabetic()) => {
                return Ok(false);
            }
            Some(false) => {
                self.accept(OsStr::new(&*flag), false);
                self.unread_flags(rest);
            }
            None => match self.look_up(&flag, &flag)? {
                Some(Action::Replace(ours)) => self.replace(ours, value),
                Some(Action::KeepValue) => {
                    if let Some(value) = value {
                        self.unread.push_front(value.to_owned());
                    }
                }
                Some(Action::Drop) => self.unread_flags(rest),
                _ => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Reads a subcommand or a positional argument.
    fn bare_word(&mut self, word: &OsStr) -> Result<bool, ForeignWord> {
        let text = word.to_string_lossy();
        if let Some(next) = self.command.find_subcommand(word) {
            self.path = match self.path.as_str() {
                ROOT => next.get_name().to_owned(),
                parent => format!("{parent} {}", next.get_name()),
            };
            let flags = self.command.get_arguments();
            self.globals.extend(flags.filter(|it| it.is_global_set()));
            self.command = next;
            self.positionals = 0;
            self.accept(word, false);
            return Ok(true);
        }
        let is_config_file = self.path == ROOT && Path::new(word).is_file();
        if self.command.has_subcommands() && !is_config_file {
            if let Some(Action::Replace(ours)) =
                self.look_up(text.trim_end_matches(".sh"), &text)?
            {
                self.replace(ours, None);
                return Ok(true);
            }
        } else if self.positionals >= self.command.get_positionals().count()
            && let Some(Action::Replace(ours)) = self.look_up(SURPLUS, &text)?
        {
            self.replace(ours, Some(word));
            return Ok(true);
        }
        self.positionals += 1;
        self.accept(word, false);
        Ok(true)
    }

    /// Looks up `key`, which stands for `word`. Advice becomes an error.
    fn look_up(&self, key: &str, word: &str) -> Result<Option<Action>, ForeignWord> {
        match table::find(&self.path, key) {
            Some(Action::Advise(advice)) => Err(ForeignWord {
                command: self.path.clone(),
                word: word.to_owned(),
                advice,
            }),
            action => Ok(action),
        }
    }

    fn accept(&mut self, word: &OsStr, value_follows: bool) {
        self.accepted.push(word.to_owned());
        if value_follows {
            let is_value = |next: &mut OsString| !next.as_bytes().starts_with(b"--");
            self.accepted.extend(self.unread.pop_front_if(is_value));
        }
    }

    fn replace(&mut self, ours: &str, value: Option<&OsStr>) {
        let mut word = OsString::from(ours);
        if let Some(value) = value {
            word.push("=");
            word.push(value);
        }
        self.unread.push_front(word);
    }

    /// Puts back the remaining letters of `-abc`.
    fn unread_flags(&mut self, letters: &[u8]) {
        if !letters.is_empty() {
            let word = [b"-", letters].concat();
            self.unread.push_front(OsStr::from_bytes(&word).to_owned());
        }
    }
}

#[cfg(test)]
mod tests;
