//! Keeps temporary credentials in use while their renewal fails, as the AWS SDKs do.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, Result};
use parking_lot::Mutex;

use crate::runtime::Env;

/// The library renews credentials five minutes before they expire.
const GRACE: Duration = Duration::from_secs(280);
/// How long a request waits for a renewal. It is below the timeout of the request.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The interval between failing renewals.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
struct Last {
    credential: Arc<AwsCredential>,
    valid_until: Duration,
    retry_at: Duration,
}

#[derive(Debug)]
pub(super) struct Lasting {
    env: Env,
    source: AwsCredentialProvider,
    last: Mutex<Option<Last>>,
}

impl Lasting {
    pub(super) fn new(env: Env, source: AwsCredentialProvider) -> Self {
        let last = Mutex::default();
        Self { env, source, last }
    }

    async fn get(&self) -> Result<Arc<AwsCredential>> {
        let now = self.env.clock.monotonic();
        let last = self.last.lock().clone().filter(|it| now < it.valid_until);
        let credential = match last {
            None => self.source.get_credential().await?,
            Some(last) if now < last.retry_at => return Ok(last.credential),
            Some(mut last) => {
                let renewal = self.source.get_credential();
                let Some(Ok(credential)) = self.env.within(RENEWAL_TIMEOUT, renewal).await else {
                    tracing::warn!("failed to renew the S3 credentials; using the previous ones");
                    last.retry_at = now + RETRY_INTERVAL;
                    *self.last.lock() = Some(last.clone());
                    return Ok(last.credential);
                };
                credential
            }
        };
        *self.last.lock() = Some(Last {
            credential: Arc::clone(&credential),
            valid_until: now + GRACE,
            retry_at: now,
        });
        Ok(credential)
    }
}

impl CredentialProvider for Lasting {
    type Credential = AwsCredential;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, Result<Arc<AwsCredential>>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It has credentials only once.
    #[derive(Debug)]
    struct Once(Mutex<Option<AwsCredential>>);

    impl CredentialProvider for Once {
        type Credential = AwsCredential;

        fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, Result<Arc<AwsCredential>>>
        where
            'a: 'b,
        {
            let error = || object_store::Error::NotSupported {
                source: "throttled".into(),
            };
            let credential = self.0.lock().take().map(Arc::new).ok_or_else(error);
            Box::pin(std::future::ready(credential))
        }
    }

    #[tokio::test]
    async fn credentials_outlast_a_failed_renewal_until_they_expire() {
        let source = Once(Mutex::new(Some(AwsCredential {
            key_id: "first".to_owned(),
            secret_key: String::new(),
            token: None,
        })));
        let it = Lasting::new(Env::real(), Arc::new(source));
        for _ in 0..3 {
            assert_eq!(it.get().await.unwrap().key_id, "first");
        }
        it.last.lock().as_mut().unwrap().valid_until = Duration::ZERO;
        assert!(it.get().await.is_err());
    }
}
