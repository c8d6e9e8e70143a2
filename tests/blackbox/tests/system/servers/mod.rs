//! A broker on PostgreSQL and on S3, as its operator sees it.

mod archive;
mod backup;
mod budgets;
mod postgres;
mod recovery;
mod recovery_snapshots;
mod s3;
mod state;

use std::sync::Arc;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::migration::command;
use blackbox::servers::{PASSWORD, Product, Server, credentials};
use blackbox::wallclock::eventually;
use tempfile::TempDir;

/// The number of this operation's requests to the store's server that have failed.
fn store_failures(broker: &Gateway, operation: &str) -> u64 {
    let name = format!(r#"fencepost_store_requests_failed_total{{operation="{operation}"}}"#);
    broker.counter(&name).unwrap()
}

struct Setup {
    server: Arc<Server>,
    dir: TempDir,
    /// The store's name on the server, derived from the data directory `data`.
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

    /// The checks common to both stores. Leaves a stopped broker's data with the topic `t`.
    fn serves_and_guards_its_data(&self) {
        let mut broker = self.start(&self.url, credentials());
        broker.command("topic create t -p 1", "").unwrap();
        broker.command("produce t", "a-needle\nb\n").unwrap();
        assert!(broker.counter("fencepost_store_requests_total").unwrap() > 0);
        let admin = broker.admin_address();
        let becomes = |status| {
            let is = || http::get(&admin, "/readyz").unwrap().status == status;
            eventually(&format!("/readyz returns {status}"), is);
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
        self.rejects(
            2,
            ("data", &format!("{}&password=hunter2", self.url)),
            &[],
            "only parameters",
        );
    }
}
