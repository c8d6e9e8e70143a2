//! Indents JSON for display. Only the whitespace changes: parsing and printing it would round large
//! numbers, reorder keys and drop repeated ones.

use serde::de::IgnoredAny;

/// Deeper levels are not indented further, which bounds the size of a page.
const DEPTH_MAX: usize = 12;

/// The lines of a JSON object or array; `None` for other text. If `is_cut`, its end may be missing.
pub(super) fn indent(text: &str, is_cut: bool) -> Option<Vec<String>> {
    let error = serde_json::from_str::<IgnoredAny>(text).err();
    if !text.trim_start().starts_with(['{', '[']) || error.is_some_and(|it| !is_cut || !it.is_eof())
    {
        return None;
    }
    let (mut lines, mut line) = (Vec::new(), String::new());
    let (mut depth, mut in_string, mut is_escaped) = (0, false, false);
    for c in text.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || c != '"', !is_escaped && c == '\\');
        } else if c.is_ascii_whitespace() {
            continue;
        } else {
            let (has_opened, closes) = (line.ends_with(['{', '[']), matches!(c, '}' | ']'));
            depth = depth + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || line.ends_with(',') {
                lines.push(std::mem::replace(
                    &mut line,
                    "  ".repeat(depth.min(DEPTH_MAX)),
                ));
            } else if line.ends_with(':') {
                line.push(' ');
            }
            in_string = c == '"';
        }
        line.push(c);
    }
    lines.push(line);
    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whitespace_changes() {
        let lines = indent(r#"{"b":[1e400,{}], "a":"x\", {"}"#, false).unwrap();
        let expected = [
            "{",
            r#"  "b": ["#,
            "    1e400,",
            "    {}",
            "  ],",
            r#"  "a": "x\", {""#,
            "}",
        ];
        assert_eq!(lines, expected);
        assert_eq!(indent(r#"["cu"#, true).unwrap(), ["[", r#"  "cu"#]);
        for other in [r#"["cu"#, "[INFO] up", "1", "{}}"] {
            assert_eq!(indent(other, false), None, "{other}");
        }
    }
}
