//! Finds broker config keys by name, and suggests corrections for misspelled names.

use super::super::ignored::FAMILIES;
use super::{Effect, Key, all, kafka};

/// Finds a key by name or alias.
pub fn find(name: &str) -> Option<&'static Key> {
    all().find(|key| key.name == name || key.aliases.contains(&name))
}

/// Why a Kafka key is ignored; `None` if the key has an effect or is unknown.
pub fn ignored_because(name: &str) -> Option<&'static str> {
    match find(name) {
        Some(key) => match key.effect {
            Effect::Used => None,
            Effect::Ignored(reason) => Some(reason),
        },
        // Whole families of keys, such as `log.flush.*`, are ignored by prefix.
        None => FAMILIES
            .iter()
            .find(|(prefix, _)| name.starts_with(prefix))
            .filter(|_| !is_typo(name))
            .map(|(_, reason)| *reason),
    }
}

/// Whether a name is unknown to Kafka and within three edits of a known key.
fn is_typo(name: &str) -> bool {
    let near = |known| distance(name, known) <= 3;
    kafka::find(name).is_none() && closest(name).is_some_and(near)
}

/// The known key that `name` most likely misspells: within one edit, plus one per six bytes.
pub fn closest(name: &str) -> Option<&'static str> {
    let names = all().flat_map(|key| std::iter::once(key.name).chain(key.aliases.iter().copied()));
    names
        .map(|known| (distance(name, known), known))
        .filter(|(distance, known)| *distance <= 1 + known.len() / 6)
        .min()
        .map(|(_, known)| known)
}

/// Levenshtein distance in bytes, the unit of the threshold in [`closest`].
fn distance(a: &str, b: &str) -> usize {
    strsim::generic_levenshtein(&Vec::from(a), &Vec::from(b))
}
