//! An HTTP proxy in front of a server, in which a test decides how each request is handled.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Weak};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;

/// A request, as the client has sent it.
#[derive(Debug)]
pub struct Request {
    /// Such as `PUT`.
    pub method: String,
    /// The path and the query, with `%2F` decoded.
    pub target: String,
    /// The body, with invalid UTF-8 replaced.
    pub body: String,
}

impl Request {
    /// Whether it has this method, and `part` in its target.
    pub fn is(&self, method: &str, part: &str) -> bool {
        self.method == method && self.target.contains(part)
    }
}

/// How the proxy handles a request.
#[derive(Debug)]
pub enum Action {
    /// The server responds.
    Forward,
    /// The proxy responds with this status and body.
    Respond(u16, String),
    /// The server carries it out, but the client gets this status and body.
    Replace(u16, String),
    /// Nothing responds, and the connection stays open.
    Ignore,
}

type Rule = Mutex<Box<dyn FnMut(&Request) -> Action + Send>>;

/// Serves one request per connection, until it is dropped.
pub struct HttpProxy {
    /// Where it listens.
    pub port: u16,
    rule: Option<Arc<Rule>>,
}

impl std::fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HttpProxy({})", self.port)
    }
}

impl HttpProxy {
    /// Forwards to a port of 127.0.0.1.
    pub fn start(
        server: u16,
        rule: impl FnMut(&Request) -> Action + Send + 'static,
    ) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let rule: Arc<Rule> = Arc::new(Mutex::new(Box::new(rule)));
        let shared = Arc::downgrade(&rule);
        std::thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| shared.strong_count() > 0) {
                let rule = shared.clone();
                std::thread::spawn(move || serve(&client, server, &rule));
            }
        });
        let rule = Some(rule);
        Ok(Self { port, rule })
    }
}

impl Drop for HttpProxy {
    fn drop(&mut self) {
        self.rule = None;
        // Wakes the listener.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

fn serve(mut client: &TcpStream, server: u16, rule: &Weak<Rule>) -> Result<()> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the client has left");
    }
    let lower = head.to_ascii_lowercase();
    let len = lower
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; len.map_or(Ok(0), str::parse)?];
    reader.read_exact(&mut body)?;
    let mut words = head.split(' ');
    let request = Request {
        method: words.next().context("no method")?.to_owned(),
        target: words.next().context("no target")?.replace("%2F", "/"),
        body: String::from_utf8_lossy(&body).into_owned(),
    };
    let forward = || -> Result<Vec<u8>> {
        let mut server = TcpStream::connect(("127.0.0.1", server))?;
        let head = format!("{}\r\nConnection: close\r\n\r\n", head.trim_end());
        // A server that rejects an upload may reset the connection after its response.
        drop(server.write_all(&[head.as_bytes(), &body].concat()));
        let mut response = Vec::new();
        drop(server.read_to_end(&mut response));
        Ok(response)
    };
    let respond = |status: u16, body: String| {
        let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
        format!("HTTP/1.1 {status} Proxy\r\n{headers}\r\n\r\n{body}").into_bytes()
    };
    let action = rule.upgrade().context("the proxy has ended")?.lock()(&request);
    let response = match action {
        Action::Forward => forward()?,
        Action::Respond(status, body) => respond(status, body),
        Action::Replace(status, body) => forward().map(|_| respond(status, body))?,
        Action::Ignore => return Ok(reader.read_to_end(&mut body).map(drop)?),
    };
    Ok(client.write_all(&response)?)
}
