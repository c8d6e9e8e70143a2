//! From a client's certificate to its user name, by `ssl.principal.mapping.rules`.

use std::fmt::Write as _;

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
    Replace(Regex, String, Option<char>),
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
    /// `None` if a rule is malformed, or its pattern needs look-around or backreferences.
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
            rules.push(Rule::Replace(pattern, replacement.to_owned(), case));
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

/// Fills in `$0` to `$9`. As in Kafka, a reference to no group stays as it is.
fn replace(pattern: &Regex, replacement: &str, subject: &str) -> Option<String> {
    let mut groups = pattern.create_captures();
    pattern.captures(subject, &mut groups);
    groups.get_match()?;
    let (mut name, mut chars) = (String::new(), replacement.chars().peekable());
    while let Some(c) = chars.next() {
        let group = chars
            .peek()
            .and_then(|it| it.to_digit(10))
            .map(|it| it as usize);
        match (c, group.filter(|it| *it < groups.group_len())) {
            ('\\', _) => name.extend(chars.next()),
            ('$', Some(group)) => {
                chars.next();
                name.extend(groups.get_group(group).map(|span| &subject[span]));
            }
            _ => name.push(c),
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
}
