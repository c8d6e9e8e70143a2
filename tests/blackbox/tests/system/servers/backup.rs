//! Runs each procedure of `docs/backup.md` that needs a server. The test itself copies prefixes.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::manual;
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::eventually;

use crate::manual::shell;

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn each_procedure_restores_the_records_from_before_the_backup() {
    let database = Server::start(Product::Postgres).unwrap();
    let postgres = database.url("fencepost");
    let tools = database.client("pg_dump");
    let tools = std::path::Path::new(tools.get_program()).parent().unwrap();
    // The broker's flags, and whether it runs during the backup.
    for (heading, flags, is_online) in [
        ("A directory and PostgreSQL", "--store $STORE", false),
        ("A directory and S3", "--store $STORE", false),
        ("One database", "--state $STORE --store $STORE", true),
        (
            "A database and an archive",
            "--state $STORE --store $STORE --archive $ARCHIVE",
            true,
        ),
    ] {
        let bucket = Server::start(Product::Minio).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let store = |prefix| {
            if heading.ends_with("S3") {
                bucket.url(prefix)
            } else {
                postgres.clone()
            }
        };
        let start = |prefix| {
            let flags = flags.replace("$STORE", &store(prefix));
            let flags = flags.replace("$ARCHIVE", &bucket.url(prefix));
            let options = GatewayOptions {
                args: flags.split(' ').map(str::to_owned).collect(),
                overrides: vec!["log.local.retention.ms=1".to_owned()],
                env: credentials(),
                ..GatewayOptions::default()
            };
            Gateway::start(&dir.path().join("data"), &options).unwrap()
        };
        let run = |step: usize, prefix| {
            let mut variables = credentials();
            variables.extend([
                ("STORE".to_owned(), store(prefix)),
                ("ARCHIVE".to_owned(), bucket.url(prefix)),
                (
                    "DB".to_owned(),
                    postgres.split('?').next().unwrap().to_owned(),
                ),
            ]);
            let variables = variables
                .iter()
                .map(|it| format!("export {}='{}'", it.0, it.1));
            let setup = variables.collect::<Vec<_>>().join(";");
            for line in manual::blocks("docs/backup.md", heading, "sh").unwrap()[step].lines() {
                let Some((from, to)) = line
                    .strip_prefix("aws s3 sync ")
                    .and_then(|it| it.split_once(' '))
                else {
                    shell(
                        dir.path(),
                        &format!("{setup}; PATH={}:$PATH; {line}", tools.display()),
                    );
                    continue;
                };
                let [from, to] = [from, to].map(|it| {
                    it.replace("s3://BUCKET/", "")
                        .replace("s3://BACKUPS/", "backup-")
                });
                bucket.copy_prefix(&from, &to).unwrap();
            }
        };
        let mut broker = start("PREFIX");
        broker.command("produce orders --txn t", "before").unwrap();
        if flags.contains("--archive") {
            let count = || {
                database
                    .sql("SELECT count(*) FROM fencepost.batches")
                    .unwrap()
            };
            eventually("it is archived", || count() == "0");
        }
        if is_online {
            run(0, "PREFIX");
        } else {
            broker.stop().unwrap();
            run(0, "PREFIX");
            broker.restart().unwrap();
        }
        broker.command("produce orders --txn t", "after").unwrap();
        broker.stop().unwrap();
        let drop_schema = || {
            database
                .sql("DROP SCHEMA IF EXISTS fencepost CASCADE")
                .unwrap()
        };
        drop_schema();
        run(1, "restored");
        let mut broker = start("restored");
        broker.command("produce orders --txn t", "new").unwrap();
        assert_eq!(
            broker.command("consume orders -e", "").unwrap(),
            "before\nnew\n",
            "{heading}"
        );
        broker.stop().unwrap();
        drop_schema();
    }
}
