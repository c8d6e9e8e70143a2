//! Finds AWS credentials, in the order of aws-msk-iam-auth. A source that is configured but fails
//! is an error, because the next source could be another identity.

use std::net::IpAddr;

use anyhow::{Context as _, Result, bail, ensure};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Builder;
use jiff::Timestamp;
use serde_json::Value;

use super::sigv4::{self, Credentials, Query, Target};
use super::{INSTANCE_METADATA, Iam, checked_region, profile};
use crate::http::{parse_url, send_to_url};
use crate::security::Properties;
use crate::security::cache::Expiring;
use crate::security::external::{form_post, read_file, run_command, sanitize};
use crate::{CLIENT_ID, Client};

/// The names of the access key ID, the secret key and the session token in each source.
const JAAS_KEYS: [&str; 3] = [
    "awsRoleAccessKeyId",
    "awsRoleSecretAccessKey",
    "awsRoleSessionToken",
];
const ENVIRONMENT_KEYS: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
];
const PROFILE_KEYS: [&str; 3] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
];
const ECS_HOST: &str = "169.254.170.2";
/// Apart from loopback addresses, only the agents of ECS and EKS may be queried without TLS.
const CONTAINER_HOSTS: [&str; 4] = [ECS_HOST, "169.254.170.23", "fd00:ec2::23", "localhost"];
/// The longest chain of `source_profile` settings.
const ROLES_MAX: usize = 8;

type Found = Expiring<Credentials>;

pub(super) struct Chain<'a> {
    pub(super) iam: &'a Iam,
    pub(super) region: &'a str,
    pub(super) client: &'a Client,
}

impl Chain<'_> {
    pub(super) async fn resolve(&self) -> Result<Found> {
        let jaas = &self.iam.jaas;
        if let Some(name) = jaas.get(&["awsProfileName"]) {
            return self.named_profile(name).await;
        }
        let names = ["awsRoleArn", "awsRoleSessionName", "awsRoleExternalId"];
        let Some(role) = role(jaas, &names) else {
            return self.default_sources().await;
        };
        let (source, _) = match static_keys(jaas, JAAS_KEYS)? {
            Some(found) => found,
            None => self.default_sources().await?,
        };
        self.assume_role(role, &source).await
    }

    async fn default_sources(&self) -> Result<Found> {
        let iam = self.iam;
        if let Some(found) = static_keys(&iam.environment, ENVIRONMENT_KEYS)? {
            return Ok(found);
        }
        if let Some(path) = iam.variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let role = role(&iam.environment, &["AWS_ROLE_ARN", "AWS_ROLE_SESSION_NAME"]);
            let role = role.context("AWS_WEB_IDENTITY_TOKEN_FILE requires AWS_ROLE_ARN")?;
            return self.web_identity(role, path).await;
        }
        if let Some(name) = iam.profile_name().filter(|it| *it != "default") {
            return self.named_profile(name).await;
        }
        if let Some(found) = self.profile("default").await.context("profile default")? {
            return Ok(found);
        }
        let relative = iam.variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("http://{ECS_HOST}{path}"));
        let full = iam.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI");
        if let Some(url) = relative.as_deref().or(full) {
            return self.container(url).await.context("container credentials");
        }
        ensure!(
            iam.uses_instance_metadata,
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for the role of an \
             EC2 instance, add {INSTANCE_METADATA}=true to the client config file"
        );
        self.instance().await.context("instance metadata")
    }

    async fn named_profile(&self, name: &str) -> Result<Found> {
        let found = self.profile(name).await;
        let found = found.with_context(|| format!("profile {name}"))?;
        found.with_context(|| format!("profile {name} does not exist or has no credentials"))
    }

    async fn profile(&self, name: &str) -> Result<Option<Found>> {
        let (mut name, mut roles) = (name.to_owned(), Vec::new());
        let found = loop {
            let profile = profile::load(&self.iam.environment, &name)?;
            let names = ["role_arn", "role_session_name", "external_id"];
            reject_unsupported(&profile)?;
            if let Some(role) = role(&profile, &names) {
                if let Some(path) = profile.get(&["web_identity_token_file"]) {
                    break Some(self.web_identity(role, path).await?);
                }
                roles.push(role);
                ensure!(roles.len() <= ROLES_MAX, "source_profile forms a loop");
                let source = profile.get(&["source_profile"]);
                let source = source.context("role_arn requires source_profile")?;
                if source != name {
                    source.clone_into(&mut name);
                    continue;
                }
            }
            let Some(command) = profile.get(&["credential_process"]) else {
                break static_keys(&profile, PROFILE_KEYS)?;
            };
            let output = run_command(command, self.client).await;
            let found = output.and_then(|it| from_json(&it, "SessionToken"));
            break Some(found.context("credential_process")?);
        };
        let Some(mut found) = found else {
            ensure!(roles.is_empty(), "source_profile {name} has no credentials");
            return Ok(None);
        };
        while let Some(role) = roles.pop() {
            found = self.assume_role(role, &found.0).await?;
        }
        Ok(Some(found))
    }

    /// The URL of AWS STS, without a final slash, and its region.
    fn sts(&self) -> Result<(String, String)> {
        let region = self
            .iam
            .jaas
            .get(&["awsStsRegion"])
            .filter(|it| *it != "aws-global");
        let region = checked_region(region.unwrap_or(self.region))?;
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let default = format!("https://sts.{region}.amazonaws.com{suffix}");
        let url = self
            .iam
            .variable("AWS_ENDPOINT_URL_STS")
            .unwrap_or(&default);
        Ok((url.trim_end_matches('/').to_owned(), region))
    }

    async fn assume_role(&self, mut role: Query, source: &Credentials) -> Result<Found> {
        let (url, region) = self.sts()?;
        let host = url.split_once("://").map_or("", |it| it.1);
        let target = Target {
            service: "sts",
            region: &region,
            host,
        };
        role.insert("Action", "AssumeRole".into());
        let query = source.presign(&target, role, self.client.now_ms())?;
        let url = format!("{url}/?{}", sigv4::encode(&query));
        let request = (Request::get("/"), String::new());
        let found = call_sts(&url, request, &source.session_token).await;
        found.context("STS AssumeRole")
    }

    async fn web_identity(&self, mut role: Query, path: &str) -> Result<Found> {
        let token = read_file(path)?;
        role.insert("Action", "AssumeRoleWithWebIdentity".into());
        role.insert("WebIdentityToken", token.clone());
        let found = call_sts(&self.sts()?.0, (form_post(), sigv4::encode(&role)), &token).await;
        found.context("STS AssumeRoleWithWebIdentity")
    }

    async fn container(&self, url: &str) -> Result<Found> {
        let parsed = parse_url(url)?;
        let host = parsed.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        ensure!(
            parsed.scheme_str() == Some("https") || is_local || CONTAINER_HOSTS.contains(&host),
            "{host} requires https, because it is not a loopback, ECS or EKS address"
        );
        let mut head = Request::get("/");
        if let Some(path) = self.iam.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            head = head.header(AUTHORIZATION, read_file(path)?);
        } else if let Some(token) = self.iam.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN") {
            head = head.header(AUTHORIZATION, token);
        }
        from_json(&fetch(url, head).await?, "Token")
    }

    /// Uses version 2 of the instance metadata service.
    async fn instance(&self) -> Result<Found> {
        let disabled = "AWS_EC2_METADATA_DISABLED";
        ensure!(!self.iam.environment.flag(disabled)?, "{disabled} is set");
        let base = self.iam.variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let base = base.map_or("http://169.254.169.254", |it| it.trim_end_matches('/'));
        let head = Request::put("/").header("x-aws-ec2-metadata-token-ttl-seconds", 60);
        let token = fetch(&format!("{base}/latest/api/token"), head).await?;
        let head = || Request::get("/").header("x-aws-ec2-metadata-token", token.trim());
        let url = format!("{base}/latest/meta-data/iam/security-credentials/");
        let role = fetch(&url, head()).await?;
        from_json(&fetch(&(url + role.trim()), head()).await?, "Token")
    }
}

fn reject_unsupported(profile: &Properties) -> Result<()> {
    let keys: &[&str] = if profile.get(&["role_arn"]).is_some() {
        &["mfa_serial", "credential_source"]
    } else if profile
        .get(&["credential_process", PROFILE_KEYS[0]])
        .is_none()
    {
        &["sso_session", "sso_start_url", "login_session"]
    } else {
        &[]
    };
    for key in keys {
        ensure!(
            profile.get(&[key]).is_none(),
            "{key} is not supported; use another profile that has \
             credential_process = aws configure export-credentials --profile NAME"
        );
    }
    Ok(())
}

/// The STS parameters for a role, if one is set. `names` are the settings for its ARN, session
/// name and external ID.
fn role(settings: &Properties, names: &[&str]) -> Option<Query> {
    let mut query = Query::from([
        ("Version", "2011-06-15".into()),
        ("RoleSessionName", CLIENT_ID.into()),
    ]);
    for (name, parameter) in names
        .iter()
        .zip(["RoleArn", "RoleSessionName", "ExternalId"])
    {
        query.extend(settings.get(&[name]).map(|it| (parameter, it.to_owned())));
    }
    query.contains_key("RoleArn").then_some(query)
}

fn static_keys(settings: &Properties, names: [&str; 3]) -> Result<Option<Found>> {
    let keys = || Ok((Credentials::new(names, |it| settings.get(&[it]))?, None));
    settings.get(&names[..2]).is_some().then(keys).transpose()
}

async fn fetch(url: &str, head: Builder) -> Result<String> {
    let response = send_to_url(&parse_url(url)?, None, (head, String::new())).await?;
    ensure!(response.status == 200, "HTTP {}", response.status);
    Ok(response.body)
}

async fn call_sts(url: &str, request: (Builder, String), secret: &str) -> Result<Found> {
    let response = send_to_url(&parse_url(url)?, None, request).await?;
    // Each of these XML elements occurs once, and credentials contain nothing that XML escapes.
    let element = |name: &str| {
        let (_, rest) = response.body.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.trim())
    };
    if response.status != 200 {
        let detail = ["Code", "Message"].map(|it| element(it).unwrap_or_default());
        let text = format!("HTTP {} {}", response.status, detail.join(" "));
        bail!(sanitize(&text, &[secret]));
    }
    from_fields(element, "SessionToken")
}

fn from_json(text: &str, token_field: &str) -> Result<Found> {
    let json: Value = serde_json::from_str(text).context("invalid JSON")?;
    from_fields(|name| json[name].as_str(), token_field)
}

fn from_fields<'a>(get: impl Fn(&str) -> Option<&'a str>, token_field: &str) -> Result<Found> {
    let expiry = get("Expiration").map(str::parse::<Timestamp>).transpose();
    let expiry = expiry.context("invalid Expiration")?;
    let credentials = Credentials::new(["AccessKeyId", "SecretAccessKey", token_field], get)?;
    Ok((credentials, expiry.map(Timestamp::as_millisecond)))
}
