//! A column's type, through its domains, arrays and composite types. No I/O.

use super::list::{Action, Form, actions};

/// The types that values are converted for in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum Base {
    Boolean,
    Integer,
    Numeric,
    Money,
    Real,
    Double,
    Text,
    Bytea,
    Json,
    Date,
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
    Interval,
    Bit,
    VarBit,
    Uuid,
    Hstore,
    Vector,
    Geometry,
    Array,
    Composite,
    Other,
}

/// Beyond this, PostgreSQL would round or cut a value without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    None,
    Places(i32),
    Characters(usize),
    Bytes(usize),
    Unsigned,
}

/// A type in the catalog. The parts of an array, a domain or a composite type follow it.
#[derive(Debug, Default)]
pub(in crate::apply) struct Node {
    pub(in crate::apply) depth: i32,
    /// Of the column or field.
    pub(in crate::apply) name: String,
    pub(in crate::apply) sql_type: String,
    /// The name of its input function.
    pub(in crate::apply) input: String,
    /// For `money`, its decimal places.
    pub(in crate::apply) modifier: i32,
    pub(in crate::apply) delimiter: u8,
    /// Whether the session has a time zone other than UTC, or for `money` a decimal comma.
    pub(in crate::apply) is_regional: bool,
}

#[derive(Debug)]
pub(in crate::apply) struct Type {
    pub(in crate::apply) base: Base,
    pub(super) node: Node,
    pub(super) limit: Limit,
    /// The element type, or the fields.
    pub(super) parts: Vec<Self>,
    pub(super) actions: [Action; Form::COUNT],
}

fn classify(input: &str, modifier: i32) -> (Base, Limit) {
    let seconds = Limit::Places(if modifier < 0 { 6 } else { modifier });
    let base = match input {
        // The scale is a signed number of 11 bits.
        "numeric_in" if modifier >= 0 => {
            let scale = (((modifier - 4) & 0x7ff) ^ 1024) - 1024;
            return (Base::Numeric, Limit::Places(scale));
        }
        "varcharin" if modifier >= 0 => {
            let length = modifier.unsigned_abs() as usize - 4;
            return (Base::Text, Limit::Characters(length));
        }
        "namein" => return (Base::Text, Limit::Bytes(63)),
        "charin" => return (Base::Text, Limit::Bytes(1)),
        "oidin" => return (Base::Integer, Limit::Unsigned),
        "cash_in" => return (Base::Money, Limit::Places(modifier)),
        "time_in" => return (Base::Time, seconds),
        "timetz_in" => return (Base::TimeTz, seconds),
        "timestamp_in" => return (Base::Timestamp, seconds),
        "timestamptz_in" => return (Base::TimestampTz, seconds),
        // The statement checks an interval against its modifier.
        "interval_in" => return (Base::Interval, Limit::Places(6)),
        "boolin" => Base::Boolean,
        "int2in" | "int4in" | "int8in" => Base::Integer,
        "numeric_in" => Base::Numeric,
        "float4in" => Base::Real,
        "float8in" => Base::Double,
        "textin" | "varcharin" | "bpcharin" | "citextin" | "enum_in" => Base::Text,
        "byteain" => Base::Bytea,
        "json_in" | "jsonb_in" => Base::Json,
        "date_in" => Base::Date,
        "bit_in" => Base::Bit,
        "varbit_in" => Base::VarBit,
        "uuid_in" => Base::Uuid,
        "hstore_in" => Base::Hstore,
        "vector_in" => Base::Vector,
        "geometry_in" | "geography_in" => Base::Geometry,
        "array_in" => Base::Array,
        "record_in" => Base::Composite,
        _ => Base::Other,
    };
    (base, Limit::None)
}

impl Type {
    /// Takes the types of one depth, with their parts, from the end of `nodes`.
    pub(in crate::apply) fn take_all(nodes: &mut Vec<Node>, depth: i32) -> Vec<Self> {
        let mut all = Vec::new();
        while let Some(node) = nodes.pop_if(|it| it.depth == depth) {
            let mut parts = Self::take_all(nodes, depth + 1);
            if let Some(mut underlying) = parts.pop_if(|_| node.input == "domain_in") {
                underlying.node.name = node.name;
                all.push(underlying);
                continue;
            }
            let (base, limit) = classify(&node.input, node.modifier);
            all.push(Self {
                base,
                node,
                limit,
                parts,
                actions: actions(base),
            });
        }
        all
    }

    /// The element type of an array, or else this type.
    pub(super) fn element(&self) -> &Self {
        match (self.base, &self.parts[..]) {
            (Base::Array, [element]) => element.element(),
            _ => self,
        }
    }

    /// The type without its modifier, if this is a restricted `interval` or an array of those.
    pub(in crate::apply) fn unrestricted(&self) -> Option<&'static str> {
        let element = self.element();
        let is_array = self.base == Base::Array;
        (element.base == Base::Interval && element.node.modifier >= 0).then_some(if is_array {
            "interval[]"
        } else {
            "interval"
        })
    }

    /// The statement reads an interval without its modifier. This adds to a text what that would
    /// have decided: the unit of a last number, and whether `1:30` has minutes and seconds.
    pub(super) fn with_interval_unit(&self, text: &str) -> Option<String> {
        /// The bits of the modifier, from the finest field.
        const UNITS: [(u8, &str); 6] = [
            (28, "s"),
            (27, "min"),
            (26, "h"),
            (19, "d"),
            (17, "mon"),
            (18, "y"),
        ];
        const MINUTE_TO_SECOND: i32 = 0x1800;
        let modifier = self.node.modifier;
        if self.base != Base::Interval || modifier < 0 {
            return None;
        }
        let (before, last) = text.trim().rsplit_once(' ').unwrap_or(("", text.trim()));
        let digits = last.trim_start_matches(['+', '-']);
        let has_only = |sign| digits.bytes().all(|it| it.is_ascii_digit() || it == sign);
        if modifier >> 16 == MINUTE_TO_SECOND && has_only(b':') && digits.matches(':').count() == 1
        {
            let sign = &last[..last.len() - digits.len()];
            return Some(format!("{before} {sign}0:{digits}"));
        }
        let unit = UNITS.iter().find(|it| modifier >> it.0 & 1 == 1)?.1;
        (has_only(b'.') && !digits.is_empty() && unit != "s").then(|| format!("{text} {unit}"))
    }

    /// Whether Debezium, for want of a placeholder, sends null for an unchanged large value.
    pub(in crate::apply) fn lacks_placeholder(&self) -> bool {
        let with_one = [
            "textin",
            "varcharin",
            "bpcharin",
            "json_in",
            "jsonb_in",
            "byteain",
            "int4in",
            "int8in",
            "date_in",
            "uuid_in",
        ];
        match self.base {
            Base::Array => !with_one.contains(&&*self.element().node.input),
            Base::Geometry => true,
            _ => self.node.input.contains("vec"),
        }
    }
}
