//! Rejects packed statements, such as `let (a, b) = (x, y);`, which hide two statements in one.
//!
//! `packed.txt` exempts those that are older than the rule. It has one entry for each: a hash of
//! the left side, which stays the same when the statement moves or its values change. An entry
//! must go with its statement, so the list only shrinks. `UPDATE_GOLDEN=1` removes such entries,
//! and never adds one.

use std::collections::BTreeMap;
use std::fs;

use blackbox::process::repository;

use super::files;

const EXEMPT: &str = "tests/blackbox/tests/system/tidy/packed.txt";

/// The length of the comment or literal that starts `code`, or else 1.
fn token_len(code: &[u8]) -> usize {
    let through = |from: usize, end: &[u8]| {
        let found = (from..code.len()).find(|at| code[*at..].starts_with(end));
        found.map_or(code.len(), |at| at + end.len())
    };
    match code {
        [b'/', b'/', ..] => through(2, b"\n"),
        [b'/', b'*', ..] => through(2, b"*/"),
        [b'\'', b'\\', _, ..] => through(3, b"'"),
        [b'\'', _, b'\'', ..] => 3,
        [b'r', b'"' | b'#', ..] => {
            let hashes = code[1..].iter().take_while(|it| **it == b'#').count();
            if code.get(1 + hashes) != Some(&b'"') {
                return 1;
            }
            through(2 + hashes, &[b"\"", &code[1..=hashes]].concat())
        }
        [b'"', ..] => {
            let mut at = 1;
            while at < code.len() && code[at] != b'"' {
                at += if code[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        _ => 1,
    }
}

/// Splits `code` after the tuple or array that starts it, if that has a comma of its own.
fn split_list(code: &str) -> Option<(&str, &str)> {
    if !code.starts_with(['(', '[']) {
        return None;
    }
    let mut at = 0;
    let mut depth = 0;
    let mut has_comma = false;
    loop {
        match code.as_bytes().get(at)? {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth -= 1,
            b',' if depth == 1 => has_comma = true,
            _ => {}
        }
        at += token_len(&code.as_bytes()[at..]);
        if depth == 0 {
            return has_comma.then(|| code.split_at(at));
        }
    }
}

/// The left side of the packed statement that starts `code`, if there is one.
fn packed_pattern(code: &str) -> Option<&str> {
    let (pattern, mut rest) = split_list(code.strip_prefix("let ").unwrap_or(code))?;
    if let Some(types) = rest.strip_prefix(": ") {
        rest = &types[types.find(" =")?..];
    }
    let (_, rest) = split_list(rest.strip_prefix(" =")?.trim_start())?;
    rest.starts_with(';').then_some(pattern)
}

/// The line number and the hash of each packed statement in a text that rustfmt has formatted.
fn packed_statements(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut end = 0;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        end += line.len();
        if let Some(pattern) = packed_pattern(&text[end - line.trim_start().len()..])
            && !line.trim().is_empty()
        {
            let pattern = pattern.replace([' ', '\n', ','], "");
            let hash = crc32c::crc32c(pattern.as_bytes()) & 0xffff;
            found.push((number, format!("{hash:04x}")));
        }
    }
    found
}

/// Compares the exempt list with the `places` of each hash. Returns the list without its unused
/// entries, and the places of each hash that has more statements than entries.
fn compare(exempt: &str, places: &BTreeMap<String, Vec<String>>) -> (String, Vec<String>) {
    let mut unmatched: BTreeMap<_, _> = places.iter().map(|(k, v)| (&**k, v.len())).collect();
    let mut pruned = String::new();
    for line in exempt.lines() {
        let mut used = Vec::new();
        for hash in line.split(' ') {
            if let Some(count @ 1..) = unmatched.get_mut(hash) {
                *count -= 1;
                used.push(hash);
            }
        }
        if !used.is_empty() {
            pruned += &(used.join(" ") + "\n");
        }
    }
    unmatched.retain(|_, count| *count > 0);
    let new = unmatched.into_iter();
    let new = new.map(|(hash, count)| format!("{count} new among {}", places[hash].join(", ")));
    (pruned, new.collect())
}

#[test]
fn no_packed_statement_is_added() {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for source in files(&["rs"]) {
        for (line, hash) in packed_statements(&source.text) {
            let place = format!("{}:{line}", source.path);
            places.entry(hash).or_default().push(place);
        }
    }
    let path = repository().join(EXEMPT);
    let exempt = fs::read_to_string(&path).unwrap();
    let (pruned, new) = compare(&exempt, &places);
    assert!(
        new.is_empty(),
        "write one statement for each variable:\n{}",
        new.join("\n")
    );
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, pruned).unwrap();
    } else {
        assert!(
            pruned == exempt,
            "{EXEMPT} lists statements that are gone; run this test with UPDATE_GOLDEN=1"
        );
    }
}

#[test]
fn packed_statements_are_found() {
    for text in [
        "let (a, b) = (x, y);",
        "    let (mut a, (b, c)) = (f(x, y), z?);",
        "let (a, b) =\n    (x, y);",
        "let (\n    a,\n    b,\n) = (\n    x, // one)\n    |it| { it; },\n);",
        "let (a, b): ([u8; 2], _) = (x, y);",
        "let [a, b] = [x, y];",
        "(self.a, b[0]) = (x, y);",
        r#"let (a, b) = ("\")é", ')');"#,
        r##"let (a, b) = (r#"")"#, '\'');"##,
        "let (a, b) = (r#type, f::<'a>(/* ) */));",
    ] {
        let found = packed_statements(&format!("fn f() {{\n\n{text}\n}}"));
        assert!(matches!(found[..], [(3, _)]), "{text}: {found:?}");
    }
}

#[test]
fn other_statements_are_accepted() {
    for text in [
        "let (a, b) = pair(x, y);",
        "let pair = (x, y);",
        "let (a, b) = (x + y).split(1, 2);",
        "let [a, b] = [x, y].map(f);",
        "let [a, b] = [f(x, y); 2];",
        "let (a, b) = if c { (x, y) } else { (y, x) };",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (1, b) = (x, y) {}",
        "(a, b) => (x, y),",
        "(a, b) == (x, y);",
        "// let (a, b) = (x, y);",
        "let (a, b) = (x, \"",
    ] {
        assert_eq!(packed_statements(text), [], "{text}");
    }
}

#[test]
fn the_hash_depends_only_on_the_left_side() {
    let hash = |text| packed_statements(text).remove(0).1;
    let original = hash("let (a, b) = (x, y);");
    assert_eq!(original, hash("\n  let (\n a,\n b,\n) = (m::x, y);"));
    assert_ne!(original, hash("let (a, c) = (x, y);"));
}

#[test]
fn each_entry_exempts_one_statement_and_none_is_added() {
    let places = BTreeMap::from([
        ("aaaa".into(), vec!["a.rs:1".into(), "b.rs:2".into()]),
        ("bbbb".into(), vec!["c.rs:3".into()]),
        ("cccc".into(), vec!["d.rs:4".into()]),
    ]);
    let (pruned, new) = compare("aaaa bbbb bbbb\ndddd\n", &places);
    assert_eq!(pruned, "aaaa bbbb\n");
    assert_eq!(new, ["1 new among a.rs:1, b.rs:2", "1 new among d.rs:4"]);
}
