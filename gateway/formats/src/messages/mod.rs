//! The messages and versions that `kafka-protocol` lacks, with its traits. Their structs are
//! generated from Kafka's definitions. Unknown tagged fields are skipped.

mod codec;

use anyhow::Result;
use kafka_protocol::messages::{self as kp, GroupId, TopicName};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange,
};

use self::codec::{Nullable, Sink, Wire};

/// Defines structs. Each field has its versions and its default.
macro_rules! structs {
    ($flexible:literal; $($name:ident {
        $($field:ident: $type:ty, $versions:pat, $default:expr;)+
    })+) => {$(
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name { $(pub $field: $type,)+ }

        impl Default for $name {
            fn default() -> Self { Self { $($field: $default,)+ } }
        }

        impl Wire for $name {
            fn read(from: &mut impl ByteBuf, version: i16) -> Result<Self> {
                let it = Self { $($field: match version {
                    $versions => Wire::read(from, version)?,
                    _ => $default,
                },)+ };
                if version >= $flexible {
                    codec::skip_tags(from)?;
                }
                Ok(it)
            }

            fn write(&self, to: Sink<'_>, version: i16) {
                $(if matches!(version, $versions) { self.$field.write(to, version); })+
                if version >= $flexible {
                    to(&[0]);
                }
            }
        }

        impl Nullable for $name {}
    )+};
}

/// Makes a struct a message with these versions. `$header` gives the header's version.
macro_rules! message {
    ($name:ident, $min:literal..=$max:literal, $header:expr) => {
        impl Message for $name {
            const VERSIONS: VersionRange = VersionRange {
                min: $min,
                max: $max,
            };
            const DEPRECATED_VERSIONS: Option<VersionRange> = None;
        }

        impl HeaderVersion for $name {
            fn header_version(version: i16) -> i16 {
                $header(version)
            }
        }

        impl Decodable for $name {
            fn decode<B: ByteBuf>(from: &mut B, version: i16) -> Result<Self> {
                Wire::read(from, version)
            }
        }

        impl Encodable for $name {
            fn encode<B: ByteBufMut>(&self, to: &mut B, version: i16) -> Result<()> {
                self.write(&mut |bytes| to.put_slice(bytes), version);
                Ok(())
            }

            fn compute_size(&self, version: i16) -> Result<usize> {
                let mut size = 0;
                self.write(&mut |bytes| size += bytes.len(), version);
                Ok(size)
            }
        }
    };
}

#[rustfmt::skip]
mod generated;

pub use self::generated::*;

/// A response whose later versions have the layout of version `LAST`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Unchanged<T, const LAST: i16>(pub T);

/// Version 5 adds only an error code.
pub type ApiVersionsResponse = Unchanged<kp::ApiVersionsResponse, 4>;

impl<T, const LAST: i16> std::ops::Deref for Unchanged<T, LAST> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T, const LAST: i16> From<T> for Unchanged<T, LAST> {
    fn from(body: T) -> Self {
        Self(body)
    }
}

impl<T: Message, const LAST: i16> Message for Unchanged<T, LAST> {
    const VERSIONS: VersionRange = VersionRange {
        min: T::VERSIONS.min,
        max: i16::MAX,
    };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl<T: HeaderVersion, const LAST: i16> HeaderVersion for Unchanged<T, LAST> {
    fn header_version(version: i16) -> i16 {
        T::header_version(version.min(LAST))
    }
}

impl<T: Decodable, const LAST: i16> Decodable for Unchanged<T, LAST> {
    fn decode<B: ByteBuf>(from: &mut B, version: i16) -> Result<Self> {
        T::decode(from, version.min(LAST)).map(Self)
    }
}

impl<T: Encodable, const LAST: i16> Encodable for Unchanged<T, LAST> {
    fn encode<B: ByteBufMut>(&self, to: &mut B, version: i16) -> Result<()> {
        self.0.encode(to, version.min(LAST))
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        self.0.compute_size(version.min(LAST))
    }
}

impl StreamsGroupHeartbeatRequest {
    /// The repartition and changelog topics of its topology.
    pub fn internal_topics(&self) -> impl Iterator<Item = &TopicName> {
        let all = self.topology.iter().flat_map(|it| &it.subtopologies);
        let all = all.flat_map(|it| [&it.repartition_source_topics, &it.state_changelog_topics]);
        all.flatten().map(|it| &it.name)
    }

    /// Every topic that its topology names.
    pub fn topics(&self) -> impl Iterator<Item = &TopicName> {
        let all = self.topology.iter().flat_map(|it| &it.subtopologies);
        let named = all.flat_map(|it| [&it.source_topics, &it.repartition_sink_topics]);
        named.flatten().chain(self.internal_topics())
    }
}

// The released enums of requests and responses keep the types of `kafka-protocol`.

impl From<ApiVersionsResponse> for kp::ApiVersionsResponse {
    fn from(response: ApiVersionsResponse) -> Self {
        response.0
    }
}

impl From<kp::ApiVersionsRequest> for ApiVersionsRequest {
    fn from(request: kp::ApiVersionsRequest) -> Self {
        Self {
            client_software_name: request.client_software_name,
            client_software_version: request.client_software_version,
            ..Self::default()
        }
    }
}

impl From<ApiVersionsRequest> for kp::ApiVersionsRequest {
    fn from(request: ApiVersionsRequest) -> Self {
        Self::default()
            .with_client_software_name(request.client_software_name)
            .with_client_software_version(request.client_software_version)
    }
}
