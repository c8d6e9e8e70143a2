//! The command lines of the Dockerfile, the Compose file and the systemd unit, without root.
//! Each is run against the built binary with its addresses and directories replaced by ones of this
//! machine.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use blackbox::gatewayproc::binary;
use blackbox::manual;
use blackbox::process::repository;
use blackbox::servers::{PASSWORD, Product, Server, USER};

/// The JSON array of a Dockerfile instruction, the last of that name.
fn instruction(text: &str, name: &str) -> Vec<String> {
    let line = text.lines().rfind(|line| line.starts_with(name)).unwrap();
    serde_json::from_str(line[name.len()..].trim()).unwrap()
}

fn compose_service(name: &str) -> serde_json::Value {
    let text = fs::read_to_string(repository().join("docker-compose.yml")).unwrap();
    let mut file: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
    let services = file["services"].as_object_mut().unwrap();
    let ours = services.values().filter(|it| it["image"].is_null());
    assert_eq!(ours.count(), 13, "each has a command line to be run");
    services.remove(name).unwrap()
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs a command line with this machine's addresses and directories; it must become ready.
fn assert_serves(command: &[String], data: &Path) {
    drop(start(command, &[], data));
}

/// Also returns its admin address.
fn start(command: &[String], env: &[(String, String)], data: &Path) -> (KillOnDrop, String) {
    let token = data.with_extension("token");
    fs::write(&token, "0123456789abcdef\n").unwrap();
    let mut arguments = Vec::new();
    for argument in command {
        arguments.push(match argument.as_str() {
            "/tmp/index" => data.with_extension("index").to_string_lossy().into_owned(),
            "/tmp/admin-token" => data.with_extension("new").to_string_lossy().into_owned(),
            "/run/token" | "/run/secrets/admin-token" => token.to_string_lossy().into_owned(),
            other => other
                .replace("/var/lib/fencepost", &data.to_string_lossy())
                .replace("0.0.0.0:9092", "127.0.0.1:0")
                .replace("0.0.0.0:19092", "127.0.0.1:0")
                .replace("0.0.0.0:9644", "127.0.0.1:0")
                .replace("localhost:9092", "localhost:0"),
        });
    }
    if !command.iter().any(|argument| argument == "--admin-listen") {
        arguments.extend(["--admin-listen", "127.0.0.1:0"].map(str::to_owned));
    }
    arguments.push("--print-addresses".to_owned());
    let mut child = Command::new(binary().unwrap())
        .args(&arguments)
        .envs(env.iter().cloned())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let stdout = child.stdout.take().unwrap();
    let stop = KillOnDrop(child);
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).unwrap();
    let addresses: serde_json::Value = serde_json::from_str(&line)
        .unwrap_or_else(|error| panic!("{arguments:?} printed {line:?}: {error}"));
    assert!(
        addresses["kafka"]
            .as_str()
            .is_some_and(|address| address.contains(':')),
        "{line}"
    );
    (stop, addresses["admin"].as_str().unwrap().to_owned())
}

#[test]
fn a_browser_can_sign_in_to_the_compose_console_across_restarts() {
    let (dir, mut service) = (tempfile::tempdir().unwrap(), compose_service("fencepost"));
    let command: Vec<String> = serde_json::from_value(service["command"].take()).unwrap();
    assert_serves(&command, &dir.path().join("data"));
    let file = dir.path().join("data.new");
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let form = format!("token={}", fs::read_to_string(file).unwrap().trim());
    let (_broker, admin) = start(&command, &[], &dir.path().join("data"));
    assert_eq!(
        blackbox::http::submit(&admin, "/ui/sign-in", &form, "")
            .unwrap()
            .status,
        303
    );
}

#[test]
fn the_compose_cluster_forms() {
    let data = tempfile::tempdir().unwrap();
    let brokers = [0, 1, 2].map(|id| {
        let mut service = compose_service(&format!("broker-{id}"));
        let command: Vec<String> = serde_json::from_value(service["command"].take()).unwrap();
        let env = service["environment"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(key, value)| {
                let value = value
                    .as_str()
                    .unwrap()
                    .replace("0.0.0.0:9092", "127.0.0.1:0");
                // An unset `${NAME:-default}`.
                let default = value.strip_suffix('}').and_then(|it| it.split_once(":-"));
                let value = default.map_or(&*value, |it| it.1);
                (key.clone(), value.replace("0.0.0.0:19092", "127.0.0.1:0"))
            });
        start(
            &command,
            &env.collect::<Vec<_>>(),
            &data.path().join("data"),
        )
    });
    let token = [("Authorization", "Bearer 0123456789abcdef")];
    let cluster = blackbox::http::call(&brokers[2].1, "GET", "/api/v1/cluster", None, &token);
    let members = cluster.unwrap().json()["members"].take();
    assert_eq!(
        members[1]["listeners"]["INSIDE"], "broker-1:19092",
        "{members}"
    );
    assert_eq!(members[2]["listeners"]["PLAINTEXT"], "localhost:9095");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL and MinIO"]
fn the_compose_commands_for_stores_serve() {
    let servers = [Product::Postgres, Product::Minio].map(|it| Server::start(it).unwrap());
    let [address, minio] = servers
        .each_ref()
        .map(|it| format!("127.0.0.1:{}", it.port()));
    for service in ["on-postgres", "on-s3", "with-archive"].map(compose_service) {
        let text = service["command"].to_string().replace("minio:9000", &minio);
        let text = text.replace(
            "fencepost@postgres/fencepost",
            &format!("{USER}@{address}/postgres"),
        );
        let env = service["environment"]
            .as_object()
            .unwrap()
            .keys()
            .map(|key| {
                let value = if key.ends_with("_ID") { USER } else { PASSWORD };
                (key.clone(), value.to_owned())
            });
        let command: Vec<String> = serde_json::from_str(&text).unwrap();
        let data = tempfile::tempdir().unwrap();
        drop(start(
            &command,
            &env.collect::<Vec<_>>(),
            &data.path().join("data"),
        ));
    }
}

#[test]
fn the_cluster_script_runs_three_brokers_until_it_is_stopped() {
    let data = tempfile::tempdir().unwrap();
    let ports = blackbox::process::free_ports(6).unwrap();
    let first = ports[0].number();
    let mut command = Command::new(repository().join("scripts/cluster.sh"));
    command
        .arg(data.path().join("data"))
        .env("FENCEPOST_BIN", binary().unwrap());
    command
        .env("KAFKA_PORT", first.to_string())
        .env("ADMIN_PORT", (first + 3).to_string());
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut script = blackbox::process::Process::new(child);
    let started = lines.take(3).count();
    let cluster = blackbox::http::get(&format!("127.0.0.1:{}", first + 5), "/api/v1/cluster");
    assert!(script.terminate().unwrap().success());
    assert_eq!(started, 3);
    assert_eq!(
        cluster.unwrap().json()["members"].as_array().unwrap().len(),
        3
    );
    assert!(std::net::TcpStream::connect(("127.0.0.1", first)).is_err());
}

#[test]
fn volume_check_passes_a_local_directory_and_fails_two_unrelated_ones() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for (other, code, row) in [(0, 0, "replace ok"), (1, 1, "replace failed")] {
        let mut check = Command::new(binary().unwrap());
        check
            .args(["volume", "check", "--data-dir"])
            .arg(dirs[0].path());
        let output = check
            .arg("--other-mount")
            .arg(dirs[other].path())
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(
            text.split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(row),
            "{text}"
        );
        assert_eq!(fs::read_dir(dirs[0].path()).unwrap().count(), 0);
    }
}

#[test]
fn the_images_command_serves() {
    let text = fs::read_to_string(repository().join("Dockerfile")).unwrap();
    assert_eq!(instruction(&text, "ENTRYPOINT"), ["entrypoint.sh"]);
    let data = tempfile::tempdir().unwrap();
    assert_serves(&instruction(&text, "CMD"), &data.path().join("data"));
}

#[test]
fn the_images_build_command_names_a_package_of_this_workspace() {
    let text = fs::read_to_string(repository().join("Dockerfile")).unwrap();
    let runs: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("RUN cargo "))
        .collect();
    assert_eq!(runs, ["build --locked --profile dist -p gateway"]);
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .current_dir(repository())
        .args([
            "tree",
            "--locked",
            "--offline",
            "-p",
            "gateway",
            "--depth",
            "0",
        ])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        text.contains("target/dist/fencepost"),
        "the image copies what it built"
    );
}

/// The command after the image's name in each `docker run` of the manual.
#[test]
fn the_manuals_containers_serve() {
    let second = "Reach it from other containers, and open the admin port";
    let commands = |heading| manual::commands("docs/containers.md", heading).unwrap();
    let mut runs = ["Run the image", second].map(commands).concat();
    runs.retain(|line| line.starts_with("docker run "));
    assert_eq!(runs.len(), 2, "{runs:?}");
    let dockerfile = fs::read_to_string(repository().join("Dockerfile")).unwrap();
    for run in runs {
        let words: Vec<String> = run.split_whitespace().map(str::to_owned).collect();
        let published = words.windows(2).any(|pair| pair == ["-p", "9092:9092"]);
        let kept = words.contains(&"fencepost:/var/lib/fencepost".to_owned());
        assert!(published && kept, "{run}");
        // The name of the container comes first.
        let image = words.iter().rposition(|word| word == "fencepost").unwrap();
        let data = tempfile::tempdir().unwrap();
        let data = data.path().join("data");
        match &words[image + 1..] {
            [] => assert_serves(&instruction(&dockerfile, "CMD"), &data),
            command => assert_serves(command, &data),
        }
    }
}

#[test]
fn the_compose_command_serves() {
    let service = compose_service("fencepost");
    let command: Vec<String> = serde_json::from_value(service["command"].clone()).unwrap();
    assert_eq!(command[0], "serve", "{command:?}");
    let data = tempfile::tempdir().unwrap();
    assert_serves(&command, &data.path().join("data"));
    // The broker's ports are published, and its data outlives the container.
    assert_eq!(service["build"], ".");
    assert_eq!(
        service["ports"],
        serde_json::json!(["9092:9092", "127.0.0.1:9644:9644"])
    );
    let kept = "data:/var/lib/fencepost";
    assert_eq!(service["volumes"], serde_json::json!([kept]));
    assert!(
        command.contains(&"/var/lib/fencepost".to_owned()),
        "{command:?}"
    );
}

#[test]
fn the_systemd_units_command_serves() {
    let unit = fs::read_to_string(repository().join("packaging/fencepost.service")).unwrap();
    let start = "ExecStart=/usr/local/bin/fencepost ";
    let line = unit.lines().find_map(|line| line.strip_prefix(start));
    let line = format!(
        "{} --override listeners=PLAINTEXT://127.0.0.1:0",
        line.unwrap()
    );
    let command: Vec<String> = line.split(' ').map(str::to_owned).collect();
    // The only directory that the service may write to.
    assert!(unit.contains("\nStateDirectory=fencepost\n"));
    assert!(line.contains("--data-dir /var/lib/fencepost "), "{line}");
    let data = tempfile::tempdir().unwrap();
    assert_serves(&command, &data.path().join("data"));
}
