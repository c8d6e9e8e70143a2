//! Chooses file names for groups, so that group IDs that differ only in case never share a file on
//! a case-insensitive file system.
//!
//! The first such group gets the plain name, and the others get hashed names. Files are never
//! renamed.

use std::collections::BTreeSet;

use store_adapter::volume::VolumePath;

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

    /// Reserves the group's initial file name, plain or hashed, and returns its path.
    pub(super) fn choose(&mut self, group: &str) -> VolumePath {
        let plain_path = layout::offsets_path(group, 0);
        let plain = key(plain_path.file_name());
        if self.names.contains(&plain) {
            return plain_path;
        }
        let hashed_path = layout::offsets_path(group, OFFSETS_CASE_NAME);
        let hashed = key(hashed_path.file_name());
        let next = self.names.range((plain.0.clone(), String::new())..).next();
        let collides = next.is_some_and(|(lower, _)| *lower == plain.0);
        if collides || self.names.contains(&hashed) {
            self.names.insert(hashed);
            return hashed_path;
        }
        self.names.insert(plain);
        plain_path
    }
}
