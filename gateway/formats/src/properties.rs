//! Java's `.properties` format, as `java.util.Properties.load` reads it.

/// What Java counts as white space here.
const WHITESPACE: [char; 3] = [' ', '\t', '\u{c}'];

/// Parses a file into the starting line number, key and value of each entry.
///
/// # Errors
/// The line with a malformed `\u` escape.
pub fn parse(text: &str) -> Result<Vec<(usize, String, String)>, String> {
    let text = text.replace("\r\n", "\n");
    let mut entries = Vec::new();
    let lines = text.split(['\n', '\r']);
    let mut lines = (1..).zip(lines.map(|line| line.trim_start_matches(WHITESPACE)));
    while let Some((number, line)) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let (mut logical, mut last) = (line.to_owned(), line);
        while continues(last) {
            logical.pop();
            last = lines.next().map_or("", |(_, next)| next);
            logical.push_str(last);
        }
        let (key, value) = split(&logical);
        let (key, value) = unescape(key).zip(unescape(value)).ok_or_else(|| {
            format!(r"line {number}: malformed \uXXXX escape; write a backslash as \\")
        })?;
        entries.push((number, key, value));
    }
    Ok(entries)
}

/// Whether a line ends with an odd number of backslashes.
fn continues(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits at the first separator that is not escaped: `=`, `:` or white space.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let is_separator = |c: char| {
        let separates = !escaped && (c == '=' || c == ':' || WHITESPACE.contains(&c));
        escaped = c == '\\' && !escaped;
        separates
    };
    let end = line.find(is_separator).unwrap_or(line.len());
    let (key, rest) = line.split_at(end);
    let rest = rest.trim_start_matches(WHITESPACE);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(WHITESPACE))
}

/// `None` if a `\u` is not followed by four hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    // Escapes are UTF-16 code units: two of them may form one character.
    let mut units = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let c = match (c == '\\').then(|| chars.next()) {
            None => c,
            Some(Some('t')) => '\t',
            Some(Some('n')) => '\n',
            Some(Some('r')) => '\r',
            Some(Some('f')) => '\u{c}',
            Some(Some('u')) => {
                let digit = |unit: u32, _| Some(unit * 16 + chars.next()?.to_digit(16)?);
                units.push(u16::try_from((0..4).try_fold(0, digit)?).ok()?);
                continue;
            }
            Some(Some(other)) => other,
            Some(None) => break,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_as_java_does() {
        let text = "# comment\n\n! another\n a = 1 \nb:2\nc 3\nlong=x,\\\n   y\nesc\\=aped = \
                    \\u0041\\tB\nempty=\nlast=\\\\\n";
        let expected = [
            (4, "a", "1 "),
            (5, "b", "2"),
            (6, "c", "3"),
            (7, "long", "x,y"),
            (9, "esc=aped", "A\tB"),
            (10, "empty", ""),
            (11, "last", "\\"),
        ];
        let expected: Vec<_> = expected
            .iter()
            .map(|(line, key, value)| (*line, (*key).to_owned(), (*value).to_owned()))
            .collect();
        for end in ["\n", "\r\n", "\r"] {
            assert_eq!(
                parse(&text.replace('\n', end)).unwrap(),
                expected,
                "{end:?}"
            );
        }
    }

    #[test]
    fn unicode_escapes_are_utf_16() {
        assert_eq!(parse(r"a=\ud83d\uDE00").unwrap()[0].2, "\u{1f600}");
        for malformed in [r"C:\users", r"\u12", r"\u+123"] {
            let error = parse(&format!("\na={malformed}")).unwrap_err();
            assert!(error.starts_with("line 2: malformed"), "{error}");
        }
    }
}
