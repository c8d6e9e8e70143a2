//! PgBouncer in front of a PostgreSQL server.

use std::fs::File;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{PASSWORD, Server, USER};
use crate::process::{Port, Process, cache_dir, free_port};
use crate::wallclock::poll_until;

/// It is killed when dropped.
#[derive(Debug)]
pub struct PgBouncer {
    _process: Process,
    port: Port,
}

impl PgBouncer {
    /// `settings` are further lines of its section `[pgbouncer]`.
    pub fn start(server: &Server, settings: &str) -> Result<Self> {
        let port = free_port()?;
        let (own, target) = (port.number(), server.port());
        let [config, users, log] =
            ["ini", "users", "log"].map(|it| server.path(&format!("pgbouncer-{own}.{it}")));
        std::fs::write(&users, format!("\"{USER}\" \"{PASSWORD}\"\n"))?;
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={target}\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {own}\nunix_socket_dir =\n\
             auth_type = scram-sha-256\nauth_file = {}\n{settings}\n",
            users.display()
        );
        std::fs::write(&config, text)?;
        let mut command = Command::new(cache_dir().join("servers/pgbouncer/usr/sbin/pgbouncer"));
        if rustix::process::geteuid().is_root() {
            command.args(["-u", "nobody"]);
        }
        command.arg(config).stdin(Stdio::null());
        let child = command.stderr(File::create(&log)?).spawn();
        let process = Process::new(child.context("run `scripts/setup-clients.sh servers`")?);
        let listens = || TcpStream::connect(("127.0.0.1", own)).is_ok();
        ensure!(
            poll_until(Duration::from_mins(1), Duration::from_millis(20), listens),
            "PgBouncer did not start:\n{}",
            std::fs::read_to_string(log)?
        );
        Ok(Self {
            _process: process,
            port,
        })
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }
}
