//! A broker on S3.

mod faults;
mod orphans;
mod reads;
mod rotation;
mod takeover;

use std::time::Duration;

use blackbox::gatewayproc::Gateway;
use blackbox::servers::proxy::http::{Action, HttpProxy, Request};
use blackbox::servers::{Product, credentials};
use blackbox::wallclock::poll_until;

use super::Setup;

/// A broker that reaches MinIO through a proxy.
struct Proxied {
    broker: Gateway,
    _proxy: HttpProxy,
    setup: Setup,
}

impl Proxied {
    fn start(rule: impl FnMut(&Request) -> Action + Send + 'static) -> Self {
        let setup = Setup::new(Product::Minio);
        let proxy = HttpProxy::start(setup.server.relay.port(), rule).unwrap();
        let url = setup.server.url_at(proxy.port, &setup.name);
        // Plain HTTP needs no CA certificates.
        let mut env = credentials();
        env.extend(["SSL_CERT_FILE", "SSL_CERT_DIR"].map(|it| (it.into(), "/dev/null".into())));
        Self {
            broker: setup.start(&url, env),
            _proxy: proxy,
            setup,
        }
    }

    #[track_caller]
    fn eventually(&self, what: &str, condition: impl FnMut() -> bool) {
        let holds = poll_until(
            Duration::from_secs(90),
            Duration::from_millis(50),
            condition,
        );
        assert!(holds, "{what}:\n{}", self.broker.log().unwrap());
    }

    fn bytes(&self) -> u64 {
        self.setup.server.bytes(&self.setup.name).unwrap()
    }

    /// Writes 300 kB to a new topic, and deletes it.
    fn make_garbage(&self) {
        self.broker.command("topic create large -p 1", "").unwrap();
        let record = "x".repeat(300_000) + "\n";
        self.broker.command("produce large", &record).unwrap();
        assert!(self.bytes() > 300_000);
        self.broker.command("topic delete large", "").unwrap();
    }

    #[track_caller]
    fn await_free_space(&self) {
        self.eventually("no space was freed", || self.bytes() < 50_000);
    }

    #[track_caller]
    fn assert_no_outage(&self) {
        let log = self.broker.log().unwrap();
        assert!(!log.contains("failed to reach the store"), "{log}");
    }
}

impl Drop for Proxied {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.broker.log().unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn s3_is_checked_at_startup_and_by_store_check() {
    let it = Setup::new(Product::Minio);
    it.serves_and_guards_its_data();
    let (url, name) = (&it.url, &it.name);
    let secret = "AWS_SECRET_ACCESS_KEY";
    it.rejects(
        1,
        ("data", url),
        &[(secret, "hunter2")],
        "SignatureDoesNotMatch",
    );
    it.rejects(
        1,
        ("data", url),
        &[("AWS_ACCESS_KEY_ID", "guest")],
        "InvalidAccessKeyId",
    );
    it.rejects(2, ("data", url), &[(secret, "")], "credentials=instance");
    it.rejects(
        2,
        ("data", &url.replace("s3://", "s3://key:hunter2@")),
        &[],
        "s3://BUCKET/PREFIX",
    );
    it.rejects(
        1,
        ("data", &url.replace("records", "missing")),
        &[],
        "NoSuchBucket",
    );
    let put = |path: &str, body: &str| {
        it.server
            .curl(
                &format!("{name}/{path}"),
                &["-X", "PUT", "--data-binary", body],
            )
            .unwrap();
    };
    put("shard-0/checkpoint/00000000000000009999-1", "garbage");
    it.expect(
        1,
        &format!("store check --store {url}"),
        &[],
        "its index is corrupt",
    );
    put("format.json", r#"{"version":3}"#);
    it.rejects(1, ("data", url), &[], "has format 3");
}
