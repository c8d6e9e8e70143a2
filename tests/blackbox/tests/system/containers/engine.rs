//! A private container engine, and a directory from which it builds the project's images.

use std::fs;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::binary;
use blackbox::process::{cache_dir, read_line, repository};
use blackbox::wallclock::poll_until;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_mins(5);

/// Copies the container files, with the binary under test in place of the compiler's output. The
/// steps that need Cargo run on the host.
const PREPARE: &str = r#"
    cp -r "$REPOSITORY"/{docker,docker-compose.yml,LICENSE} .
    sed '/^RUN cargo /d; /^RUN bash scripts/d' "$REPOSITORY/Dockerfile" > Dockerfile
    "$REPOSITORY/scripts/notices.sh" > THIRD-PARTY-NOTICES
    install -D --strip "$BINARY" target/dist/fencepost"#;

/// Saves the engine's environment, and keeps the engine alive until standard input closes. Only
/// the host's /proc, which is under the namespace's own, has this shell's id on the host.
const HOLD: &str = r#"
    PATH=$PWD/project/target/dist:$REPOSITORY/tests/containers:$PATH
    export -p > environment
    unshare --mount sh -c 'umount /proc && exec cut -d " " -f 4 /proc/self/stat'
    read -r"#;

pub(super) struct Engine {
    script: Child,
    /// A process in the engine's namespaces.
    pid: String,
    dir: TempDir,
}

impl Engine {
    pub(super) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("project")).unwrap();
        let mut script = Command::new(repository().join("scripts/test/hosts/with-podman.sh"))
            .args(["bash", "-ec", HOLD])
            .current_dir(dir.path())
            .env("REPOSITORY", repository())
            .env("BINARY", binary().unwrap())
            .env("MODULES", cache_dir().join("containers"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let pid = read_line(script.stdout.as_mut().unwrap(), TIMEOUT).unwrap();
        let engine = Self { script, pid, dir };
        engine.run(PREPARE);
        engine
    }

    fn output(&self, script: &str) -> Output {
        let script = format!("source \"$0/environment\"; cd \"$0/project\"; umask 22; {script}");
        Command::new("nsenter")
            .args(["--target", &self.pid, "--net", "--mount", "--pid"])
            .args(["timeout", "--signal=KILL", &TIMEOUT.as_secs().to_string()])
            .args(["bash", "-eo", "pipefail", "-c", &script])
            .arg(self.dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .output()
            .unwrap()
    }

    /// Runs a shell script on the engine's host, and returns its output. It must succeed.
    pub(super) fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a command that may stay in the foreground, and waits until that many containers are
    /// healthy.
    pub(super) fn serve(&self, command: &str, containers: usize) {
        // A new file, because an earlier command may still write to the old one.
        self.run(&format!(
            "rm -f ../status; ({command} >&2 || echo failed) > ../status 2>> ../log &"
        ));
        let is_up = poll_until(TIMEOUT, Duration::from_millis(500), || {
            let status = fs::read(self.dir.path().join("status")).unwrap_or_default();
            assert!(status.is_empty(), "{command} failed");
            let healthy = self.run("docker ps --quiet --filter health=healthy");
            healthy.lines().count() == containers
        });
        assert!(is_up, "{command}: expected {containers} healthy containers");
    }

    /// Commits a record through a published port, and returns the number of records in its topic.
    pub(super) fn transact(&self, port: u16) -> usize {
        let records = self.run(&format!("transaction.sh localhost:{port}"));
        assert!(records.lines().all(|line| line == "hello"), "{records}");
        records.lines().count()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.output(
                "exec 2>&1; set +e; tail -n 20 ../log; docker ps --all
                docker ps --all --quiet | xargs -rtn1 docker logs --tail 20",
            );
            println!("{}", String::from_utf8_lossy(&logs.stdout));
        }
        // This closes its standard input.
        self.script.wait().ok();
    }
}
