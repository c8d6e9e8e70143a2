//! OAUTHBEARER, and client commands with Amazon MSK IAM. Every secret here contains `s3cret`.

mod iam;
mod kafka;
mod listener;
mod oauth;

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use blackbox::gatewayproc::binary;
use parking_lot::Mutex;
use tempfile::TempDir;

const BEARER: &str = "sasl.mechanism=OAUTHBEARER";
const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const JAAS: &str =
    "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const OIDC: &str = "sasl.oauthbearer.method=oidc|sasl.oauthbearer.client.id=app|\
                    sasl.oauthbearer.client.secret=s3cret";

type Log = Mutex<Vec<String>>;

/// A server on loopback that records its requests.
struct Mock {
    address: String,
    log: Arc<Log>,
}

impl Mock {
    fn start(serve: impl Fn(&TcpStream, &Log) -> io::Result<()> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let log = Arc::new(Log::default());
        let shared = Arc::new((serve, Arc::clone(&log)));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.0(&stream?, &shared.1));
            }
        });
        Self { address, log }
    }

    fn http(respond: impl Fn(&str) -> (u16, String) + Send + Sync + 'static) -> Self {
        Self::start(move |stream, log| {
            let request = read_http(stream)?;
            log.lock().push(request.clone());
            write_http(stream, respond(&request))
        })
    }

    /// An empty cluster that accepts and records every SASL message.
    fn broker() -> Self {
        Self::broker_with_session(0)
    }

    /// Unless its lifetime is zero, each session has expired when the client learns of it.
    fn broker_with_session(lifetime_ms: u8) -> Self {
        let authenticated = [&[0; 15][..], &[lifetime_ms]].concat();
        Self::start(move |mut stream, log| {
            loop {
                let mut length = [0; 4];
                stream.read_exact(&mut length)?;
                let mut request = vec![0; u32::from_be_bytes(length) as usize];
                stream.read_exact(&mut request)?;
                let body: &[u8] = match request[1] {
                    // ApiVersions: Metadata v4 and SaslAuthenticate v1.
                    18 => &[0, 0, 0, 0, 0, 2, 0, 3, 0, 4, 0, 4, 0, 36, 0, 1, 0, 1],
                    // SaslHandshake.
                    17 => &[0; 6],
                    // SaslAuthenticate. The message follows the client ID and a length.
                    36 => {
                        let message = &request[14 + usize::from(request[9])..];
                        log.lock().push(String::from_utf8_lossy(message).into());
                        std::thread::sleep(Duration::from_millis(lifetime_ms.into()));
                        &authenticated
                    }
                    // Metadata.
                    _ => &[0; 18],
                };
                let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
                stream.write_all(&[&length, &request[4..8], body].concat())?;
            }
        })
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.log.lock())
    }
}

fn read_http(stream: impl Read) -> io::Result<String> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request)? > 0 {}
    let length = request
        .lines()
        .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    stream
        .take(length.unwrap_or(0))
        .read_to_string(&mut request)?;
    Ok(request)
}

fn write_http(mut stream: impl Write, (status, body): (u16, String)) -> io::Result<()> {
    let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\nconnection: close\r\n\r\n{body}").as_bytes())
}

/// Runs commands in a home directory of its own, with only the given environment.
struct User {
    home: TempDir,
    broker: String,
}

impl User {
    fn new(broker: &str) -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            broker: broker.to_owned(),
        }
    }

    /// Writes lines that are separated by `|`.
    fn write(&self, name: &str, lines: &str) {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, lines.replace('|', "\n")).unwrap();
    }

    fn command(&self, arguments: &str, config: &str) -> Command {
        self.write(
            "config",
            &format!("security.protocol=SASL_PLAINTEXT|{config}"),
        );
        let mut command = Command::new(binary().unwrap());
        command.env_clear().env("HOME", self.home.path());
        command.current_dir(&self.home).args(arguments.split(' '));
        command.args(["-b", &self.broker, "--command-config", "config"]);
        command
    }

    fn openssl(&self, arguments: &str) -> Command {
        let mut command = Command::new("openssl");
        command.current_dir(&self.home).args(arguments.split(' '));
        command
    }
}

#[track_caller]
fn fails(command: &mut Command, expected: &str) {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && error.contains(expected),
        "expected {expected}: {output:?}"
    );
    assert!(!error.contains("s3cret"), "{error}");
}
