//! The URL of a PostgreSQL store.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio_postgres::config::SslMode;

use crate::tls::Verifier;

/// How a PostgreSQL store is reached. `Display` and `Debug` leave out the password.
#[derive(Clone)]
#[non_exhaustive]
pub struct PostgresConfig {
    pub(super) driver: tokio_postgres::Config,
    pub(super) tls: ClientConfig,
    pub(super) schema: String,
    /// The URL without its password and parameters.
    place: String,
}

impl fmt::Display for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}?schema={}", self.place, self.schema)
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Two configs are equal if they name the same store.
impl PartialEq for PostgresConfig {
    fn eq(&self, other: &Self) -> bool {
        (&self.place, &self.schema) == (&other.place, &other.schema)
    }
}

impl Eq for PostgresConfig {}

/// As in libpq, `require` encrypts without checking the certificate, unless roots are given.
fn tls(mode: &str, roots: Option<&str>) -> Result<(SslMode, ClientConfig), String> {
    let (ssl, checks_chain) = match mode {
        "disable" => (SslMode::Disable, false),
        "allow" | "prefer" => (SslMode::Prefer, false),
        "require" => (SslMode::Require, roots.is_some()),
        "verify-ca" | "verify-full" => (SslMode::Require, true),
        _ => return Err("sslmode is disable, prefer, require, verify-ca or verify-full".into()),
    };
    let parse = |pem: &str| {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        all.ok()
            .filter(|it| !it.is_empty())
            .ok_or("sslrootcert is a PEM file of certificates")
    };
    let trusted = roots.map(parse).transpose()?;
    let mut verifier = Verifier::new(trusted.or((!checks_chain).then(Vec::new)));
    (verifier.checks_chain, verifier.checks_name) = (checks_chain, mode == "verify-full");
    let provider = Arc::new(crate::tls::provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    Ok((ssl, builder.with_no_client_auth()))
}

impl PostgresConfig {
    /// Parses `postgres://USER@HOST:PORT/DATABASE?NAME=VALUE&...`. `read` returns the text of a
    /// file that a parameter names. `password` is used unless the URL has one or names a file.
    ///
    /// The error completes "a URL in which", and repeats no value.
    pub fn parse(
        url: &str,
        password: Option<&str>,
        read: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Self, String> {
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let malformed = "the parts are postgres://USER@HOST:PORT/DATABASE";
        let mut driver: tokio_postgres::Config = base.parse().map_err(|_| malformed)?;
        let user = driver
            .get_user()
            .filter(|it| !it.is_empty())
            .ok_or(malformed)?;
        let (_, server) = base.rsplit_once('@').ok_or(malformed)?;
        let place = format!("postgres://{user}@{server}");
        let (mut schema, mut mode, mut roots) = ("fencepost".to_owned(), "prefer".to_owned(), None);
        for pair in query.split('&').filter(|it| !it.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            let text = || read(&value).map_err(|why| format!("{name} is a readable file ({why})"));
            match name {
                "schema" => schema = value,
                "sslmode" => mode = value,
                "sslrootcert" => roots = (value != "system").then(text).transpose()?,
                "password_file" => drop(driver.password(text()?.trim_end_matches(['\r', '\n']))),
                _ => {
                    let known = "schema, sslmode, sslrootcert and password_file";
                    return Err(format!("the only parameters are {known}"));
                }
            }
        }
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        if !(1..=63).contains(&schema.len()) || !schema.chars().all(is_plain) {
            return Err("schema has 1 to 63 lowercase letters, digits or underscores".into());
        }
        if let Some(password) = password.filter(|_| driver.get_password().is_none()) {
            driver.password(password);
        }
        let (ssl, tls) = tls(&mode, roots.as_deref())?;
        // The planner must not choose a scan of the whole table while that is still small.
        let options = format!(
            "-c search_path=\"{schema}\" -c synchronous_commit=on -c lock_timeout=2000 \
             -c default_transaction_isolation=read\\ committed -c enable_seqscan=off -c jit=off \
             -c client_min_messages=error"
        );
        driver
            .ssl_mode(ssl)
            .options(options)
            .application_name("fencepost");
        driver
            .connect_timeout(Duration::from_secs(5))
            .keepalives_idle(Duration::from_secs(30));
        Ok(Self {
            driver,
            tls,
            schema,
            place,
        })
    }
}
