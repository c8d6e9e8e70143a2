//! SCRAM key derivation and signatures, for clients and servers. Names such as `SaltedPassword` and
//! `H` are those of RFC 5802.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::protocol::StrBytes;
use ring::{digest, hmac, pbkdf2};

/// The iteration counts that Kafka accepts.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

/// A SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Scram {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl Scram {
    /// Every mechanism.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Its name in SASL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Its code in the credential APIs.
    pub fn code(self) -> i8 {
        self as i8
    }

    /// Parses a mechanism name, ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(name))
    }

    /// The mechanism of a code.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.code() == code)
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    #[doc(hidden)]
    pub fn key_len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    /// `SaltedPassword`. As in Kafka, the password is not normalized.
    pub fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let (mut salted, algorithm) = (vec![0; self.key_len()], self.algorithms().1);
        pbkdf2::derive(
            algorithm,
            iterations,
            salt,
            password.as_bytes(),
            &mut salted,
        );
        salted
    }

    /// `HMAC`.
    pub fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        let key = hmac::Key::new(self.algorithms().0, key);
        hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
    }

    /// `H`.
    pub fn hash(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = self.algorithms().0.digest_algorithm();
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    /// `ClientKey` and `ServerKey`.
    pub fn keys(self, salted: &[u8]) -> [Vec<u8>; 2] {
        ["Client Key", "Server Key"].map(|text| self.sign(salted, text))
    }

    /// XORs with `ClientSignature`, which turns the client's key into its proof, and back.
    pub fn mask(self, bytes: &[u8], stored_key: &[u8], messages: &str) -> Vec<u8> {
        let signature = self.sign(stored_key, messages);
        bytes.iter().zip(signature).map(|(a, b)| a ^ b).collect()
    }

    /// The request to give a user a password, with a new salt.
    pub fn upsertion(
        self,
        user: &str,
        password: &str,
        iterations: u32,
    ) -> ScramCredentialUpsertion {
        let salt = nonce().into_bytes();
        ScramCredentialUpsertion::default()
            .with_name(StrBytes::from_string(user.to_owned()))
            .with_mechanism(self.code())
            .with_iterations(iterations.cast_signed())
            .with_salted_password(self.salted(password, &salt, iterations).into())
            .with_salt(salt.into())
    }
}

/// A random nonce.
pub fn nonce() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
