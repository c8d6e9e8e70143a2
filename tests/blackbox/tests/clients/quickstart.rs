//! The examples of `docs/clients.md`.

use std::process::Command;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::manual;
use blackbox::oracle::class_path;
use blackbox::process::{cache_dir, repository};

#[test]
#[ignore = "stage clients: needs real clients"]
fn the_client_examples_commit_and_read_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    for file in ["go.mod", "go.sum"] {
        let pinned = repository().join("tests/clients/go").join(file);
        std::fs::copy(pinned, dir.path().join(file)).unwrap();
    }
    let clients = cache_dir().join("clients");
    let (jars, python) = (class_path().unwrap(), clients.join("venv/bin/python"));
    let examples: [(&str, &str, &str, &[&str]); 4] = [
        ("Java", "java", "Hello.java", &["java", "-cp", &jars]),
        ("Python", "python", "hello.py", &[python.to_str().unwrap()]),
        ("Go", "go", "main.go", &["go", "run"]),
        ("Node", "js", "hello.js", &["node"]),
    ];
    for (heading, language, file, program) in examples {
        let code = manual::blocks("docs/clients.md", heading, language).unwrap();
        let code = manual::addressed_to(&gateway, &code[0]);
        std::fs::write(dir.path().join(file), code).unwrap();
        let mut command = Command::new("timeout");
        command.arg("300").args(program).arg(file);
        command.env("NODE_PATH", clients.join("node/node_modules"));
        let output = command.current_dir(dir.path()).output().unwrap();
        assert!(output.status.success(), "{heading}: {output:?}");
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.lines().last(), Some("hello"), "{heading}");
    }
}
