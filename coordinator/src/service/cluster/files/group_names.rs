//! Chooses file names for groups, so that group IDs that differ only in case never share a file on
//! a case-insensitive file system.
//!
//! The first such group gets the plain name, and the others get hashed names. Files are never
//! renamed.

use std::collections::BTreeSet;

use crate::volume::layout::{self, OFFSETS_CASE_NAME};

/// The group file names in use.
#[derive(Debug, Default)]
pub(super) struct GroupNames {
    /// Pairs of (lowercase name, actual name).
    names: BTreeSet<(String, String)>,
    /// Whether the directory has been listed. A later listing may be older than `names`.
    pub(super) is_listed: bool,
    /// Hash slots of group IDs that this broker has taken over since the last listing. Their
    /// previous owners may have changed the files.
    pub(super) new_slots: BTreeSet<u32>,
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

    /// Reserves the group's initial file name, and returns its number: 0 for the plain name, or
    /// [`OFFSETS_CASE_NAME`] for the hashed one.
    pub(super) fn choose(&mut self, group: &str) -> u32 {
        let key_of = |number| key(layout::offsets_path(group, number).file_name());
        let plain = key_of(0);
        if self.names.contains(&plain) {
            return 0;
        }
        let hashed = key_of(OFFSETS_CASE_NAME);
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
