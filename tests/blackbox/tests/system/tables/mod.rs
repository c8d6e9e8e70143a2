//! `fencepost table` on PostgreSQL, as a role that owns the database but is no superuser. kcat
//! reads the topics.

mod apply;
mod capture;
mod faults;
mod operation;
mod produce;
mod promises;
mod publish;
mod repair;
mod restore;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::command;
use blackbox::process::{Process, output};
use blackbox::raw::RawClient;
use blackbox::servers::{PASSWORD, Product, Server};
use blackbox::wallclock::eventually;
use kafka_protocol::messages::AlterClientQuotasRequest;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use serde::Deserialize;
use serde_json::Value;
use tempfile::NamedTempFile;

const TABLES: &str = "CREATE TABLE orders (id int PRIMARY KEY, v text);
                      CREATE TABLE replica (LIKE orders INCLUDING ALL)";
const PUBLISH: &str = "publish --table orders --topic orders";
const UPSERT: &str = "apply --topic orders --table replica --upsert";
const APPEND: &str = "apply --topic orders --table log";

/// A database with [`TABLES`], and the addresses that commands get.
#[derive(Clone)]
struct Shop {
    server: Arc<Server>,
    /// The owner `shop`, or `app`, which has no rights.
    role: &'static str,
    port: u16,
    bootstrap: String,
}

/// A line of `kcat -J`.
#[derive(Debug, Deserialize)]
struct Record {
    partition: i32,
    offset: i64,
    ts: i64,
    key: Option<String>,
    payload: Option<String>,
    /// Names and values alternate.
    #[serde(default)]
    headers: Vec<Value>,
}

impl Record {
    fn is_copy(&self) -> bool {
        self.headers.contains(&"fencepost.copy".into())
    }

    /// `KEY=VALUE`, with `-` for null.
    fn line(&self) -> String {
        [&self.key, &self.payload]
            .map(|it| it.as_deref().unwrap_or("-"))
            .join("=")
    }
}

/// A command in the background. Its messages appear in the output of a failed test.
struct Running {
    process: Process,
    log: NamedTempFile,
}

impl Running {
    fn start(command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        let file = || log.as_file().try_clone().unwrap();
        let process = Process::new(command.stdout(file()).stderr(file()).spawn().unwrap());
        Self { process, log }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn logs(self, part: &str) -> Self {
        eventually(part, || self.log().contains(part));
        self
    }

    #[track_caller]
    fn exits(mut self, code: i32, parts: &[&str]) {
        eventually("the command exits", || !self.process.is_running().unwrap());
        assert_eq!(self.process.child().wait().unwrap().code(), Some(code));
        let log = self.log();
        assert!(
            parts.iter().all(|it| log.contains(it)),
            "expected {parts:?}"
        );
        assert!(!log.contains(PASSWORD));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        println!("process {}:\n{}", self.process.pid(), self.log());
    }
}

fn start() -> (Shop, Gateway) {
    let mut it = Shop::new();
    let broker = it.use_new_broker("broker");
    (it, broker)
}

impl Shop {
    fn new() -> Self {
        let server = Server::start(Product::Postgres).unwrap();
        let roles = format!(
            "CREATE USER shop PASSWORD '{PASSWORD}'; CREATE USER app PASSWORD '{PASSWORD}';
             ALTER DATABASE postgres OWNER TO shop; SET ROLE shop; {TABLES}"
        );
        server.sql(&roles).unwrap();
        Self {
            port: server.port(),
            server,
            role: "shop",
            bootstrap: String::new(),
        }
    }

    fn use_new_broker(&mut self, name: &str) -> Gateway {
        let options = GatewayOptions {
            overrides: ["enable.faults=true", "log.cleaner.backoff.ms=100"]
                .map(str::to_owned)
                .into(),
            ..GatewayOptions::default()
        };
        let broker = Gateway::start(&self.server.path(name), &options).unwrap();
        self.bootstrap = broker.address();
        broker
    }

    fn as_app(&self) -> Self {
        Self {
            role: "app",
            ..self.clone()
        }
    }

    fn client(&self, program: &str) -> Command {
        let mut client = self.server.client(program);
        let options = "-c search_path=public,fencepost_tables -c statement_timeout=90s";
        client.args(["-U", self.role]).env("PGOPTIONS", options);
        client
    }

    #[track_caller]
    fn sql(&self, sql: &str) -> String {
        let rows = output(self.client("psql").args(["-XqAt", "-c", sql]));
        rows.unwrap().trim_end().to_owned()
    }

    #[track_caller]
    fn sql_fails(&self, sql: &str, part: &str) {
        Running::start(self.client("psql").args(["-Xq", "-c", sql])).exits(1, &[part]);
    }

    #[track_caller]
    fn await_sql(&self, condition: &str) {
        eventually(condition, || self.sql(condition) == "t");
    }

    /// Runs `during` while another session's transaction has run `sql`, and ends it with `end`.
    fn in_transaction(&self, sql: &str, during: impl FnOnce(), end: &str) {
        let mut session = Running::start(
            self.client("psql")
                .args(["-Xq", "-vON_ERROR_STOP=1"])
                .stdin(Stdio::piped()),
        );
        let mut input = session.process.child().stdin.take().unwrap();
        writeln!(input, "BEGIN; {sql};\n\\warn begun").unwrap();
        let session = session.logs("begun");
        during();
        writeln!(input, "{end};").unwrap();
        drop(input);
        session.exits(0, &[]);
    }

    fn problems(&self, topic: &str) -> String {
        self.sql(&format!(
            "SELECT problem FROM problems WHERE topic = '{topic}'"
        ))
    }

    fn set_quota(&self, bytes_per_second: u32) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = &mut RawClient::connect(&self.bootstrap).await.unwrap();
            let entity = EntityData::default()
                .with_entity_type("client-id".into())
                .with_entity_name(None);
            let rate = OpData::default()
                .with_key("producer_byte_rate".into())
                .with_value(bytes_per_second.into());
            let request = AlterClientQuotasRequest::default().with_entries(vec![
                EntryData::default()
                    .with_entity(vec![entity])
                    .with_ops(vec![rate]),
            ]);
            assert_eq!(
                client.call(&request, 1).await.unwrap().entries[0].error_code,
                0
            );
        });
    }

    /// The whole database as SQL, without the random key of `\restrict`.
    fn dump(&self) -> String {
        let dump = output(self.client("pg_dump").arg("--no-owner")).unwrap();
        dump.split_inclusive('\n')
            .filter(|line| !line.contains("restrict "))
            .collect()
    }

    fn restore(&self, dump: &str) {
        let file = self.server.path("dump.sql");
        std::fs::write(&file, format!("DROP OWNED BY shop CASCADE;\n{dump}")).unwrap();
        output(
            self.client("psql")
                .args(["-Xq1", "-vON_ERROR_STOP=1", "-f"])
                .arg(file),
        )
        .unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        let db = format!("postgres://{}@127.0.0.1:{}/postgres", self.role, self.port);
        let mut command = command(&format!(
            "table {arguments} --db {db} -b {}",
            self.bootstrap
        ));
        command.env("PGPASSWORD", PASSWORD);
        command
    }

    fn spawn(&self, arguments: &str) -> Running {
        Running::start(&mut self.command(arguments))
    }

    #[track_caller]
    fn once(&self, arguments: &str) {
        self.spawn(&format!("{arguments} --once")).exits(0, &[]);
    }

    #[track_caller]
    fn rejects(&self, arguments: &str, parts: &[&str]) {
        self.spawn(&format!("{arguments} --once")).exits(1, parts);
    }

    fn kcat(&self, arguments: &str) -> Command {
        let mut kcat = Command::new("timeout");
        kcat.args(["90", "kcat", "-q", "-b", &self.bootstrap])
            .args(arguments.split_whitespace());
        kcat
    }

    /// Produces `KEY=VALUE` records, which are split at blanks. An empty part is null.
    fn send(&self, topic_and_flags: &str, records: &str) {
        let file = self.server.path("records");
        std::fs::write(&file, records.replace(' ', "\n") + "\n").unwrap();
        output(
            self.kcat(&format!("-PZl -K= -t {topic_and_flags}"))
                .arg(file),
        )
        .unwrap();
    }

    fn read(&self, topic: &str) -> Vec<Record> {
        let flags = "-CeJ -X isolation.level=read_committed -X fetch.wait.max.ms=10";
        let lines = output(self.kcat(flags).args(["-t", topic])).unwrap();
        lines
            .lines()
            .map(|line| serde_json::from_str(line).expect(line))
            .collect()
    }

    fn lines(&self, topic: &str) -> Vec<String> {
        self.read(topic).iter().map(Record::line).collect()
    }

    /// Relays the outbox, and checks that compacting the topic gives the table.
    #[track_caller]
    fn assert_published(&self, table: &str, topic: &str) {
        self.once("publish");
        let mut latest = BTreeMap::new();
        latest.extend(self.read(topic).into_iter().map(|it| (it.key, it.payload)));
        let mut surplus = BTreeMap::<&str, i32>::new();
        let rows = self.sql(&format!("SELECT to_json(t.*) FROM {table} t"));
        let records = latest.values().flatten().map(|it| (it.as_str(), 1));
        for (row, count) in records.chain(rows.lines().map(|it| (it, -1))) {
            *surplus.entry(row).or_default() += count;
        }
        let wrong: Vec<_> = surplus.iter().filter(|it| *it.1 != 0).take(10).collect();
        assert!(
            wrong.is_empty(),
            "only in the topic (1) or the table (-1): {wrong:?}"
        );
    }

    #[track_caller]
    fn assert_equal(&self, left: &str, right: &str) {
        let [left, right] = [left, right].map(|it| format!("SELECT ROW(t.*)::text FROM {it} t"));
        let wrong = format!("({left} EXCEPT {right}) UNION ({right} EXCEPT {left}) LIMIT 10");
        assert_eq!(self.sql(&wrong), "");
    }
}
