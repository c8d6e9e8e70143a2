//! Real PostgreSQL and MinIO servers. `scripts/setup-clients.sh servers` installs them. Their URLs
//! lead through a relay, which adds the latency of a server in the same cloud region.

pub mod pgbouncer;
mod postgres;
pub mod proxy;
pub mod relay;

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use self::relay::Relay;
use crate::process::{Port, Process, cache_dir, free_port, output};
use crate::wallclock::poll_until;

/// The account of both servers.
pub const USER: &str = "tester";
/// Its password, or secret key.
pub const PASSWORD: &str = "not-a-real-secret";
const BUCKET: &str = "records";

/// The kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Product {
    /// With TLS and a password.
    Postgres,
    /// Over HTTP.
    Minio,
}

/// A server with its files, which is killed when dropped.
#[derive(Debug)]
pub struct Server {
    /// The kind of server.
    pub product: Product,
    process: Mutex<Option<Process>>,
    ip: Ipv4Addr,
    port: Port,
    /// The way from brokers to the server.
    pub relay: Relay,
    dir: TempDir,
    /// The other server of a synchronous pair. Either may be the primary.
    partner: OnceLock<Arc<Self>>,
    /// The MinIO to which this database's brokers move their records after a second.
    pub archive: OnceLock<Arc<Self>>,
}

/// The server that concurrent tests share, if `FENCEPOST_WIRE_STORE` is `postgres:`, `s3:` or
/// `archive:`.
pub fn from_env() -> Option<Arc<Server>> {
    shared("FENCEPOST_WIRE_STORE")
}

/// The same for the volume, if `FENCEPOST_WIRE_STATE` is `postgres:`.
pub fn state_from_env() -> Option<Arc<Server>> {
    shared("FENCEPOST_WIRE_STATE")
}

fn shared(variable: &str) -> Option<Arc<Server>> {
    static SHARED: [Mutex<Weak<Server>>; 2] = [const { Mutex::new(Weak::new()) }; 2];
    let kind = std::env::var(variable).ok()?;
    let product = match &*kind {
        "postgres:" | "archive:" => Product::Postgres,
        "s3:" => Product::Minio,
        _ => return None,
    };
    let mut shared = SHARED[product as usize].lock();
    let server = shared
        .upgrade()
        .unwrap_or_else(|| Server::start(product).unwrap());
    if kind == "archive:" {
        server.add_archive();
    }
    *shared = Arc::downgrade(&server);
    Some(server)
}

/// The environment variables with which a broker signs in.
pub fn credentials() -> Vec<(String, String)> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD"];
    let pairs = names.into_iter().zip([USER, PASSWORD, PASSWORD]);
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

impl Server {
    fn new(product: Product, ip: Ipv4Addr) -> Result<Self> {
        let port = free_port()?;
        let delay_ms = match (std::env::var("STORE_DELAY_MS"), product) {
            (Ok(ms), _) => ms.parse()?,
            (_, Product::Postgres) => 2,
            (_, Product::Minio) => 30,
        };
        Ok(Self {
            relay: Relay::start((ip, port.number()).into(), Duration::from_millis(delay_ms))?,
            product,
            process: Mutex::default(),
            ip,
            port,
            dir: tempfile::tempdir()?,
            partner: OnceLock::new(),
            archive: OnceLock::new(),
        })
    }

    /// Starts an empty one.
    pub fn start(product: Product) -> Result<Arc<Self>> {
        Self::start_at(product, Ipv4Addr::LOCALHOST)
    }

    /// The same on the address of an emulated host.
    pub(crate) fn start_at(product: Product, ip: Ipv4Addr) -> Result<Arc<Self>> {
        let server = Self::new(product, ip)?;
        match product {
            Product::Postgres => server.init_postgres()?,
            Product::Minio => std::fs::create_dir_all(server.bucket_dir())?,
        }
        server.restart()?;
        Ok(Arc::new(server))
    }

    /// Starts its [`Self::archive`], once.
    pub fn add_archive(&self) -> &Arc<Self> {
        self.archive
            .get_or_init(|| Self::start(Product::Minio).unwrap())
    }

    /// The keys of MinIO's objects under a prefix.
    pub fn objects(&self, prefix: &str) -> Result<Vec<String>> {
        let listing = self.curl(&format!("?list-type=2&prefix={prefix}%2F"), &[])?;
        ensure!(listing.contains("<IsTruncated>false"), "too many objects");
        let keys = listing
            .split("<Key>")
            .skip(1)
            .filter_map(|it| it.split('<').next());
        Ok(keys.map(str::to_owned).collect())
    }

    /// Copies MinIO's objects to another prefix.
    pub fn copy_prefix(&self, from: &str, to: &str) -> Result<()> {
        self.objects(from)?.iter().try_for_each(|key| {
            let source = format!("x-amz-copy-source: /{BUCKET}/{key}");
            self.curl(&key.replacen(from, to, 1), &["-X", "PUT", "-H", &source])
                .map(drop)
        })
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// The ports in its URLs.
    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> {
        std::iter::once(self.relay.port()).chain(self.partner.get().map(|it| it.relay.port()))
    }

    /// A file or directory of the server.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Where MinIO keeps its objects, each in a directory of its name.
    pub fn bucket_dir(&self) -> PathBuf {
        self.path("data").join(BUCKET)
    }

    /// The URL of the store in a schema, or under a prefix.
    pub fn url(&self, name: &str) -> String {
        self.url_at(self.relay.port(), name)
    }

    /// The same through another port.
    pub fn url_at(&self, port: u16, name: &str) -> String {
        let ip = self.ip;
        match self.product {
            Product::Postgres => {
                let partner = self
                    .partner
                    .get()
                    .map(|it| format!(",{ip}:{}", it.relay.port()));
                let partner = partner.unwrap_or_default();
                format!("postgres://{USER}@{ip}:{port}{partner}/postgres?schema={name}")
            }
            Product::Minio => {
                format!("s3://{BUCKET}/{name}?endpoint=http://{ip}:{port}&interval_ms=2")
            }
        }
    }

    /// The name of the store that belongs to a data directory.
    pub fn name_for(data_dir: &Path) -> String {
        format!(
            "s{:08x}",
            crc32c::crc32c(data_dir.as_os_str().as_encoded_bytes())
        )
    }

    /// Sends a signed request for an object to MinIO. `arguments` are curl's.
    pub fn curl(&self, path: &str, arguments: &[&str]) -> Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(["--user", &format!("{USER}:{PASSWORD}")])
            .args(arguments);
        output(curl.arg(format!(
            "http://{}:{}/{BUCKET}/{path}",
            self.ip,
            self.port()
        )))
    }

    /// Makes MinIO reject every object of at least this size. 0 lifts the limit.
    pub fn set_quota(&self, bytes: u64) -> Result<()> {
        let quota = format!(r#"{{"size":{bytes},"quotatype":"hard"}}"#);
        let path = format!("../minio/admin/v3/set-bucket-quota?bucket={BUCKET}");
        self.curl(&path, &["-X", "PUT", "-d", &quota]).map(drop)
    }

    fn minio(&self) -> Command {
        let installed = cache_dir().join("servers/minio/bin/minio");
        let mut command = Command::new(if installed.exists() {
            installed
        } else {
            "minio".into()
        });
        command.args([
            "server",
            "--quiet",
            "--address",
            &format!("{}:{}", self.ip, self.port()),
        ]);
        command
            .arg("--certs-dir")
            .arg(self.path("certs"))
            .arg(self.path("data"));
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
        let off = ["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"];
        command.envs(off.map(|name| (name, "off")));
        command
    }

    /// Starts it on its files and its port, and waits until it serves.
    pub fn restart(&self) -> Result<()> {
        ensure!(self.process.lock().is_none(), "it still runs");
        let mut command = match self.product {
            Product::Postgres => self.postgres()?,
            Product::Minio => self.minio(),
        };
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command
            .spawn()
            .context("run `scripts/setup-clients.sh servers`")?;
        *self.process.lock() = Some(Process::new(child));
        let serves = || match self.product {
            Product::Postgres => self.sql("SELECT").is_ok(),
            Product::Minio => self.curl("?list-type=2", &[]).is_ok(),
        };
        ensure!(
            poll_until(Duration::from_mins(2), Duration::from_millis(50), serves),
            "{:?} did not start:\n{}",
            self.product,
            std::fs::read_to_string(self.path("log"))?
        );
        Ok(())
    }

    /// Ends it and its child processes with SIGKILL.
    pub fn kill(&self) -> Result<()> {
        let mut process = self.process.lock().take().context("it does not run")?;
        // Stopped, it neither starts nor reaps children.
        process.signal(Signal::STOP)?;
        let children =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.pid()))?;
        for child in children.split_whitespace() {
            kill_process(
                Pid::from_raw(child.parse()?).context("process 0")?,
                Signal::KILL,
            )?;
        }
        let is_gone = |child: &str| {
            let status = std::fs::read_to_string(format!("/proc/{child}/status"));
            status.map_or(true, |status| status.contains("zombie"))
        };
        let are_gone = || children.split_whitespace().all(is_gone);
        ensure!(poll_until(
            Duration::from_mins(1),
            Duration::from_millis(5),
            are_gone
        ));
        process.kill()
    }

    /// The bytes that a store takes: of its batches in PostgreSQL, and of its objects in MinIO.
    pub fn bytes(&self, name: &str) -> Result<u64> {
        if self.product == Product::Postgres {
            let sum = format!("SELECT coalesce(sum(length(bytes)), 0) FROM {name}.batches");
            return Ok(self.sql(&sum)?.parse()?);
        }
        let listing = self.curl(&format!("?list-type=2&prefix={name}%2F"), &[])?;
        let sizes = listing
            .split("<Size>")
            .skip(1)
            .filter_map(|it| it.split_once('<'));
        sizes.map(|(size, _)| Ok(size.parse::<u64>()?)).sum()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Killed, PostgreSQL would leave its shared memory behind.
        if let Some(process) = self.process.get_mut().as_mut()
            && self.product == Product::Postgres
            && process.signal(Signal::QUIT).is_ok()
        {
            process.child().wait().ok();
        }
    }
}
