//! Counters of authentications, ACL denials and throttled requests.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coordinator::machine::acl::Resource;
use coordinator::machine::quota::ByteRate;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::Label;

type Counters = Family<[Label; 1], Counter>;

#[derive(Debug, Default)]
pub(crate) struct SecurityMetrics {
    successes: Counters,
    failures: Counters,
    denials: Counters,
    throttled: Counters,
    throttle_time: Family<[Label; 1], Counter<f64, AtomicU64>>,
}

fn label(resource: Resource) -> [Label; 1] {
    let name = match resource {
        Resource::Topic => "topic",
        Resource::Group => "group",
        Resource::TransactionalId => "transactional_id",
        _ => "cluster",
    };
    [("resource", name)]
}

impl SecurityMetrics {
    /// Every series starts at zero, so that `rate` sees its first event.
    pub(crate) fn new(mechanisms: impl Iterator<Item = &'static str>) -> Self {
        let metrics = Self::default();
        for label in mechanisms.chain(["other"]).map(|it| [("mechanism", it)]) {
            metrics.successes.get_or_create_owned(&label);
            metrics.failures.get_or_create_owned(&label);
        }
        for resource in Resource::ALL {
            metrics.denials.get_or_create_owned(&label(*resource));
        }
        for label in ByteRate::ALL.iter().map(|it| [("quota", it.key())]) {
            metrics.throttled.get_or_create_owned(&label);
            metrics.throttle_time.get_or_create_owned(&label);
        }
        metrics
    }

    pub(crate) fn count_authentication(&self, mechanism: &'static str, is_success: bool) {
        let counters = if is_success {
            &self.successes
        } else {
            &self.failures
        };
        counters.get_or_create(&[("mechanism", mechanism)]).inc();
    }

    pub(crate) fn count_denial(&self, resource: Resource) {
        self.denials.get_or_create(&label(resource)).inc();
    }

    pub(crate) fn count_throttle(&self, quota: ByteRate, delay: Duration) {
        let (label, seconds) = ([("quota", quota.key())], delay.as_secs_f64());
        self.throttled.get_or_create(&label).inc();
        self.throttle_time.get_or_create(&label).inc_by(seconds);
    }

    pub(super) fn register(&self, r: &mut Registry) {
        let help = "Completed TLS handshakes and SASL exchanges";
        r.register("authentication_successes", help, self.successes.clone());
        let help = "Failed TLS handshakes and SASL exchanges";
        r.register("authentication_failures", help, self.failures.clone());
        let help = "Operations that the ACLs denied";
        r.register("authorization_denials", help, self.denials.clone());
        let help = "Requests that exceeded a quota";
        r.register("throttled_requests", help, self.throttled.clone());
        let help = "Sum of the delays that quotas imposed";
        r.register("throttle_time_seconds", help, self.throttle_time.clone());
    }
}
