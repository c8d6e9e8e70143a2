//! The admin port of a secured broker: what needs a token, and tokens that change or are wrong.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http::{self, Response};
use blackbox::migration::command;
use blackbox::process::Process;
use blackbox::wallclock::eventually;
use tempfile::TempDir;

const AUTHORIZER: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
];
const ADMIN: &str = "admin-0123456789";
const READERS: [&str; 2] = ["first-0123456789", "other-0123456789"];
const WRONG: &str = "wrong-0123456789";

struct AdminPort {
    gateway: Gateway,
    dir: TempDir,
}

impl AdminPort {
    /// Starts a broker with an authorizer. In `settings`, `{dir}` stands for the directory of the
    /// token files `admin` and `readers`.
    fn start(settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("admin"), ADMIN).unwrap();
        fs::write(dir.path().join("readers"), READERS.join("\n")).unwrap();
        let settings = AUTHORIZER.iter().chain(settings);
        let settings = settings.chain(&["journal.reserved.bytes=0"]);
        let place = |it: &&str| it.replace("{dir}", &dir.path().to_string_lossy());
        let options = GatewayOptions {
            overrides: settings.map(place).collect(),
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
        Self { gateway, dir }
    }

    fn with_tokens() -> Self {
        Self::start(&[
            "admin.token.file={dir}/admin",
            "admin.read.token.file={dir}/readers",
        ])
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn call(&self, method: &str, path: &str, header: (&str, &str)) -> Response {
        let body = (method == "POST").then_some(r#"{"reason":"test"}"#);
        http::call(&self.gateway.admin_address(), method, path, body, &[header]).unwrap()
    }

    fn get(&self, path: &str, token: &str) -> Response {
        self.call("GET", path, ("Authorization", &format!("Bearer {token}")))
    }

    fn accepts(&self, token: &str) -> bool {
        self.get("/api/v1/topics", token).status == 200
    }

    fn submit(&self, path: &str, form: &str) -> Response {
        http::submit(&self.gateway.admin_address(), path, form, "").unwrap()
    }

    /// Returns the cookie.
    fn sign_in(&self, token: &str) -> String {
        let response = self.submit("/ui/sign-in", &format!("token={token}"));
        let cookie = response.headers["set-cookie"].to_str().unwrap();
        cookie.split(';').next().unwrap().to_owned()
    }

    fn is_signed_in(&self, cookie: &str) -> bool {
        self.call("GET", "/api/v1/topics", ("Cookie", cookie))
            .status
            == 200
    }

    fn logged(&self, text: &str) -> usize {
        self.gateway.log().unwrap().matches(text).count()
    }
}

#[test]
fn with_an_authorizer_record_contents_and_actions_need_a_token() {
    for (settings, is_open, warning) in [
        (&[][..], false, Some("rejects actions")),
        (
            &["admin.anonymous.access.enable=true"],
            true,
            Some("every local user"),
        ),
        (&["admin.token.file={dir}/admin"], true, None),
    ] {
        let port = AdminPort::start(settings);
        port.gateway.command("produce t", "protected\n").unwrap();
        for path in [
            "/api/v1/topics/t/partitions/0/records",
            "/ui/topics/t/partitions/0",
        ] {
            let response = port.get(path, ADMIN);
            assert_eq!(response.status, 200, "{response:?}");
            assert_eq!(
                response.body.contains("protected"),
                is_open,
                "{path} {settings:?}"
            );
        }
        let bearer = format!("Bearer {ADMIN}");
        for (path, status) in [
            ("/api/v1/reaper/run", 200),
            ("/api/v1/transactions/x/abort", 404),
        ] {
            let response = port.call("POST", path, ("Authorization", &bearer));
            assert_eq!(
                response.status,
                if is_open { status } else { 403 },
                "{response:?}"
            );
            assert!(is_open || response.body.contains("--admin-token-file"));
        }
        assert_eq!(port.submit("/ui/reconcile", "").status == 403, !is_open);
        assert_eq!(port.get("/metrics", ADMIN).status, 200);
        let warnings = port.logged(warning.unwrap_or("ACLs do not cover the admin port"));
        assert_eq!(warnings, usize::from(warning.is_some()), "{settings:?}");
    }
}

#[test]
fn a_removed_token_loses_its_access_its_sessions_and_its_streams() {
    let (port, [removed, kept]) = (AdminPort::with_tokens(), READERS);
    let cookies = [ADMIN, removed, kept].map(|it| port.sign_in(it));
    let signed_in = || cookies.each_ref().map(|it| port.is_signed_in(it));
    let mut stream = TcpStream::connect(port.gateway.admin_address()).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    let request = "GET /api/v1/events/transactions HTTP/1.0";
    write!(
        stream,
        "{request}\r\nAuthorization: Bearer {removed}\r\n\r\n"
    )
    .unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.0 200");

    // An invalid line in the same edit does not keep the removed token valid.
    let edited = format!("short\n# {removed}\n#{removed}\n{kept} # was {removed}\n");
    fs::write(port.file("readers"), edited).unwrap();
    eventually("the admin port follows the change", || {
        port.get("/readyz?verbose", ADMIN)
            .body
            .contains("has an invalid token")
    });
    assert!(!port.accepts(removed) && port.accepts(kept));
    assert!(!port.accepts(&format!("#{removed}")));
    assert_eq!(signed_in(), [true, false, true]);
    stream.read_to_end(&mut Vec::new()).unwrap();

    // Restoring a token does not restore its sessions.
    let next = "next-01234567890";
    fs::write(port.file("readers"), READERS.join("\n")).unwrap();
    fs::write(port.file("admin"), next).unwrap();
    eventually("the admin port follows the change", || {
        port.accepts(next) && port.accepts(removed)
    });
    assert!(!port.accepts(ADMIN));
    assert_eq!(signed_in(), [false, false, true]);

    fs::remove_file(port.file("admin")).unwrap();
    eventually("the admin port follows the change", || {
        port.get("/readyz?verbose", next)
            .body
            .contains("its tokens stay valid")
    });
}

#[test]
fn wrong_tokens_are_logged_at_a_limited_rate() {
    let port = AdminPort::with_tokens();
    for _ in 0..200 {
        assert!(!port.accepts(WRONG));
        assert_eq!(
            port.submit("/ui/sign-in", &format!("token={WRONG}")).status,
            401
        );
    }
    let counts = ["an admin request", "a console sign-in"]
        .map(|what| port.logged(&format!("rejected {what} with an invalid token")));
    assert!(counts.iter().all(|it| (20..200).contains(it)), "{counts:?}");
    let log = port.gateway.log().unwrap();
    let mut lines = log
        .lines()
        .filter(|it| it.contains("with an invalid token"));
    assert!(lines.all(|it| it.contains("127.0.0.1:")), "{log}");
    assert!(log.contains("further messages are suppressed") && !log.contains(WRONG));
}

#[test]
fn readers_cannot_sign_out_an_administrator() {
    let port = AdminPort::with_tokens();
    let admin = port.sign_in(ADMIN);
    let readers: Vec<_> = (0..257).map(|_| port.sign_in(READERS[0])).collect();
    let signed_in = [&admin, &readers[0], &readers[1]].map(|it| port.is_signed_in(it));
    assert_eq!(signed_in, [true, false, true]);
}

#[test]
fn txn_watch_reconnects_with_the_rotated_token() {
    let port = AdminPort::with_tokens();
    let (address, file) = (port.gateway.admin_address(), port.file("admin"));
    let mut watch = command(&format!(
        "txn watch -c 1 --admin {address} --admin-token-file"
    ));
    watch
        .arg(&file)
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut watcher = Process::new(watch.spawn().unwrap());
    let mut errors = BufReader::new(watcher.child().stderr.take().unwrap()).lines();
    assert!(errors.any(|line| line.unwrap().contains("watching")));
    fs::write(file, "next-01234567890").unwrap();
    assert!(errors.any(|line| line.unwrap().contains("reconnecting")));
    port.gateway.command("produce t --txn x", "a").unwrap();
    eventually("the admin port follows the change", || {
        !watcher.is_running().unwrap()
    });
    assert_eq!(watcher.child().wait().unwrap().code(), Some(0));
}
