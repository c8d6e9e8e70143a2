//! PostgreSQL's programs.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{PASSWORD, Server, USER, output};

/// PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;

/// Debian keeps them outside the path.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let mut dirs = versions.map(|version| version.path().join("bin"));
    dirs.find(|dir| dir.join("initdb").exists())
        .unwrap_or_default()
        .join(name)
}

impl Server {
    fn unprivileged(&self, program: PathBuf) -> Result<Command> {
        let mut command = Command::new(program);
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(self.dir.path(), Some(NOBODY), Some(NOBODY))?;
            command.uid(NOBODY).gid(NOBODY);
        }
        command.current_dir(self.dir.path());
        Ok(command)
    }

    pub(super) fn init_postgres(&self) -> Result<()> {
        std::fs::write(self.path("password"), format!("{PASSWORD}\n"))?;
        let init =
            format!("-D data -U {USER} -A scram-sha-256 --pwfile password -E UTF8 --no-locale -N");
        output(self.unprivileged(program("initdb"))?.args(init.split(' ')))?;
        let certify = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
                       -subj /CN=localhost -addext subjectAltName=DNS:localhost \
                       -keyout data/server.key -out data/server.crt";
        output(
            self.unprivileged("openssl".into())?
                .args(certify.split(' ')),
        )
        .map(drop)
    }

    pub(super) fn postgres(&self) -> Result<Command> {
        let mut command = self.unprivileged(program("postgres"))?;
        command.args([
            "-D",
            "data",
            "-p",
            &self.port().to_string(),
            "-h",
            "127.0.0.1",
        ]);
        command.args(["-k", "", "-l", "-N", "300"]);
        Ok(command)
    }

    /// A client program of PostgreSQL that is connected to this server.
    pub fn client(&self, name: &str) -> Command {
        let mut command = Command::new(program(name));
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &self.port().to_string(),
            "-U",
            USER,
        ]);
        command
            .env("PGPASSWORD", PASSWORD)
            .env("PGDATABASE", "postgres");
        command
    }

    /// Runs SQL with psql, and returns the rows with `|` between their columns.
    pub fn sql(&self, sql: &str) -> Result<String> {
        let rows = output(self.client("psql").args(["-XqAt", "-c", sql]));
        Ok(rows.context("psql")?.trim_end().to_owned())
    }
}
