//! Parses `sasl.jaas.config`, which has the form `LoginModule required name="value" ...;`.

use std::collections::BTreeMap;

/// Returns the words that are not options, and the options. In a valid entry, those words are the
/// login module and its flag.
pub fn parse(entry: &str) -> (Vec<String>, BTreeMap<String, String>) {
    let (mut head, mut options) = (Vec::new(), BTreeMap::new());
    let mut words = words(entry).into_iter().peekable();
    while let Some(word) = words.next() {
        if words.next_if(|next| next == "=").is_some() {
            options.insert(word, words.next().unwrap_or_default());
        } else {
            head.push(word);
        }
    }
    (head, options)
}

/// Splits a JAAS entry into words, quoted strings and equals signs.
fn words(entry: &str) -> Vec<String> {
    let (mut words, mut chars) = (Vec::new(), entry.chars().peekable());
    let separates = |c: char| c.is_whitespace() || c == ';';
    while let Some(first) = chars.find(|c| !separates(*c)) {
        let word: &mut String = words.push_mut(String::new());
        if matches!(first, '"' | '\'') {
            while let Some(c) = chars.next().filter(|c| *c != first) {
                word.extend(if c == '\\' { chars.next() } else { Some(c) });
            }
        } else {
            word.push(first);
            let continues_word = |c: &char| first != '=' && *c != '=' && !separates(*c);
            word.extend(std::iter::from_fn(|| chars.next_if(continues_word)));
        }
    }
    words
}
