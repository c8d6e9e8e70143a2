//! Every profile of the Compose file, started as the manual describes.

use blackbox::manual;

use super::engine::Engine;
use super::{commands, quoted};

#[test]
#[ignore = "stage container: needs root and Podman"]
fn the_default_service_commits_a_transaction() {
    let engine = Engine::start();
    engine.serve(quoted("docs/containers.md", "docker compose up"), 1);
    assert_eq!(engine.transact(9092), 1);
    let mode = engine.run("docker exec project-fencepost-1 stat -c %a /var/lib/fencepost");
    assert!(mode.ends_with("0\n"), "open to other users: {mode}");
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_default_service_keeps_its_token_and_its_records() {
    let (engine, page) = (Engine::start(), "docs/console.md");
    let up = quoted(page, "docker compose up");
    engine.serve(up, 1);
    assert_eq!(engine.transact(9092), 1);
    let token = engine.run(quoted(
        page,
        "docker compose exec fencepost cat /tmp/admin-token",
    ));
    engine.run("docker compose stop");
    let exit_code = engine.run("docker inspect -f '{{.State.ExitCode}}' project-fencepost-1");
    assert_eq!(exit_code, "0\n");
    engine.serve(up, 1);
    assert_eq!(engine.transact(9092), 2);
    let sign_in = "curl -s -w '%{http_code}' -H 'Origin: http://127.0.0.1:9644' \
        127.0.0.1:9644/ui/sign-in";
    assert_eq!(engine.run(&format!("{sign_in} -d token={token}")), "303");
    engine.run("docker compose down");
    engine.serve(up, 1);
    assert_eq!(engine.transact(9092), 3);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_cluster_serves_on_every_broker_and_survives_kills() {
    let engine = Engine::start();
    let commands =
        manual::commands("docs/cluster.md", "Start three brokers on a directory").unwrap();
    let [token, up, curl] = commands.last_chunk().unwrap();
    engine.run(token);
    engine.serve(up, 3);
    assert_eq!(
        engine.run(&format!("{curl} | jq '.members | length'")),
        "3\n"
    );
    assert_eq!(
        [9093, 9094, 9095].map(|port| engine.transact(port)),
        [1, 2, 3]
    );
    let inside = "docker compose exec broker-1 fencepost consume greetings -e -b broker-0:19092";
    assert_eq!(engine.run(inside), "hello\n".repeat(3));
    engine.run("docker compose kill broker-0 broker-1");
    assert_eq!(engine.transact(9095), 4);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_stateless_brokers_need_only_the_database() {
    let engine = Engine::start();
    let commands =
        manual::commands("docs/cluster.md", "Start three brokers on PostgreSQL").unwrap();
    let [up, token, down] = commands.first_chunk().unwrap();
    engine.serve(up, 4);
    assert_eq!(
        [9192, 9193, 9194].map(|port| engine.transact(port)),
        [1, 2, 3]
    );
    assert_eq!(engine.run("docker volume ls --quiet"), "project_postgres\n");
    let members = engine.run(&format!(
        r#"curl -H "Authorization: Bearer $({token})" 127.0.0.1:9744/api/v1/cluster |
            jq '.members | length'"#
    ));
    assert_eq!(members, "3\n");
    let inside = "docker compose exec stateless-1 fencepost consume greetings -e \
        -b stateless-0:19092";
    assert_eq!(engine.run(inside), "hello\n".repeat(3));
    engine.run("docker compose kill stateless-0 stateless-1");
    assert_eq!(engine.transact(9194), 4);
    engine.run(down);
    engine.serve(up, 4);
    assert_eq!(engine.transact(9192), 5);
}

fn records_outlive_the_containers(up: &str, containers: usize, port: u16) {
    let engine = Engine::start();
    for records in [1, 2] {
        engine.serve(up, containers);
        assert_eq!(engine.transact(port), records);
        engine.run("docker compose --profile '*' down");
    }
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_postgres_profile_keeps_its_records() {
    let up = quoted("docs/postgres.md", "docker compose up on-postgres");
    records_outlive_the_containers(up, 2, 9097);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_archive_profile_keeps_its_records() {
    let up = quoted("docs/archive.md", "docker compose up with-archive");
    records_outlive_the_containers(up, 3, 9101);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_s3_profile_keeps_its_records() {
    records_outlive_the_containers(quoted("docs/s3.md", "docker compose up on-s3"), 2, 9098);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_migration_profile_mirrors_a_transaction() {
    let engine = Engine::start();
    let [up, produce, mirror] = commands("docs/migration.md", "Try it with Compose");
    engine.serve(&up, 2);
    engine.run(&produce);
    engine.transact(9096);
    // Kafka acknowledges a commit before it writes the marker.
    engine.run("fencepost consume greetings -c 2 -b localhost:9096");
    engine.run(&mirror);
    assert_eq!(
        engine.run("fencepost consume greetings -e"),
        "hello\nhello\n"
    );
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_tables_profile_copies_a_table_across_restarts() {
    let engine = Engine::start();
    let [up, insert, consume, select] =
        commands("docs/containers.md", "Copy a table through a topic");
    let await_copy = |rows: &str| {
        engine.run(&format!(
            "until [[ $({select} -At) == '{rows}' ]]; do sleep 0.5; done"
        ));
    };
    engine.run(&up);
    engine.run(&insert);
    let records = engine.run(&consume);
    assert!(records.contains(r#"{"id":1,"item":"tea"}"#), "{records}");
    await_copy("1|tea\n2|milk\n3|bread");
    engine.run("docker compose --profile tables down");
    engine.run(&up);
    engine.run("docker compose exec postgres psql -U shop -c 'DELETE FROM orders WHERE id = 1'");
    await_copy("2|milk\n3|bread");
}
