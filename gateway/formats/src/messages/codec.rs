//! Reads and writes the field types of Kafka's flexible versions.

use anyhow::{Context as _, Result};
use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::protocol::buf::ByteBuf;

/// Receives the bytes of a message, to store or to count them.
pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8]);

pub(super) trait Wire: Sized {
    fn read(from: &mut impl ByteBuf, version: i16) -> Result<Self>;
    fn write(&self, to: Sink<'_>, version: i16);
}

/// The default methods are for a struct, which a presence byte precedes.
pub(super) trait Nullable: Wire {
    const NULL: u8 = 0xff;

    fn read_nullable(from: &mut impl ByteBuf, version: i16) -> Result<Option<Self>> {
        let is_present = from.try_get_i8()? >= 0;
        is_present.then(|| Self::read(from, version)).transpose()
    }

    fn write_present(&self, to: Sink<'_>, version: i16) {
        to(&[1]);
        self.write(to, version);
    }
}

impl<T: Nullable> Wire for Option<T> {
    fn read(from: &mut impl ByteBuf, version: i16) -> Result<Self> {
        T::read_nullable(from, version)
    }

    fn write(&self, to: Sink<'_>, version: i16) {
        match self {
            Some(value) => value.write_present(to, version),
            None => to(&[T::NULL]),
        }
    }
}

macro_rules! numbers {
    ($($type:ty)+) => {$(
        impl Wire for $type {
            fn read(from: &mut impl ByteBuf, _: i16) -> Result<Self> {
                let mut bytes = [0; size_of::<Self>()];
                from.try_copy_to_slice(&mut bytes)?;
                Ok(Self::from_be_bytes(bytes))
            }

            fn write(&self, to: Sink<'_>, _: i16) {
                to(&self.to_be_bytes());
            }
        }
    )+};
}

numbers!(i8 i16 u16 i32 i64);

impl Wire for bool {
    fn read(from: &mut impl ByteBuf, _: i16) -> Result<Self> {
        Ok(from.try_get_u8()? != 0)
    }

    fn write(&self, to: Sink<'_>, _: i16) {
        to(&[u8::from(*self)]);
    }
}

/// Implements both traits for a type that starts with its compact length.
macro_rules! compact {
    ($([$($generics:tt)*] $type:ty: $read:ident, $write:ident;)+) => {$(
        impl<$($generics)*> Wire for $type {
            fn read(from: &mut impl ByteBuf, version: i16) -> Result<Self> {
                Self::read_nullable(from, version)?.context("null where a value is required")
            }

            fn write(&self, to: Sink<'_>, version: i16) {
                write_varint(to, self.len() + 1);
                $write(self, to, version);
            }
        }

        impl<$($generics)*> Nullable for $type {
            const NULL: u8 = 0;

            fn read_nullable(from: &mut impl ByteBuf, version: i16) -> Result<Option<Self>> {
                let len = read_varint(from)?.checked_sub(1);
                len.map(|len| $read(from, len, version)).transpose()
            }

            fn write_present(&self, to: Sink<'_>, version: i16) {
                self.write(to, version);
            }
        }
    )+};
}

compact! {
    [] StrBytes: read_text, write_text;
    [] GroupId: read_text, write_text;
    [] TopicName: read_text, write_text;
    [T: Wire] Vec<T>: read_items, write_items;
}

fn read_text<T: From<StrBytes>>(from: &mut impl ByteBuf, len: usize, _: i16) -> Result<T> {
    Ok(StrBytes::from_utf8(from.try_get_bytes(len)?)?.into())
}

fn write_text(text: &str, to: Sink<'_>, _: i16) {
    to(text.as_bytes());
}

fn read_items<T: Wire>(from: &mut impl ByteBuf, len: usize, version: i16) -> Result<Vec<T>> {
    let mut items = Vec::with_capacity(len.min(from.remaining()));
    for _ in 0..len {
        items.push(T::read(from, version)?);
    }
    Ok(items)
}

fn write_items<T: Wire>(items: &[T], to: Sink<'_>, version: i16) {
    for item in items {
        item.write(to, version);
    }
}

fn read_varint(from: &mut impl ByteBuf) -> Result<usize> {
    let mut value = 0_u32;
    for shift in (0..32).step_by(7) {
        let byte = from.try_get_u8()?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Ok(value as usize)
}

fn write_varint(to: Sink<'_>, mut value: usize) {
    while value >= 0x80 {
        to(&[value.to_le_bytes()[0] | 0x80]);
        value >>= 7;
    }
    to(&value.to_le_bytes()[..1]);
}

pub(super) fn skip_tags(from: &mut impl ByteBuf) -> Result<()> {
    for _ in 0..read_varint(from)? {
        let _tag = read_varint(from)?;
        let len = read_varint(from)?;
        from.try_get_bytes(len)?;
    }
    Ok(())
}
