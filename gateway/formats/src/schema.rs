//! The schemas of the supported requests and their responses, as Kafka defines them. The
//! [`guard`](crate::guard) validates frames against them. Property tests check that they agree with
//! the `kafka-protocol` decoder.

/// A struct: its fields and, after `;`, its tagged fields.
macro_rules! record {
    ($($field:expr),+ $(; $($tag:expr),+)?,) => {
        const { Struct { fields: &const { [$($field),+] }, tags: &const { [$($($tag),+)?] } } }
    };
}

#[rustfmt::skip]
pub(crate) mod generated;

pub use self::generated::{request, response};

/// The wire shape of a field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// A fixed number of bytes.
    Fixed(usize),
    /// `STRING` or `COMPACT_STRING`.
    String,
    /// `BYTES` or `COMPACT_BYTES`; records too.
    Bytes,
    /// `ARRAY` or `COMPACT_ARRAY`.
    Array(&'static Kind),
    /// A struct; in flexible versions its tagged fields follow.
    Struct(&'static Struct),
    /// A nullable struct: a presence byte, which is negative for null or 1 before the struct.
    MaybeStruct(&'static Struct),
}

impl Kind {
    /// Minimum encoded size of a value, which bounds the length that an array may declare.
    pub(crate) fn min_size(self, version: i16, flexible: bool) -> usize {
        match self {
            Self::Fixed(len) => len,
            Self::MaybeStruct(_) => 1,
            Self::String => {
                if flexible {
                    1
                } else {
                    2
                }
            }
            Self::Bytes | Self::Array(_) => {
                if flexible {
                    1
                } else {
                    4
                }
            }
            Self::Struct(schema) => {
                let fields = schema
                    .fields
                    .iter()
                    .filter(|field| field.exists_in(version));
                let sum: usize = fields
                    .map(|field| field.kind.min_size(version, flexible))
                    .sum();
                sum + usize::from(flexible)
            }
        }
    }
}

/// A field and the versions that have it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    pub(crate) kind: Kind,
    from: i16,
    to: i16,
    null_from: i16,
}

impl Field {
    /// Whether `version` has the field.
    pub(crate) fn exists_in(&self, version: i16) -> bool {
        self.from <= version && version <= self.to
    }

    /// Whether the field may be null in `version`.
    pub(crate) fn nullable_in(&self, version: i16) -> bool {
        version >= self.null_from
    }

    const fn nullable_from(mut self, version: i16) -> Self {
        self.null_from = version;
        self
    }
}

const fn since(from: i16, kind: Kind) -> Field {
    within(from, i16::MAX, kind)
}

const fn within(from: i16, to: i16, kind: Kind) -> Field {
    Field {
        kind,
        from,
        to,
        null_from: i16::MAX,
    }
}

/// A struct: fields in wire order, and the tagged fields that are known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Struct {
    pub(crate) fields: &'static [Field],
    pub(crate) tags: &'static [(u32, Field)],
}

/// A request or a response.
#[derive(Debug, Clone, Copy)]
pub struct Message {
    /// First version with compact lengths, tagged fields and request header v2.
    pub flexible_from: i16,
    /// Maximum number of array elements in one frame, summed over all arrays.
    pub(crate) element_limit: usize,
    pub(crate) is_response: bool,
    pub(crate) body: Struct,
}

impl Message {
    const fn request(key: i16, flexible_from: i16, body: Struct) -> Self {
        let element_limit = match key {
            // These may name every partition of a large cluster: Produce, Fetch, the offset APIs,
            // AddPartitionsToTxn, ShareFetch, ShareAcknowledge and two of the heartbeats.
            0 | 1 | 8 | 9 | 24 | 28 | 47 | 68 | 78 | 79 | 88 => 262_144,
            _ => 65_536,
        };
        Self {
            flexible_from,
            element_limit,
            is_response: false,
            body,
        }
    }

    const fn response(flexible_from: i16, body: Struct) -> Self {
        Self {
            flexible_from,
            element_limit: 4 << 20,
            is_response: true,
            body,
        }
    }
}

const MAX: i16 = i16::MAX;
const BOOL: Kind = Kind::Fixed(1);
const INT8: Kind = Kind::Fixed(1);
const INT16: Kind = Kind::Fixed(2);
const UINT16: Kind = Kind::Fixed(2);
const INT32: Kind = Kind::Fixed(4);
const INT64: Kind = Kind::Fixed(8);
const FLOAT64: Kind = Kind::Fixed(8);
const UUID: Kind = Kind::Fixed(16);
const STRING: Kind = Kind::String;
const BYTES: Kind = Kind::Bytes;
const RECORDS: Kind = Kind::Bytes;
