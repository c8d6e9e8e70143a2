//! Parses the URL of an S3 store and the `AWS_*` variables into client settings.

use std::fmt;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, S3ConditionalPut};
use object_store::path::Path;
use object_store::{Certificate, ClientConfigKey, ClientOptions, RetryConfig};
use percent_encoding::percent_decode_str;

use super::objects::is_on;

/// The connection settings of an S3 store. `Display` and `Debug` omit the credentials.
#[derive(Clone)]
#[non_exhaustive]
pub struct S3Config {
    pub(super) builder: AmazonS3Builder,
    pub(super) prefix: Path,
    /// The minimum time between group commits.
    pub(super) interval: Duration,
    /// The bucket, the prefix and the endpoint.
    location: String,
}

impl fmt::Display for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Two configs are equal if they name the same store.
impl PartialEq for S3Config {
    fn eq(&self, other: &Self) -> bool {
        self.location == other.location
    }
}

impl Eq for S3Config {}

/// Without one of these sets of variables, the library would query the instance metadata service.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let sets: [&[Key]; 4] = [
        &[Key::AccessKeyId, Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[
            Key::ContainerCredentialsFullUri,
            Key::ContainerAuthorizationTokenFile,
        ],
    ];
    let is_set = |key| builder.get_config_value(key).is_some();
    sets.into_iter().any(|set| set.iter().all(is_set))
}

/// The library panics on a URL or a header that it cannot send.
fn check_sendable(builder: &AmazonS3Builder, endpoint: Option<&str>) -> Result<(), String> {
    let is_url = |text: &str| {
        let url = reqwest::Url::parse(text)
            .ok()
            .filter(|url| url.query().is_none());
        let is_http = text.starts_with("http://") || text.starts_with("https://");
        is_http
            && url.is_some()
            && text
                .bytes()
                .all(|it| it.is_ascii_graphic() && !b"@<>`".contains(&it))
    };
    if !endpoint.is_none_or(is_url) {
        return Err("endpoint is http://HOST:PORT or https://HOST:PORT".into());
    }
    let all = |key, is_allowed: fn(u8) -> bool| {
        builder
            .get_config_value(&key)
            .is_none_or(|it| it.bytes().all(is_allowed))
    };
    if !all(Key::Region, |it| {
        it.is_ascii_alphanumeric() || b"-_".contains(&it)
    }) {
        return Err("region has only letters, digits and hyphens".into());
    }
    if ![Key::AccessKeyId, Key::Token]
        .into_iter()
        .all(|key| all(key, |it| it.is_ascii_graphic()))
    {
        return Err("AWS_ACCESS_KEY_ID and AWS_SESSION_TOKEN have only printable ASCII".into());
    }
    Ok(())
}

/// Also trusts the certificates of `AWS_CA_BUNDLE`. If they replaced the system's, a variable meant
/// for other programs would override `SSL_CERT_FILE`.
fn client_options(bundle: Option<&str>) -> Result<ClientOptions, String> {
    let Some(path) = bundle else {
        return Ok(ClientOptions::new());
    };
    let pem = crate::runtime::reload::read(path.as_ref(), 16).unwrap_or_default();
    let certificates = Certificate::from_pem_bundle(&pem).unwrap_or_default();
    if certificates.is_empty() {
        return Err("AWS_CA_BUNDLE names a readable file with PEM certificates".into());
    }
    Ok(certificates
        .into_iter()
        .fold(ClientOptions::new(), ClientOptions::with_root_certificate))
}

/// The library knows only the domain of Amazon's other regions.
fn in_china(mut builder: AmazonS3Builder, bucket: &str, has_endpoint: bool) -> AmazonS3Builder {
    let region = builder.get_config_value(&Key::Region);
    let Some(region) = region.filter(|it| it.starts_with("cn-")) else {
        return builder;
    };
    let domain = format!("{region}.amazonaws.com.cn");
    if builder.get_config_value(&Key::StsEndpoint).is_none() {
        builder = builder.with_config(Key::StsEndpoint, format!("https://sts.{domain}"));
    }
    if has_endpoint {
        builder
    } else if is_on(&builder, Key::VirtualHostedStyleRequest) {
        builder.with_endpoint(format!("https://{bucket}.s3.{domain}"))
    } else {
        builder.with_endpoint(format!("https://s3.{domain}"))
    }
}

impl S3Config {
    /// Parses `s3://BUCKET/PREFIX?NAME=VALUE&...`. `variables` is the environment, of which only
    /// the `AWS_*` variables are used.
    ///
    /// The error message completes the phrase "a URL for which", and contains no value from the
    /// URL.
    pub fn parse(
        url: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let malformed = "the parts are s3://BUCKET/PREFIX";
        let path = base.strip_prefix("s3://").ok_or(malformed)?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-._".contains(&it);
        if !bucket.starts_with(char::is_alphanumeric) || !bucket.bytes().all(is_plain) {
            return Err(malformed.into());
        }
        let prefix = Path::from_url_path(prefix).map_err(|_| malformed)?;
        // `Sender` handles timeouts and retries. The library's 30 s are too short for a checkpoint.
        let mut variables = Vec::from_iter(variables);
        variables.retain(|(name, value)| name.starts_with("AWS_") && !value.trim().is_empty());
        let bundle = variables.iter().find(|it| it.0 == "AWS_CA_BUNDLE");
        let mut builder = AmazonS3Builder::new()
            .with_client_options(client_options(bundle.map(|it| it.1.trim()))?)
            .with_config(Key::Client(ClientConfigKey::Timeout), "1h");
        for (name, value) in variables {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value.trim());
            }
        }
        let (mut interval, mut uses_instance_credentials) = (100, false);
        for pair in query.split('&').filter(|it| !it.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match (name, &*percent_decode_str(value).decode_utf8_lossy()) {
                ("region", region) => builder = builder.with_region(region),
                ("endpoint", url) => builder = builder.with_config(Key::S3Endpoint, url),
                ("credentials", "instance") => uses_instance_credentials = true,
                ("interval_ms", ms) => {
                    let ms = ms.parse().ok().filter(|ms| *ms <= 5000);
                    interval = ms.ok_or("interval_ms is from 0 to 5000")?;
                }
                _ => {
                    let known = "region, endpoint, interval_ms and credentials=instance";
                    return Err(format!("the only parameters are {known}"));
                }
            }
        }
        let endpoint = builder.get_config_value(&Key::S3Endpoint);
        let endpoint = endpoint.or_else(|| builder.get_config_value(&Key::Endpoint));
        check_sendable(&builder, endpoint.as_deref())?;
        if !uses_instance_credentials && !has_credentials(&builder) {
            let variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(format!(
                "{variables} are set, or that has credentials=instance"
            ));
        }
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let builder = in_china(builder, bucket, endpoint.is_some());
        let builder = builder.with_bucket_name(bucket).with_retry(retry);
        let mut builder = builder.with_conditional_put(S3ConditionalPut::ETagMatch);
        // Without TLS, no CA certificates are needed, unless credentials are fetched over TLS.
        let is_plaintext = endpoint
            .as_ref()
            .is_some_and(|it| it.starts_with("http://"));
        if is_plaintext && builder.get_config_value(&Key::AccessKeyId).is_some() {
            builder =
                builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
        let endpoint = endpoint
            .map(|it| format!("?endpoint={it}"))
            .unwrap_or_default();
        Ok(Self {
            builder: builder.with_config(Key::Client(ClientConfigKey::AllowHttp), "true"),
            location: format!("s3://{bucket}/{prefix}{endpoint}"),
            prefix,
            interval: Duration::from_millis(interval),
        })
    }
}
