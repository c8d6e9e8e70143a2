//! A broker on PostgreSQL and on S3, as its operator sees it.

use std::sync::Arc;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::migration::{Log, command};
use blackbox::servers::{PASSWORD, Product, Server, USER, credentials};
use blackbox::wallclock::poll_until;
use tempfile::TempDir;

struct Setup {
    server: Arc<Server>,
    dir: TempDir,
    /// Of the data directory `data`.
    name: String,
    url: String,
}

impl Setup {
    fn new(product: Product) -> Self {
        let (server, dir) = (
            Server::start(product).unwrap(),
            tempfile::tempdir().unwrap(),
        );
        let name = Server::name_for(&dir.path().join("data"));
        let url = server.url(&name);
        Self {
            server,
            dir,
            name,
            url,
        }
    }

    fn start(&self, url: &str, env: Vec<(String, String)>) -> Gateway {
        let args = vec!["--store".to_owned(), url.to_owned()];
        let options = GatewayOptions {
            args,
            env,
            ..GatewayOptions::default()
        };
        Gateway::start(&self.dir.path().join("data"), &options).unwrap()
    }

    /// Runs a command with the right credentials unless `env` overrides them.
    #[track_caller]
    fn expect(&self, code: i32, arguments: &str, env: &[(&str, &str)], part: &str) {
        let mut command = command(arguments);
        command
            .current_dir(&self.dir)
            .envs(credentials())
            .envs(env.iter().copied());
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}:\n{text}");
        assert!(text.contains(part), "{arguments}: no {part:?} in:\n{text}");
        assert!(
            !text.contains(PASSWORD) && !text.contains("hunter"),
            "{text}"
        );
    }

    #[track_caller]
    fn rejects(&self, code: i32, (dir, url): (&str, &str), env: &[(&str, &str)], part: &str) {
        let ports = "--admin-listen 127.0.0.1:0 --override listeners=PLAINTEXT://127.0.0.1:0";
        self.expect(
            code,
            &format!("serve {ports} --data-dir {dir} --store {url}"),
            env,
            part,
        );
    }

    /// What both stores do. Leaves a stopped broker's data with the topic `t`.
    fn serves_and_guards_its_data(&self) {
        let mut broker = self.start(&self.url, credentials());
        broker.command("topic create t -p 1", "").unwrap();
        broker.command("produce t", "a-needle\nb\n").unwrap();
        assert!(broker.counter("fencepost_store_requests_total").unwrap() > 0);
        let admin = broker.admin_address();
        let becomes = |status| {
            let is = || http::get(&admin, "/readyz").unwrap().status == status;
            assert!(
                poll_until(Duration::from_mins(1), Duration::from_millis(50), is),
                "{status}"
            );
        };
        self.server.kill().unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| broker.command("produce t", "c\n"));
            becomes(503);
            self.server.restart().unwrap();
            waiting.join().unwrap().unwrap();
        });
        becomes(200);
        assert!(broker.stop().unwrap().success());

        let store = format!("store --data-dir data --store {}", self.url);
        self.expect(
            0,
            &format!("{store} check --deep"),
            &[],
            "no problems found",
        );
        self.expect(0, &format!("{store} export t"), &[], r#""offset":2"#);
        self.expect(1, "store check", &[], "pass --store URL");
        let [topic, aside] = ["data/t", "t"].map(|it| self.dir.path().join(it));
        std::fs::rename(&topic, &aside).unwrap();
        self.expect(
            1,
            &format!("{store} check"),
            &[],
            "the data directory lacks",
        );
        std::fs::rename(&aside, &topic).unwrap();
        self.rejects(1, ("other", &self.url), &[], "belongs to cluster");
        self.rejects(1, ("data", "sled:"), &[], "keeps its records in the");
        self.rejects(
            1,
            ("data", &self.server.url("empty")),
            &[],
            "holds no store",
        );
        let closed = blackbox::process::free_port().unwrap();
        self.rejects(
            1,
            ("data", &self.server.url_at(closed.number(), "x")),
            &[],
            "refused",
        );
        self.rejects(
            2,
            ("data", &format!("{}&password=hunter2", self.url)),
            &[],
            "only parameters",
        );
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn postgres_is_checked_at_startup_and_by_store_check() {
    let it = Setup::new(Product::Postgres);
    it.serves_and_guards_its_data();
    let (url, name) = (&it.url, &it.name);
    let sql = |sql: &str| drop(it.server.sql(sql).unwrap());
    let rejects = |url: &str, part| it.rejects(1, ("data", url), &[], part);
    it.rejects(
        1,
        ("data", url),
        &[("PGPASSWORD", "hunter2")],
        "password authentication failed",
    );
    rejects(
        &url.replace('@', ":hunter2@"),
        "password authentication failed",
    );
    rejects(&url.replace("/postgres?", "/missing?"), "does not exist");
    sql(&format!("CREATE USER guest PASSWORD '{PASSWORD}'"));
    it.rejects(
        1,
        ("other", &it.server.url("new").replace(USER, "guest")),
        &[],
        "permission denied",
    );

    rejects(&url.replace(USER, "guest"), "permission denied for schema");
    it.rejects(
        1,
        ("data", url),
        &[("PGSSLMODE", "verify-full")],
        "certificate",
    );

    let roots = format!(
        "&sslrootcert={}",
        it.server.path("data/server.crt").display()
    );
    rejects(&format!("{url}&sslmode=verify-full"), "certificate");
    rejects(
        &format!("{url}&sslmode=verify-full{roots}"),
        "not valid for name",
    );
    let file = format!("&password_file={}", it.server.path("password").display());
    let verified =
        format!("{url}&sslmode=verify-full{roots}{file}").replace("127.0.0.1", "localhost");
    let mut broker = it.start(&verified, Vec::new());
    assert_eq!(
        broker.command("consume t -e", "").unwrap(),
        "a-needle\nb\nc\n"
    );
    broker.stop().unwrap();

    let check = format!("store check --deep --store {url}");
    sql(&format!(
        "UPDATE {name}.batches SET bytes = set_byte(bytes, 70, 1) WHERE last_offset = 1"
    ));
    it.expect(1, &check, &[], "the batch that ends at offset 1 is corrupt");
    sql(&format!("DELETE FROM {name}.batches WHERE last_offset = 1"));
    it.expect(1, &check, &[], "batches are missing");
    sql(&format!("UPDATE {name}.format SET version = 2"));
    rejects(url, "has format 2");
    sql("ALTER SYSTEM SET fsync = off");
    it.server.kill().unwrap();
    it.server.restart().unwrap();
    rejects(url, "fsync=off");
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
    put("format.json", r#"{"version":2}"#);
    it.rejects(1, ("data", url), &[], "has format 2");
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn sql_reads_what_a_read_committed_consumer_does() {
    let it = Setup::new(Product::Postgres);
    let broker = it.start(&it.url, credentials());
    let log = Log::default()
        .records("a=1 b=2")
        .txn(1, "c=aborted")
        .txn(2, "d=3")
        .marker(1, false);
    let log = log
        .marker(2, true)
        .txn(1, "e=4")
        .marker(1, true)
        .txn(2, "f=open")
        .records("g=later");
    log.create(&broker.address(), "t", "").await;
    let records = |arguments: &str| {
        let columns = r#""offset" || ':' || convert_from(key || '=' || value, 'UTF8')"#;
        it.server.sql(&format!(
            "SELECT {columns} FROM {}.records({arguments})",
            it.name
        ))
    };
    assert_eq!(records("'t', 0").unwrap(), "0:a=1\n1:b=2\n3:d=3\n6:e=4");
    let consumed = broker.command(r"consume t -e -f %o:%k=%s\n", "").unwrap();
    assert_eq!(consumed.trim_end(), records("'t', 0").unwrap());
    assert_eq!(records("'t', 0, 1").unwrap(), "1:b=2\n3:d=3\n6:e=4");
    let count = format!(
        "SELECT count(*) FROM {}.committed_batches WHERE topic = 't'",
        it.name
    );
    assert_eq!(it.server.sql(&count).unwrap(), "3");

    broker
        .command("topic create z -p 1 -c compression.type=lz4", "")
        .unwrap();
    broker.command("produce z", "x\n").unwrap();
    let error = format!("{:#}", records("'z', 0").unwrap_err());
    assert!(
        error.contains("the batch at offset 0 is compressed"),
        "{error}"
    );
}
