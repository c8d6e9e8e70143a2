//! Chooses the directory for each topic's files, so that topics whose names differ only in case
//! never share one.
//!
//! It is the topic's name if that is free on a file system that ignores case, and otherwise the
//! name with the first free suffix `+1`, `+2` and so on. No topic name contains `+`. Until a
//! deleted topic's directory is removed and forgotten, a new topic of the same name uses it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::topic_name;
use crate::volume::layout;

/// Topic directories, by topic name.
#[derive(Debug, Default)]
pub(in crate::service) struct TopicDirs {
    /// Topics whose directory is their name.
    plain: BTreeSet<String>,
    suffixed: SuffixedDirs,
    /// Every name in the volume's root directory, in lower case.
    used_names: BTreeSet<String>,
}

/// The directories whose name has a `+N` suffix, by topic name. Clones share the map.
#[derive(Debug, Clone, Default)]
pub(in crate::service) struct SuffixedDirs(Arc<BTreeMap<String, String>>);

impl SuffixedDirs {
    /// The directory of a topic.
    pub(in crate::service) fn dir<'a>(&'a self, topic: &'a str) -> &'a str {
        self.0.get(topic).map_or(topic, String::as_str)
    }
}

/// The topic that a directory would belong to.
pub(in crate::service) fn topic_of(dir: &str) -> Option<&str> {
    let topic = match dir.split_once('+') {
        Some((topic, number)) => number.parse::<u32>().ok().map(|_| topic)?,
        None => dir,
    };
    (!layout::is_reserved(dir) && topic_name::validate(topic).is_ok()).then_some(topic)
}

impl TopicDirs {
    /// Records an entry of the root directory. `topic` is `None` unless it is a topic's directory.
    pub(in crate::service) fn record(&mut self, name: &str, topic: Option<&str>) {
        self.used_names.insert(name.to_ascii_lowercase());
        match topic {
            Some(topic) if topic == name => drop(self.plain.insert(topic.to_owned())),
            Some(topic) => {
                Arc::make_mut(&mut self.suffixed.0).insert(topic.to_owned(), name.to_owned());
            }
            None => {}
        }
    }

    /// Whether a topic has a directory.
    pub(in crate::service) fn contains(&self, topic: &str) -> bool {
        self.plain.contains(topic) || self.suffixed.0.contains_key(topic)
    }

    /// Forgets the entries of the root directory other than `names`.
    pub(in crate::service) fn retain(&mut self, names: &BTreeSet<String>) {
        let lower: BTreeSet<_> = names.iter().map(|it| it.to_ascii_lowercase()).collect();
        self.used_names.retain(|name| lower.contains(name));
        self.plain.retain(|dir| names.contains(dir));
        Arc::make_mut(&mut self.suffixed.0).retain(|_, dir| names.contains(dir));
    }

    /// Chooses a directory for a topic, unless it has one.
    pub(in crate::service) fn reserve(&mut self, topic: &str) {
        if self.contains(topic) {
            return;
        }
        // Reserved names are the broker's own, such as `__cluster`. Foreign ones belong to other
        // software, such as `.snapshot`.
        let is_free = |dir: &str| {
            let lower = dir.to_ascii_lowercase();
            !(self.used_names.contains(&lower)
                || layout::is_reserved(&lower)
                || layout::is_foreign(dir))
        };
        let mut dir = topic.to_owned();
        if !is_free(&dir) {
            let mut suffixed = (1..=u32::MAX).map(|number| format!("{topic}+{number}"));
            let free = suffixed.find(|dir| !self.used_names.contains(&dir.to_ascii_lowercase()));
            dir = free.unwrap_or(dir);
        }
        self.record(&dir, Some(topic));
    }

    /// Every topic name that has a directory.
    pub(in crate::service) fn topics(&self) -> BTreeSet<String> {
        self.plain
            .iter()
            .chain(self.suffixed.0.keys())
            .cloned()
            .collect()
    }

    pub(in crate::service) fn suffixed(&self) -> &SuffixedDirs {
        &self.suffixed
    }
}
