//! Runs the tests of `tests/clients/schemas`, which need Confluent's Python serializers.

use std::process::Command;

use blackbox::gatewayproc::binary;
use blackbox::oracle::connect_class_path;
use blackbox::process::{cache_dir, repository};
use blackbox::servers::{PASSWORD, Product, Server, USER};

fn pytest(files: &[&str], class_path: &str, matrix_percent: &str) {
    let db = Server::start(Product::Postgres).unwrap();
    db.sql("ALTER SYSTEM SET wal_level = logical").unwrap();
    db.kill().unwrap();
    db.restart().unwrap();
    let status = Command::new(cache_dir().join("clients/schemas/bin/python"))
        .args([
            "-B",
            "-m",
            "pytest",
            "-q",
            "--tb=short",
            "-p",
            "no:cacheprovider",
        ])
        .args(files)
        .current_dir(repository().join("tests/clients/schemas"))
        .env("FENCEPOST_BIN", binary().unwrap())
        .env("FENCEPOST_CACHE", cache_dir())
        .env("CONNECT_CLASS_PATH", class_path)
        .env("MATRIX_PERCENT", matrix_percent)
        .env("PSQL", db.client("psql").get_program())
        .env("PGPORT", db.port().to_string())
        .envs([("PGUSER", USER), ("PGPASSWORD", PASSWORD)])
        .status();
    assert!(status.unwrap().success());
}

#[test]
#[ignore = "stage schemas: needs a schema registry and PostgreSQL"]
fn commands_and_console_agree_with_confluents_serializers() {
    pytest(&["--ignore=test_debezium.py"], "", "10");
}

#[test]
#[ignore = "stage tables: needs Kafka Connect and PostgreSQL"]
fn debezium_and_apply_keep_a_copy_equal() {
    let files = ["test_matrix.py", "test_debezium.py"];
    pytest(&files, &connect_class_path().unwrap(), "100");
}
