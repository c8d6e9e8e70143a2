//! Valid messages of any schema, for tests and fuzz seeds.

#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    clippy::should_implement_trait,
    reason = "test code"
)]

use std::ops::RangeInclusive;

use bytes::{BufMut as _, Bytes};
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::{Decodable as _, HeaderVersion as _, Request, StrBytes};
use uuid::Uuid;

use crate::schema::generated::request_types;
use crate::schema::{Field, Kind, Message, Struct};
use crate::{guard, messages};

/// The number of elements in a dense array.
const DENSE_LEN: usize = 400;

/// SplitMix64: the samples are a function of the seed.
#[derive(Debug)]
pub struct Rng(pub u64);

impl Rng {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.next() % n.max(1) as u64).unwrap()
    }

    pub fn chance(&mut self) -> bool {
        self.below(3) == 0
    }

    #[allow(clippy::cast_possible_truncation, reason = "random bits")]
    pub fn i16(&mut self) -> i16 {
        self.next() as i16
    }

    #[allow(clippy::cast_possible_truncation, reason = "random bits")]
    pub fn i32(&mut self) -> i32 {
        self.next() as i32
    }

    #[allow(clippy::cast_possible_wrap, reason = "random bits")]
    pub fn i64(&mut self) -> i64 {
        self.next() as i64
    }

    pub fn uuid(&mut self) -> Uuid {
        Uuid::from_u64_pair(self.next(), self.next())
    }

    pub fn text(&mut self) -> StrBytes {
        let len = match self.below(8) {
            0 => 0,
            1 => self.below(300),
            _ => self.below(12),
        };
        let text: String = (0..len)
            .map(|_| char::from(b'a' + u8::try_from(self.below(26)).unwrap()))
            .collect();
        StrBytes::from_string(text)
    }

    pub fn maybe_text(&mut self) -> Option<StrBytes> {
        if self.chance() {
            None
        } else {
            Some(self.text())
        }
    }

    pub fn bytes(&mut self, below: usize) -> Bytes {
        let len = self.below(below);
        (0..len).map(|_| self.next().to_le_bytes()[0]).collect()
    }

    pub fn list<T>(&mut self, below: usize, mut of: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let len = self.below(below);
        (0..len).map(|_| of(self)).collect()
    }
}

/// The body of a random message.
pub fn random(message: &Message, version: i16, rng: &mut Rng) -> Vec<u8> {
    Writer::write(message, version, Content::Random(rng)).body
}

/// For each array of a message, a body that consists mostly of that array's smallest elements. That
/// is the worst case for the decoded size of a byte.
pub fn dense(message: &Message, version: i16) -> impl Iterator<Item = Vec<u8>> {
    (0..).map_while(move |arrays| {
        let writer = Writer::write(message, version, Content::DenseAfter(arrays));
        matches!(writer.content, Content::Empty).then_some(writer.body)
    })
}

/// Flips a bit, truncates, inserts or overwrites a byte, or writes the largest varint.
pub fn mutate(bytes: &mut Vec<u8>, rng: &mut Rng) {
    if bytes.is_empty() {
        return;
    }
    let at = rng.below(bytes.len());
    match rng.below(6) {
        0 => bytes[at] ^= 1 << rng.below(8),
        1 => bytes.truncate(at),
        2 => bytes.insert(at, rng.next().to_le_bytes()[0]),
        3 => bytes[at] = 0xff,
        4 => bytes[at] = u8::try_from(rng.below(4)).unwrap(),
        _ => {
            for (byte, hostile) in bytes[at..].iter_mut().zip([0xff, 0xff, 0xff, 0xff, 0x0f]) {
                *byte = hostile;
            }
        }
    }
}

/// How the client decodes the responses of one API.
#[derive(Debug)]
pub struct ResponseType {
    pub key: i16,
    pub versions: RangeInclusive<i16>,
    pub header_version: fn(i16) -> i16,
    /// Validates and decodes what follows the correlation ID.
    pub decode: fn(i16, &Bytes) -> anyhow::Result<()>,
    /// Advances past a body, without validation.
    pub skip: fn(i16, &mut Bytes) -> anyhow::Result<()>,
}

impl ResponseType {
    const fn of<R: Request>() -> Self {
        Self {
            key: R::KEY,
            versions: R::VERSIONS.min..=R::VERSIONS.max,
            header_version: R::Response::header_version,
            decode: |version, rest| {
                guard::decode_response::<R::Response>(R::KEY, version, rest).map(drop)
            },
            skip: |version, body| R::Response::decode(body, version).map(drop),
        }
    }

    /// An input of the fuzz target `response`: the key, the version, the header's tags and `body`.
    pub fn fuzz_input(&self, version: i16, body: &[u8]) -> Vec<u8> {
        let tags: &[u8] = if (self.header_version)(version) >= 1 {
            &[0]
        } else {
            &[]
        };
        [&self.key.to_be_bytes(), &version.to_be_bytes(), tags, body].concat()
    }
}

macro_rules! response_types {
    ($($module:ident::$request:ident)*) => { &[$(ResponseType::of::<$module::$request>()),*] };
}

pub static RESPONSES: &[ResponseType] = request_types!(response_types);

enum Content<'a> {
    Random(&'a mut Rng),
    /// This many arrays of one element, and then a dense one.
    DenseAfter(usize),
    Empty,
}

struct Writer<'a> {
    version: i16,
    is_flexible: bool,
    content: Content<'a>,
    body: Vec<u8>,
}

impl<'a> Writer<'a> {
    fn write(message: &Message, version: i16, content: Content<'a>) -> Self {
        let mut writer = Self {
            version,
            is_flexible: version >= message.flexible_from,
            content,
            body: Vec::new(),
        };
        writer.fields(&message.body);
        writer
    }

    /// A random value, or else the default.
    fn draw<T: Default>(&mut self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        match &mut self.content {
            Content::Random(rng) => draw(rng),
            Content::DenseAfter(_) | Content::Empty => T::default(),
        }
    }

    fn fields(&mut self, schema: &Struct) {
        let version = self.version;
        for field in schema.fields.iter().filter(|it| it.exists_in(version)) {
            self.field(field);
        }
        if !self.is_flexible {
            return;
        }
        let mut tags = Vec::new();
        for (tag, field) in schema.tags {
            if field.exists_in(version) && self.draw(Rng::chance) {
                let start = self.body.len();
                self.field(field);
                tags.push((*tag as usize, self.body.split_off(start)));
            }
        }
        if self.draw(|rng| rng.below(8) == 0) {
            tags.push(self.draw(|rng| (100 + rng.below(100), rng.bytes(9).into())));
        }
        self.varint(tags.len());
        for (tag, value) in tags {
            self.varint(tag);
            self.varint(value.len());
            self.body.extend(value);
        }
    }

    fn field(&mut self, field: &Field) {
        if !(field.nullable_in(self.version) && self.draw(Rng::chance)) {
            return self.value(field.kind);
        }
        let is_compact = self.is_flexible && !matches!(field.kind, Kind::MaybeStruct(_));
        let len = field.kind.min_size(self.version, self.is_flexible);
        self.body.put_bytes(if is_compact { 0 } else { 0xff }, len);
    }

    fn value(&mut self, kind: Kind) {
        match kind {
            Kind::Fixed(len) => {
                let bytes = self.draw(Rng::uuid).into_bytes();
                self.body.extend(&bytes[..len]);
            }
            Kind::String | Kind::Bytes => {
                let text = self.draw(Rng::text);
                self.length(kind, text.len());
                self.body.extend(text.as_bytes());
            }
            Kind::Struct(schema) => self.fields(schema),
            Kind::MaybeStruct(schema) => {
                self.body.push(1);
                self.fields(schema);
            }
            Kind::Array(element) => {
                let count = self.next_array_len();
                self.length(kind, count);
                for _ in 0..count {
                    self.value(*element);
                }
            }
        }
    }

    fn next_array_len(&mut self) -> usize {
        match &mut self.content {
            Content::Random(rng) => rng.below(4),
            Content::DenseAfter(0) => {
                self.content = Content::Empty;
                DENSE_LEN
            }
            Content::DenseAfter(arrays) => {
                *arrays -= 1;
                1
            }
            Content::Empty => 0,
        }
    }

    fn length(&mut self, kind: Kind, len: usize) {
        if self.is_flexible {
            self.varint(len + 1);
        } else {
            self.body
                .put_uint(len as u64, kind.min_size(self.version, false));
        }
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.body.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.body.push(value.to_le_bytes()[0]);
    }
}
