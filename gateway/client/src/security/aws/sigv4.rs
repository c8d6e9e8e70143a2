//! Presigns `GET /` with AWS Signature Version 4. `object_store` presigns only for S3.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use gateway_schemas::hex;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use ring::hmac;

use crate::security::external::url_encode;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Query parameters, in the order in which they are signed.
pub(super) type Query = BTreeMap<&'static str, String>;

pub(super) struct Target<'a> {
    pub(super) service: &'a str,
    pub(super) region: &'a str,
    pub(super) host: &'a str,
}

#[derive(Clone)]
pub(in crate::security) struct Credentials {
    key_id: String,
    secret: String,
    /// Empty for long-term credentials.
    pub(super) session_token: String,
}

impl Credentials {
    /// Looks up the access key ID, the secret key and the optional session token by these names.
    pub(super) fn new<'a>(names: [&str; 3], get: impl Fn(&str) -> Option<&'a str>) -> Result<Self> {
        let is_allowed = |it: u8| it.is_ascii_graphic() && !b"\"'".contains(&it);
        for name in names {
            let is_valid = get(name).is_none_or(|it| it.bytes().all(is_allowed));
            ensure!(is_valid, "{name} must be ASCII without spaces or quotes");
        }
        let required = |name| get(name).with_context(|| format!("{name} is missing"));
        Ok(Self {
            key_id: required(names[0])?.to_owned(),
            secret: required(names[1])?.to_owned(),
            session_token: get(names[2]).unwrap_or_default().to_owned(),
        })
    }

    /// Adds the `X-Amz-` parameters, with a signature that is valid for 15 minutes.
    pub(super) fn presign(
        &self,
        target: &Target<'_>,
        mut query: Query,
        now_ms: i64,
    ) -> Result<Query> {
        let now = Timestamp::from_millisecond(now_ms)?;
        let (date, time) = (now.strftime("%Y%m%d"), now.strftime("%Y%m%dT%H%M%SZ"));
        let scope = format!("{date}/{}/{}/aws4_request", target.region, target.service);
        query.extend([
            ("X-Amz-Algorithm", ALGORITHM.into()),
            ("X-Amz-Credential", format!("{}/{scope}", self.key_id)),
            ("X-Amz-Date", time.to_string()),
            ("X-Amz-Expires", "900".into()),
            ("X-Amz-SignedHeaders", "host".into()),
        ]);
        if !self.session_token.is_empty() {
            query.insert("X-Amz-Security-Token", self.session_token.clone());
        }
        let hash = |text: &str| hex(digest(&SHA256, text.as_bytes()).as_ref()).to_string();
        let (parameters, host) = (encode(&query), target.host);
        let request = format!("GET\n/\n{parameters}\nhost:{host}\n\nhost\n{}", hash(""));
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hash(&request));
        let sign = |key: Vec<u8>, text: &str| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
            hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
        };
        let secret = format!("AWS4{}", self.secret).into_bytes();
        let key = scope.split('/').fold(secret, sign);
        query.insert("X-Amz-Signature", hex(&sign(key, &text)).to_string());
        Ok(query)
    }
}

pub(super) fn encode(query: &Query) -> String {
    let pairs = query
        .iter()
        .map(|(name, value)| format!("{name}={}", url_encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}
