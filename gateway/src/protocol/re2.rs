//! Regular expressions in the syntax of RE2/J, which Kafka uses for patterns in requests.
//!
//! Rust's syntax is close but differs: its `\w` is Unicode, it has no `\Q`, and it gives meaning to
//! `&&`, `[` and `\<`. So a pattern is translated, with every literal written as a code point.

use std::fmt::Write as _;

use regex_automata::meta::Regex;
use regex_automata::util::syntax;

/// Maximum length of a pattern, in bytes.
const LEN_MAX: usize = 32_767;
/// Maximum size of a compiled pattern, in bytes.
const COMPILED_MAX: usize = 4 << 20;
/// Maximum nesting depth.
const DEPTH_MAX: u32 = 64;
/// RE2's largest repetition count.
const REPEAT_MAX: u32 = 1000;

/// Compiles a pattern that must match a whole text; `None` if it is invalid or too large.
pub(crate) fn compile(pattern: &str) -> Option<Regex> {
    if pattern.len() > LEN_MAX {
        return None;
    }
    let mut translator = Translator {
        rest: pattern,
        out: String::new(),
    };
    translator.translate()?;
    Regex::builder()
        .configure(Regex::config().nfa_size_limit(Some(COMPILED_MAX)))
        .syntax(syntax::Config::new().nest_limit(DEPTH_MAX))
        .build(&format!(r"\A(?:{})\z", translator.out))
        .ok()
}

/// Its methods return `None` where RE2/J rejects the pattern.
struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Translator<'a> {
    fn translate(&mut self) -> Option<()> {
        let (mut depth, mut after_repetition) = (0_usize, false);
        while !self.rest.is_empty() {
            let is_repetition = self.repetition()?;
            if is_repetition && after_repetition {
                return None;
            }
            after_repetition = is_repetition;
            if is_repetition {
                continue;
            }
            match self.next()? {
                '(' => depth += usize::from(self.group()?),
                ')' => {
                    depth = depth.checked_sub(1)?;
                    self.out.push(')');
                }
                c @ ('|' | '^' | '$' | '.') => self.out.push(c),
                '[' => self.class()?,
                '\\' => self.escape()?,
                c => self.literal(c),
            }
        }
        (depth == 0).then_some(())
    }

    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes the text before `end`, and `end`.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }

    fn literal(&mut self, c: char) {
        // Writing to a string cannot fail.
        write!(self.out, r"\x{{{:x}}}", u32::from(c)).unwrap_or_default();
    }

    /// Copies a repetition operator, and returns whether there was one. Any other `{` is a literal.
    fn repetition(&mut self) -> Option<bool> {
        let mut len = usize::from(self.rest.starts_with(['*', '+', '?']));
        if let Some(inside) = self.rest.strip_prefix('{')
            && let Some(end) = inside.find(|c: char| !c.is_ascii_digit() && c != ',')
            && inside[end..].starts_with('}')
        {
            let counts = &inside[..end];
            let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
            let is_count = |n: &str| n == "0" || !(n.starts_with('0') || n.contains(','));
            if !min.is_empty() && is_count(min) && is_count(max) {
                let fits = |n: &str| n.is_empty() || n.parse().is_ok_and(|n: u32| n <= REPEAT_MAX);
                (fits(min) && fits(max)).then_some(())?;
                len = end + 2;
            }
        }
        if len > 0 && self.rest[len..].starts_with('?') {
            len += 1;
        }
        let (operator, rest) = self.rest.split_at(len);
        self.out.push_str(operator);
        self.rest = rest;
        Some(len > 0)
    }

    /// Translates the text after `(`, and returns whether a group opens. `(?i)` only sets flags.
    fn group(&mut self) -> Option<bool> {
        if self.eat("?P<") || self.eat("?<") {
            let name = self.until(">")?;
            let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
            (!name.is_empty() && name.chars().all(is_word)).then_some(())?;
        } else if self.eat("?") {
            let end = self.rest.find(|c| !"imsU-".contains(c))?;
            let (flags, rest) = self.rest.split_at(end);
            self.rest = rest;
            let last = self.next().filter(|c| matches!(c, ':' | ')'))?;
            self.out.extend(["(?", flags]);
            self.out.push(last);
            return Some(last == ':');
        }
        self.out.push_str("(?:");
        Some(true)
    }

    /// Translates the text after `\`, outside a character class.
    fn escape(&mut self) -> Option<()> {
        if self.eat("Q") {
            let quoted = self.until(r"\E");
            let quoted = quoted.unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|c| self.literal(c));
            return Some(());
        }
        let anchors = [
            ("A", r"\A"),
            ("z", r"\z"),
            ("b", r"(?-u:\b)"),
            ("B", r"(?-u:\B)"),
        ];
        if let Some((_, anchor)) = anchors.into_iter().find(|(letter, _)| self.eat(letter)) {
            self.out.push_str(anchor);
        } else if self.rest.starts_with(CLASS_LETTERS) {
            self.named_class()?;
        } else {
            let c = self.escaped_char()?;
            self.literal(c);
        }
        Some(())
    }

    /// Translates a character class, after its `[`.
    fn class(&mut self) -> Option<()> {
        let open = if self.eat("^") { "[^" } else { "[" };
        self.out.push_str(open);
        loop {
            let escaped = self.rest.strip_prefix('\\');
            if escaped.is_some_and(|rest| rest.starts_with(CLASS_LETTERS)) {
                self.next();
                self.named_class()?;
            } else if self.rest.starts_with("[:") && self.rest[2..].contains(":]") {
                self.eat("[:");
                let name = self.until(":]")?;
                let bare = name.strip_prefix('^').unwrap_or(name);
                POSIX_CLASSES.split(' ').find(|known| *known == bare)?;
                self.out.extend(["[:", name, ":]"]);
            } else {
                self.class_char()?;
                if !self.rest.starts_with("-]") && self.eat("-") {
                    self.out.push('-');
                    self.class_char()?;
                }
            }
            // A `]` that comes first is a literal.
            if self.eat("]") {
                self.out.push(']');
                return Some(());
            }
        }
    }

    fn class_char(&mut self) -> Option<()> {
        let c = match self.next()? {
            '\\' => self.escaped_char()?,
            c => c,
        };
        self.literal(c);
        Some(())
    }

    /// One of [`CLASS_LETTERS`]. Perl's classes are ASCII.
    fn named_class(&mut self) -> Option<()> {
        let letter = self.next()?;
        let mut negated = letter.is_uppercase();
        let members = match letter.to_ascii_lowercase() {
            'd' => "0-9".to_owned(),
            's' => r"\t\n\f\r\x20".to_owned(),
            'w' => "0-9A-Za-z_".to_owned(),
            _ => {
                let name = if self.eat("{") {
                    negated ^= self.eat("^");
                    self.until("}")?.to_owned()
                } else {
                    self.next()?.to_string()
                };
                let is_name = name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
                (is_name && name.starts_with(char::is_uppercase)).then_some(())?;
                // General categories (`gc`) have one or two letters. So does one script (`sc`), Yi.
                let is_category = name == "Any" || (name.len() <= 2 && name != "Yi");
                format!(r"\p{{{}={name}}}", if is_category { "gc" } else { "sc" })
            }
        };
        self.out
            .extend([if negated { "[^" } else { "[" }, &members, "]"]);
        Some(())
    }

    /// Parses one escaped character, after its `\`.
    fn escaped_char(&mut self) -> Option<char> {
        let octal = self.rest.bytes().take(3);
        let octal = octal
            .take_while(|digit| (b'0'..=b'7').contains(digit))
            .count();
        // A single digit other than 0 would be a backreference.
        let (digits, radix) = if octal > 1 || self.rest.starts_with('0') {
            (self.take(octal)?, 8)
        } else if self.eat("x{") {
            (self.until("}")?, 16)
        } else if self.eat("x") {
            (self.take(2)?, 16)
        } else {
            return match self.next()? {
                'a' => Some('\u{7}'),
                'f' => Some('\u{c}'),
                'n' => Some('\n'),
                'r' => Some('\r'),
                't' => Some('\t'),
                'v' => Some('\u{b}'),
                c => (!c.is_ascii_alphanumeric()).then_some(c),
            };
        };
        let code = u32::from_str_radix(digits, radix).ok();
        char::from_u32(code.filter(|_| !digits.starts_with('+'))?)
    }

    fn take(&mut self, len: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }
}

/// Letters that name a class after `\`.
const CLASS_LETTERS: [char; 8] = ['d', 'D', 's', 'S', 'w', 'W', 'p', 'P'];
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
