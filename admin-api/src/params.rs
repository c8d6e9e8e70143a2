//! Path and query parameters, and pagination. A page token encodes the sort key of a page's last
//! entry, so brokers keep no cursor, and the pages of several brokers can be merged.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::str::FromStr;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::header::LINK;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::problem::Problem;

/// The default page size.
const PAGE_SIZE: usize = 100;
/// The maximum page size.
pub(crate) const PAGE_SIZE_MAX: usize = 1000;
/// The maximum number of query parameters.
const PARAMS_MAX: usize = 200;

/// The parameters of a query. An unknown name is an error, so that a mistyped filter does not
/// silently match everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Reads a query that may have the parameters in `known`.
    pub(crate) fn read(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
        let Query(pairs) = query.map_err(|error| Problem::bad_request(error.body_text()))?;
        if pairs.len() > PARAMS_MAX {
            let detail = format!("the query has more than {PARAMS_MAX} parameters");
            return Err(Problem::bad_request(detail));
        }
        let mut raw = uri.query().unwrap_or_default().split('&');
        let not_text = |pair: &&str| percent_decode_str(pair).decode_utf8().is_err();
        if let Some(pair) = raw.find(not_text) {
            let name = pair.split('=').next().unwrap_or_default();
            return Err(Problem::invalid(name, "must be valid UTF-8"));
        }
        for (name, _) in &pairs {
            if !known.contains(&name.as_str()) {
                let known = match known {
                    [] => "unknown parameter; this path accepts none".to_owned(),
                    known => format!("unknown parameter; expected one of {}", known.join(", ")),
                };
                return Err(Problem::invalid(name, known));
            }
        }
        Ok(Self(pairs))
    }

    /// Every value of a parameter that may be repeated.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.iter();
        pairs.filter_map(move |(key, value)| (key == name).then_some(value.as_str()))
    }

    /// The value of a parameter that may be given once.
    pub(crate) fn single<'a>(&'a self, name: &'a str) -> Result<Option<&'a str>, Problem> {
        let mut values = self.all(name);
        let first = values.next();
        match values.next() {
            None => Ok(first),
            Some(_) => Err(Problem::invalid(name, "must not be repeated")),
        }
    }

    /// A number that is not negative.
    pub(crate) fn number<T>(&self, name: &str) -> Result<Option<T>, Problem>
    where
        T: FromStr + PartialOrd + Default,
    {
        self.single(name)?
            .map(|text| parse_non_negative(name, text))
            .transpose()
    }

    /// Numbers that are not negative, of a parameter that may be repeated.
    pub(crate) fn numbers<T>(&self, name: &str) -> Result<Vec<T>, Problem>
    where
        T: FromStr + PartialOrd + Default,
    {
        self.all(name)
            .map(|text| parse_non_negative(name, text))
            .collect()
    }

    /// A number that may be negative.
    pub(crate) fn signed(&self, name: &str) -> Result<Option<i64>, Problem> {
        let number = self.single(name)?.map(str::parse::<i64>).transpose();
        number.map_err(|_| Problem::invalid(name, "must be an integer"))
    }

    /// A boolean parameter: false if absent, true if it has no value.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.single(name)? {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(_) => Err(Problem::invalid(name, "must be true or false")),
        }
    }

    /// Parses `page_size` and `page_token` for a list sorted by `order`.
    pub(crate) fn page(&self, order: &str) -> Result<PageParams, Problem> {
        let size = self.number("page_size")?.unwrap_or(PAGE_SIZE);
        if !(1..=PAGE_SIZE_MAX).contains(&size) {
            let message = format!("must be between 1 and {PAGE_SIZE_MAX}");
            return Err(Problem::invalid("page_size", message));
        }
        let start_after = self.start_after(order)?;
        Ok(PageParams { size, start_after })
    }

    /// Decodes `page_token`: the key after which the page begins, in a list sorted by `order`.
    pub(crate) fn start_after(&self, order: &str) -> Result<Option<SortKey>, Problem> {
        match self.single("page_token")? {
            None | Some("") => Ok(None),
            Some(token) => {
                let message = "must be the nextPageToken from a response to the same query";
                let key = SortKey::from_token(order, token);
                key.map(Some)
                    .ok_or_else(|| Problem::invalid("page_token", message))
            }
        }
    }
}

fn parse_non_negative<T: FromStr + PartialOrd + Default>(
    name: &str,
    text: &str,
) -> Result<T, Problem> {
    let number = text
        .parse::<T>()
        .ok()
        .filter(|number| *number >= T::default());
    number.ok_or_else(|| Problem::invalid(name, "must be a non-negative integer"))
}

/// The sort key of a list entry: a rank, then a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey(pub(crate) i64, pub(crate) String);

impl SortKey {
    pub(crate) fn token(&self, order: &str) -> String {
        let text = format!("{order} {} {}", self.0, self.1);
        let mut token = String::with_capacity(text.len() * 2);
        for byte in text.bytes() {
            // Writing to a string cannot fail.
            write!(token, "{byte:02x}").unwrap_or_default();
        }
        token
    }

    fn from_token(order: &str, token: &str) -> Option<Self> {
        let digits = token.as_bytes();
        if !digits.len().is_multiple_of(2) || !digits.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        let bytes = digits.chunks_exact(2).map(|pair| {
            let pair = std::str::from_utf8(pair).ok()?;
            u8::from_str_radix(pair, 16).ok()
        });
        let text = String::from_utf8(bytes.collect::<Option<Vec<u8>>>()?).ok()?;
        let mut parts = text.splitn(3, ' ');
        if parts.next()? != order {
            return None;
        }
        let number = parts.next()?.parse().ok()?;
        Some(Self(number, parts.next()?.to_owned()))
    }
}

/// The size and start of the requested page.
#[derive(Debug, Clone)]
pub(crate) struct PageParams {
    size: usize,
    start_after: Option<SortKey>,
}

/// Collects one page from entries offered in any order. It keeps at most one extra entry.
#[derive(Debug)]
pub(crate) struct Page<T> {
    params: PageParams,
    entries: BTreeMap<SortKey, T>,
    /// How many entries were offered, on all pages.
    pub(crate) matched: usize,
    /// Whether a merged page had a next one.
    has_more: bool,
}

impl<T> Page<T> {
    pub(crate) fn new(params: PageParams) -> Self {
        Self {
            params,
            entries: BTreeMap::new(),
            matched: 0,
            has_more: false,
        }
    }

    /// Offers an entry. `make` is called only if the entry may belong on the page.
    pub(crate) fn offer(&mut self, SortKey(rank, name): SortKey, make: impl FnOnce() -> T) {
        self.offer_named(rank, &name, make);
    }

    /// Like [`Self::offer`], but copies the name only if the entry is kept.
    pub(crate) fn offer_named(&mut self, rank: i64, name: &str, make: impl FnOnce() -> T) {
        self.matched += 1;
        let is_after = |key: &SortKey| (rank, name) > (key.0, &key.1);
        if !self.params.start_after.as_ref().is_none_or(is_after) {
            return;
        }
        let last = self.entries.last_key_value().map(|(last, _)| last);
        if self.entries.len() > self.params.size && last.is_some_and(is_after) {
            return;
        }
        self.entries.insert(SortKey(rank, name.to_owned()), make());
        // One extra entry shows that there is a next page.
        if self.entries.len() > self.params.size + 1 {
            self.entries.pop_last();
        }
    }

    /// Adds one broker's page of the same query.
    pub(crate) fn merge(&mut self, entries: Vec<T>, has_next: bool, key: impl Fn(&T) -> SortKey) {
        self.has_more |= has_next;
        for entry in entries {
            self.offer(key(&entry), || entry);
        }
    }

    /// The entries, and the token of the next page.
    pub(crate) fn finish(self, order: &str) -> (Vec<T>, Option<String>) {
        let (entries, token) = self.finish_keyed(order);
        (entries.into_values().collect(), token)
    }

    /// Like [`Self::finish`], with the sort keys of the entries.
    pub(crate) fn finish_keyed(mut self, order: &str) -> (BTreeMap<SortKey, T>, Option<String>) {
        let more = self.entries.len() > self.params.size;
        if more {
            self.entries.pop_last();
        }
        let last = self.entries.last_key_value().map(|(last, _)| last);
        let token = last
            .filter(|_| more || self.has_more)
            .map(|last| last.token(order));
        (self.entries, token)
    }
}

/// The query string of `uri`, with `token` as its `page_token`.
pub(crate) fn next_query(uri: &Uri, token: &str) -> String {
    let query = uri.query().unwrap_or_default().split('&');
    let others = query.filter(|pair| !pair.is_empty() && !pair.starts_with("page_token="));
    let mut next: String = others.flat_map(|pair| [pair, "&"]).collect();
    next.push_str("page_token=");
    next.extend(utf8_percent_encode(token, NON_ALPHANUMERIC));
    next
}

/// Builds the response for a page, with a `Link` header to the next one.
pub(crate) fn page_response<T: Serialize>(uri: &Uri, next: Option<&String>, page: T) -> Response {
    let link = next.and_then(|token| {
        let link = format!("<{}?{}>; rel=\"next\"", uri.path(), next_query(uri, token));
        HeaderValue::from_str(&link).ok()
    });
    let mut response = Json(page).into_response();
    if let Some(link) = link {
        response.headers_mut().insert(LINK, link);
    }
    response
}

/// Extracts path parameters, and rejects a malformed one with a [`Problem`].
#[derive(Debug)]
pub(crate) struct PathParams<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let path = Path::<T>::from_request_parts(parts, state).await;
        let Path(path) = path.map_err(|error| Problem::bad_request(error.body_text()))?;
        Ok(Self(path))
    }
}

/// The characters to percent-encode in a path segment: all but the unreserved ones.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes `text` as a URL path segment.
pub(crate) fn encode_segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_sorted_regardless_of_offer_order() {
        let ids: Vec<String> = (0..25)
            .map(|n| format!("id {:02}\u{e9}", n * 7 % 25))
            .collect();
        let mut token = String::new();
        let mut seen = Vec::new();
        for page_index in 0.. {
            let uri = format!("/?page_size=10&page_token={token}");
            let params = Params::read(&uri.parse().unwrap(), &["page_size", "page_token"]);
            let mut page = Page::new(params.unwrap().page("id").unwrap());
            for id in &ids {
                page.offer(SortKey(0, id.clone()), || id.clone());
            }
            assert_eq!(page.matched, 25);
            let (entries, next) = page.finish("id");
            seen.extend(entries);
            let Some(next) = next else {
                assert_eq!(page_index, 2);
                break;
            };
            token = next;
        }
        let mut sorted = ids;
        sorted.sort();
        assert_eq!(seen, sorted);
    }

    #[test]
    fn error_names_the_invalid_parameter() {
        let known = ["page_size", "page_token", "flag"];
        for (query, name) in [
            ("page_size=0", "page_size"),
            ("page_size=1001", "page_size"),
            ("page_size=x", "page_size"),
            ("page_size=1&page_size=1", "page_size"),
            ("page_token=zz", "page_token"),
            ("page_token=6", "page_token"),
            ("page_token=ff", "page_token"),
            ("page_token=616765203120", "page_token"),
            ("page_token=%F0%9F%A6%80%F0", "page_token"),
            ("other=1", "other"),
        ] {
            let uri = format!("/?{query}").parse().unwrap();
            let page = Params::read(&uri, &known).and_then(|params| params.page("id"));
            let problem = page.unwrap_err();
            assert_eq!(problem.status(), 400, "{query}");
            assert!(problem.detail().starts_with(name), "{}", problem.detail());
        }
        let uri = "/?flag=perhaps".parse().unwrap();
        let params = Params::read(&uri, &known).unwrap();
        assert_eq!(params.flag("flag").unwrap_err().status(), 400);
    }
}
