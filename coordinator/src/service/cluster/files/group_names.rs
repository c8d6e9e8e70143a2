//! Which name the file of a group has, so that groups that differ only in case never share a file
//! on a file system that ignores case.
//!
//! The first of them gets its plain name, and the others a hashed one. A file keeps its name.

use std::collections::BTreeSet;

use crate::volume::layout::{self, OFFSETS_CASE_NAME};

/// The names that are in use among the files of groups.
#[derive(Debug, Default)]
pub(super) struct GroupNames {
    /// Each in lower case, and as it is.
    names: BTreeSet<(String, String)>,
    /// The directory was listed. A later listing may be older than `names`.
    pub(super) listed: bool,
    /// Slots that were claimed since the last listing: others may have changed their files.
    pub(super) claimed: BTreeSet<u32>,
}

fn key(name: &str) -> (String, String) {
    (name.to_ascii_lowercase(), name.to_owned())
}

impl GroupNames {
    pub(super) fn insert(&mut self, name: &str) {
        self.names.insert(key(name));
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.names.remove(&key(name));
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.names.retain(|(_, name)| keep(name));
    }

    /// The number of the group's first name, which is in use from now on.
    pub(super) fn choose(&mut self, group: &str) -> u32 {
        let key_of = |number| key(layout::offsets_path(group, number).file_name());
        let (plain, hashed) = (key_of(0), key_of(OFFSETS_CASE_NAME));
        if self.names.contains(&plain) {
            return 0;
        }
        let next = self.names.range((plain.0.clone(), String::new())..).next();
        let collides = next.is_some_and(|(lower, _)| *lower == plain.0);
        if collides || self.names.contains(&hashed) {
            self.names.insert(hashed);
            return OFFSETS_CASE_NAME;
        }
        self.names.insert(plain);
        0
    }
}
