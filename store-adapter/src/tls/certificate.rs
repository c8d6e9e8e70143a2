//! The fields of an X.509 certificate of any version. Each is decoded only when it is needed, so an
//! oddity elsewhere does not make a certificate unusable.

use std::net::IpAddr;

use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{AnyRef, Decode as _, Encode as _, Tag, TagNumber, Tagged as _};
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::time::Validity;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
/// The DER of the version field, `[0] INTEGER 2`. It and the tags below are from RFC 5280.
const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];
const EXTENSIONS: Tag = context(3, true);
const DNS_NAME: Tag = context(2, false);
const IP_ADDRESS: Tag = context(7, false);

const fn context(number: u32, constructed: bool) -> Tag {
    Tag::ContextSpecific {
        constructed,
        number: TagNumber(number),
    }
}

fn items(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    sequence.decode_as().ok()
}

fn encode(tag: Tag, value: &[u8]) -> Option<Vec<u8>> {
    AnyRef::new(tag, value).ok()?.to_der().ok()
}

fn join(items: &[AnyRef<'_>]) -> Option<Vec<u8>> {
    let all: Option<Vec<_>> = items.iter().map(|it| it.to_der().ok()).collect();
    Some(all?.concat())
}

pub(super) struct Certificate<'a> {
    /// The signed part, the signature's algorithm and the signature.
    parts: [AnyRef<'a>; 3],
    /// Serial number, algorithm, issuer, validity, subject and public key.
    fields: [AnyRef<'a>; 6],
    extensions: Vec<AnyRef<'a>>,
    is_version_1: bool,
}

/// A certificate that was rewritten for webpki. Its signature is still that of the original.
#[derive(Debug)]
pub(super) struct RewrittenCert {
    pub(super) der: Vec<u8>,
    pub(super) signed_part: Vec<u8>,
    pub(super) original_signed_part: Vec<u8>,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let parts: [AnyRef<'a>; 3] = items(AnyRef::from_der(der).ok()?)?.try_into().ok()?;
        let all = items(parts[0])?;
        // Version 1 omits the version field, so it starts with the serial number.
        let is_version_1 = all.first()?.tag() == Tag::Integer;
        let (fields, rest) = all[usize::from(!is_version_1)..].split_first_chunk()?;
        let extensions = match rest.iter().find(|it| it.tag() == EXTENSIONS) {
            Some(list) => items(AnyRef::from_der(list.value()).ok()?)?,
            None => Vec::new(),
        };
        Some(Self {
            parts,
            fields: *fields,
            extensions,
            is_version_1,
        })
    }

    /// The issuer's name in DER. Like [`Self::subject`], it lacks the outer tag.
    pub(super) fn issuer(&self) -> &'a [u8] {
        self.fields[2].value()
    }

    pub(super) fn subject(&self) -> &'a [u8] {
        self.fields[4].value()
    }

    pub(super) fn validity(&self) -> Option<Validity> {
        self.fields[3].decode_as().ok()
    }

    pub(super) fn public_key(&self) -> Option<Vec<u8>> {
        self.fields[5].to_der().ok()
    }

    fn extension<T: AssociatedOid>(&self) -> Option<&'a [u8]> {
        self.extensions.iter().find_map(|extension| {
            let fields = items(*extension)?;
            (fields.first()?.value() == T::OID.as_bytes()).then_some(fields.last()?.value())
        })
    }

    /// Whether it may issue certificates. Version 1 cannot mark a CA, so a self-signed one counts
    /// as a root, as in OpenSSL and Java.
    pub(super) fn is_ca(&self) -> bool {
        let may_sign = |usage| KeyUsage::from_der(usage).is_ok_and(|it| it.key_cert_sign());
        let is_ca = match self.extension::<BasicConstraints>() {
            Some(constraints) => BasicConstraints::from_der(constraints).is_ok_and(|it| it.ca),
            None => self.is_version_1 && self.issuer() == self.subject(),
        };
        is_ca && self.extension::<KeyUsage>().is_none_or(may_sign)
    }

    /// A subject alternative name extension with the subject's only common name, unless the
    /// certificate has that extension.
    fn implied_name(&self) -> Option<Vec<u8>> {
        let subject: Name = self.fields[4].decode_as().ok()?;
        let names: Vec<_> = subject.iter().filter(|it| it.oid == COMMON_NAME).collect();
        let (&[name], None) = (&names[..], self.extension::<SubjectAltName>()) else {
            return None;
        };
        let name = str::from_utf8(name.value.value()).ok()?;
        let name = match name.parse() {
            Ok(IpAddr::V4(address)) => encode(IP_ADDRESS, &address.octets()),
            Ok(IpAddr::V6(address)) => encode(IP_ADDRESS, &address.octets()),
            Err(_) => encode(DNS_NAME, name.as_bytes()),
        };
        let value = encode(Tag::OctetString, &encode(Tag::Sequence, &name?)?)?;
        let id = SubjectAltName::OID.to_der().ok()?;
        encode(Tag::Sequence, &[id, value].concat())
    }

    /// webpki reads only version 3, and ignores the common name. This is the same certificate as
    /// version 3 and, if `names_host`, with its common name as the alternative name that it lacks.
    /// Every check of webpki then applies to it, including a CA's name constraints.
    ///
    /// `None` if there is nothing to change.
    pub(super) fn rewritten(&self, names_host: bool) -> Option<RewrittenCert> {
        let name = names_host.then(|| self.implied_name()).flatten();
        let name = name.or_else(|| self.is_version_1.then(Vec::new))?;
        let extensions = encode(Tag::Sequence, &[join(&self.extensions)?, name].concat())?;
        let extensions = encode(EXTENSIONS, &extensions)?;
        let fields = [VERSION_3.to_vec(), join(&self.fields)?, extensions].concat();
        let signed_part = encode(Tag::Sequence, &fields)?;
        let signature = join(&self.parts[1..])?;
        Some(RewrittenCert {
            der: encode(Tag::Sequence, &[&signed_part[..], &signature].concat())?,
            signed_part,
            original_signed_part: self.parts[0].to_der().ok()?,
        })
    }
}
