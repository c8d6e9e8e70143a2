//! IAM authentication to Amazon MSK. Both mechanisms send a presigned request for
//! `kafka-cluster:Connect`: AWS_MSK_IAM as JSON, and OAUTHBEARER as a URL in base64.

mod credentials;
mod profile;
mod sigv4;

use std::collections::BTreeMap;

use anyhow::{Context as _, Error, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use self::credentials::Chain;
use self::sigv4::{Credentials, Query, Target};
use super::Properties;
use super::cache::Cache;
use crate::{CLIENT_ID, Client};

/// Fencepost's own key. AWS's libraries query the instance metadata service by default.
pub(super) const INSTANCE_METADATA: &str = "sasl.aws.instance.metadata.enable";
/// The JAAS options of aws-msk-iam-auth that are applied.
const APPLIED_OPTIONS: [&str; 8] = [
    "awsProfileName",
    "awsRoleAccessKeyId",
    "awsRoleArn",
    "awsRoleExternalId",
    "awsRoleSecretAccessKey",
    "awsRoleSessionName",
    "awsRoleSessionToken",
    "awsStsRegion",
];
/// The options for its logging, retries and fallbacks.
const IGNORED_OPTIONS: [&str; 4] = [
    "awsAddDefaultProviders",
    "awsDebugCreds",
    "awsMaxBackOffTimeMs",
    "awsMaxRetries",
];

pub(super) struct Iam {
    jaas: Properties,
    /// The variables that AWS's libraries read.
    environment: Properties,
    uses_instance_metadata: bool,
    pub(super) cache: Cache<Credentials>,
}

impl Iam {
    pub(super) fn new(properties: &Properties, jaas: Properties) -> Result<Self> {
        let is_known = |key: &str| APPLIED_OPTIONS.contains(&key) || IGNORED_OPTIONS.contains(&key);
        jaas.reject_unsupported("aws", is_known)
            .map_err(Error::msg)?;
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .filter(|(name, _)| name.starts_with("AWS_") || name == "HOME");
        Ok(Self {
            jaas,
            environment: Properties(variables.collect()),
            uses_instance_metadata: properties.flag(INSTANCE_METADATA)?,
            cache: Cache::new(),
        })
    }

    /// The OAUTHBEARER token for the broker at `address`.
    pub(super) async fn token(&self, address: &str, client: &Client) -> Result<String> {
        let region = self.region(address)?;
        let host = format!("kafka.{region}.amazonaws.com");
        let query = sigv4::encode(&self.presign(&host, &region, client).await?);
        Ok(URL_SAFE_NO_PAD.encode(format!("https://{host}/?{query}&User-Agent={CLIENT_ID}")))
    }

    /// The AWS_MSK_IAM message for the broker at `address`.
    pub(super) async fn payload(&self, address: &str, client: &Client) -> Result<String> {
        let host = address.rsplit_once(':').map_or(address, |it| it.0);
        let mut query = self.presign(host, &self.region(address)?, client).await?;
        query.insert("version", "2020_10_22".into());
        query.insert("host", host.into());
        query.insert("user-agent", CLIENT_ID.into());
        let fields = query.iter().map(|(name, it)| (name.to_lowercase(), it));
        Ok(serde_json::to_string(&fields.collect::<BTreeMap<_, _>>())?)
    }

    async fn presign(&self, host: &str, region: &str, client: &Client) -> Result<Query> {
        let chain = Chain {
            iam: self,
            region,
            client,
        };
        let credentials = self.cache.get(client, Box::pin(chain.resolve())).await;
        let credentials = credentials.context("failed to get AWS credentials")?;
        let target = Target {
            service: "kafka-cluster",
            region,
            host,
        };
        let query = Query::from([("Action", "kafka-cluster:Connect".into())]);
        credentials.presign(&target, query, client.now_ms())
    }

    fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(&[name])
    }

    fn profile_name(&self) -> Option<&str> {
        self.jaas
            .get(&["awsProfileName"])
            .or(self.variable("AWS_PROFILE"))
    }

    fn region(&self, address: &str) -> Result<String> {
        let variable = self.environment.get(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        if let Some(region) = region_of_broker(address).or(variable) {
            return checked_region(region);
        }
        let profile = profile::load(&self.environment, self.profile_name().unwrap_or("default"))?;
        let region = profile.get(&["region"]);
        checked_region(region.context("the broker's name has no AWS region; set AWS_REGION")?)
    }
}

/// A region becomes part of a host name.
fn checked_region(region: &str) -> Result<String> {
    let is_valid = region
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || it == b'-');
    ensure!(is_valid, "{region:?} is not an AWS region");
    Ok(region.to_owned())
}

fn region_of_broker(address: &str) -> Option<&str> {
    let (name, _) = address
        .split_once(".amazonaws.com")
        .or(address.split_once(".api.aws"))?;
    let mut labels = name.rsplit('.');
    let (region, service) = (labels.next()?, labels.next()?);
    service.starts_with("kafka").then_some(region)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_taken_only_from_msk_names() {
        for (address, region) in [
            ("b-1.a.b.c2.kafka.eu-west-1.amazonaws.com:9098", "eu-west-1"),
            ("b.kafka-serverless.us-east-2.amazonaws.com:1", "us-east-2"),
            ("b-1.kafka.cn-north-1.amazonaws.com.cn:9098", "cn-north-1"),
            ("kafka.us-east-1.elb.amazonaws.com:9098", ""),
            ("kafka.example.com:9098", ""),
        ] {
            assert_eq!(region_of_broker(address).unwrap_or_default(), region);
        }
    }
}
