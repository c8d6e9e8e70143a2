//! From a client's certificate to its user name, by `ssl.principal.mapping.rules`.

use std::fmt::Write as _;

use regex_automata::PatternID;
use regex_automata::meta::Regex;
use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Decode as _, Encode as _};

/// The attributes that RFC 2253 names. Java prints the others as an OID with a hex value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The subject of a certificate, as Java's `X500Principal` prints it.
pub fn subject(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let parts = certificate
        .tbs_certificate()
        .subject()
        .iter_rdn()
        .map(|part| {
            let attributes: Option<Vec<_>> = part.iter().map(attribute).collect();
            Some(attributes?.join("+"))
        });
    let mut parts: Vec<_> = parts.collect::<Option<_>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue) -> Option<String> {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS.iter().find(|it| it.0 == oid).map(|it| it.1);
    let mut out = format!("{}=", keyword.unwrap_or(&oid));
    let Some(text) = keyword.and(str::from_utf8(attribute.value.value()).ok()) else {
        out.push('#');
        for byte in attribute.value.to_der().ok()? {
            write!(out, "{byte:02x}").ok()?;
        }
        return Some(out);
    };
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => out.push_str("\\00"),
            c if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    Some(out)
}

#[derive(Debug)]
enum Rule {
    Default,
    /// A pattern, its replacement, and `L` or `U` to change the case.
    Replace(Regex, Vec<Token>, Option<char>),
}

/// A part of a replacement.
#[derive(Debug)]
enum Token {
    Literal(char),
    Group(usize),
}

/// The rules, of which the first that matches applies.
#[derive(Debug)]
pub struct Rules(Vec<Rule>);

/// The text before the next unescaped `/`, and the text after it.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let end = text.find(|c| {
        let was_escaped = is_escaped;
        is_escaped = c == '\\' && !was_escaped;
        c == '/' && !was_escaped
    })?;
    Some((&text[..end], &text[end + 1..]))
}

impl Rules {
    /// `None` if a rule is malformed, its pattern needs look-around or backreferences, or its
    /// replacement is one that Kafka fails to apply.
    pub fn parse(mut text: &str) -> Option<Self> {
        let mut rules = Vec::new();
        loop {
            text = text.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if text.is_empty() {
                return Some(Self(rules));
            }
            if let Some(rest) = text.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                text = rest;
                continue;
            }
            let (pattern, rest) = until_slash(text.strip_prefix("RULE:")?)?;
            let (replacement, rest) = until_slash(rest)?;
            let case = rest.chars().next().filter(|c| matches!(c, 'L' | 'U'));
            let pattern = Regex::new(&format!(r"\A(?:{pattern})\z")).ok()?;
            let tokens = parse_replacement(replacement, &pattern)?;
            rules.push(Rule::Replace(pattern, tokens, case));
            text = rest.strip_prefix(['L', 'U']).unwrap_or(rest);
        }
    }

    /// The user name of a subject; `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(pattern, replacement, case) => {
                let name = replace(pattern, replacement, subject)?;
                Some(match case {
                    Some('L') => name.to_lowercase(),
                    Some(_) => name.to_uppercase(),
                    None => name,
                })
            }
        })
    }
}

/// Parses a replacement as Java does, with `$1` and `${name}`.
fn parse_replacement(replacement: &str, pattern: &Regex) -> Option<Vec<Token>> {
    let groups = pattern.group_info();
    let count = groups.group_len(PatternID::ZERO);
    let (mut tokens, mut chars) = (Vec::new(), replacement.chars().peekable());
    let digit = |c: &char| Some(c.to_digit(10)? as usize);
    while let Some(c) = chars.next() {
        tokens.push(match c {
            '\\' => Token::Literal(chars.next()?),
            '$' if chars.next_if_eq(&'{').is_some() => {
                let name: String = std::iter::from_fn(|| chars.next_if(|c| *c != '}')).collect();
                chars.next()?;
                Token::Group(groups.to_index(PatternID::ZERO, &name)?)
            }
            // Kafka keeps a number that is too large as text, if the pattern has any group.
            '$' if count > 1 && chars.peek().and_then(digit)? >= count => Token::Literal(c),
            '$' => {
                let mut group = digit(&chars.next()?).filter(|it| *it < count)?;
                while let Some(longer) = chars.peek().and_then(digit).map(|it| group * 10 + it)
                    && longer < count
                {
                    group = longer;
                    chars.next();
                }
                Token::Group(group)
            }
            _ => Token::Literal(c),
        });
    }
    Some(tokens)
}

fn replace(pattern: &Regex, replacement: &[Token], subject: &str) -> Option<String> {
    let mut groups = pattern.create_captures();
    pattern.captures(subject, &mut groups);
    groups.get_match()?;
    let mut name = String::new();
    for token in replacement {
        match *token {
            Token::Literal(c) => name.push(c),
            Token::Group(group) => name.extend(groups.get_group(group).map(|it| &subject[it])),
        }
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_applies() {
        let text = r"RULE:^CN=(.*?),OU=Services.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=.*$/$1@$2/L,
                     RULE:^CN=a\/(b){1,2}$/$1\/$2/U, DEFAULT";
        let rules = Rules::parse(text).unwrap();
        for (subject, name) in [
            ("CN=App,OU=Services,O=x", "App"),
            ("CN=Ann,OU=Ops,O=x", "ann@ops"),
            ("CN=a/b", "B/$2"),
            ("O=x", "O=x"),
        ] {
            assert_eq!(rules.apply(subject).unwrap(), name);
        }
        assert_eq!(Rules::parse("RULE:CN=a/b/").unwrap().apply("CN=ab"), None);
        for text in ["RULE:a/b", "RULE:(?!a)/b/", "RULE:a/b/X", "default"] {
            assert!(Rules::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn replacements_refer_to_groups_as_in_java() {
        let apply = |pattern: &str, replacement: &str| {
            Rules::parse(&format!("RULE:{pattern}/{replacement}/"))?.apply("CN=abcdefghij")
        };
        let (named, ten) = ("CN=(?<cn>a)(x)?.*", format!("CN={}", "(.)".repeat(10)));
        for (pattern, replacement, name) in [
            (named, "${cn}-$1$2", Some("a-a")),
            (named, r"\${cn}$3$10", Some("${cn}$3a0")),
            (&ten, "$10$11", Some("ja1")),
            (named, "${ou}", None),
            (named, "${cn", None),
            (named, "$cn", None),
            (named, "a$", None),
            ("CN=.*", "$1", None),
        ] {
            let applied = apply(pattern, replacement);
            assert_eq!(applied.as_deref(), name, "{replacement}");
        }
    }
}
