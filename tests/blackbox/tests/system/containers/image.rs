//! The default image under `docker run`.

use super::engine::Engine;
use super::{PAGE, commands, quoted};

/// An engine that has built the image, and the manual's command to run it.
fn build() -> (Engine, String) {
    let (engine, [build, run]) = (Engine::start(), commands(PAGE, "Run the image"));
    engine.run(&build);
    (engine, run)
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_manuals_commands_serve_the_host_and_other_containers() {
    let (engine, run) = build();
    engine.serve(&run, 1);
    assert_eq!(engine.transact(9092), 1);
    let topics = engine.run(quoted(PAGE, "docker exec fencepost fencepost topic list"));
    assert!(topics.contains("greetings"), "{topics}");
    let check = "docker exec fencepost fencepost store check --live --data-dir .";
    engine.run(quoted(PAGE, check));
    let licenses = quoted(PAGE, "/usr/local/share/doc/fencepost");
    let notices = engine.run(&format!(
        "docker exec --workdir {licenses} fencepost cat LICENSE THIRD-PARTY-NOTICES"
    ));
    assert!(notices.contains("Copyright (c) Tokio Contributors"));
    engine.run(quoted(PAGE, "docker rm -f fencepost"));

    let heading = "Reach it from other containers, and open the admin port";
    let [token, network, run, curl] = commands(PAGE, heading);
    engine.run(&token);
    engine.run(&network);
    engine.serve(&run, 1);
    assert_eq!(engine.transact(9092), 2);
    let transactions = engine.run(&curl);
    assert!(transactions.contains("\"first\""), "{transactions}");
    let client = |command| engine.run(&format!("docker run --network kafka {command}"));
    let records = client("fencepost consume greetings -e -b fencepost:19092");
    assert_eq!(records, "hello\nhello\n");
    client(&quoted(PAGE, "fencepost doctor HOST:PORT").replace("HOST:PORT", "fencepost:19092"));
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn any_user_can_run_it_with_a_read_only_root() {
    let ((engine, _), [run]) = (build(), commands(PAGE, "Users and volumes"));
    // Unlike Docker, Podman keeps /tmp and /run writable by default.
    let without_tmp = run.replace("docker run", "podman run --read-only-tmpfs=false");
    for (run, records) in [(without_tmp, 1), (run, 2)] {
        engine.serve(&run, 1);
        assert_eq!(engine.transact(9092), records);
        engine.run("docker stop $(docker ps --quiet)");
    }
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn kafka_log_dirs_applies_unless_the_default_volume_has_data() {
    let (engine, _) = build();
    let moved = "-e KAFKA_LOG_DIRS=/var/lib/kafka/data -v kafka:/var/lib/kafka/data";
    let default = "-v fencepost:/var/lib/fencepost";
    let both = format!("{default} {moved}");
    for (options, records) in [(moved, 1), (moved, 2), (default, 1), (&both, 2)] {
        let run = format!("docker run --name broker -p 9092:9092 {options} fencepost");
        engine.serve(&run, 1);
        assert_eq!(engine.transact(9092), records, "{options}");
        let log = engine.run("docker logs broker 2>&1");
        let warns = log.contains("ignoring KAFKA_LOG_DIRS");
        assert_eq!(warns, options == both, "{options}: {log}");
        engine.run("docker rm -f broker");
    }
}

/// The layout that Kubernetes gives a new disk with `fsGroup`.
#[test]
#[ignore = "stage containers: needs root and Podman"]
fn a_disk_with_lost_and_found_is_accepted() {
    let (engine, _) = build();
    engine.run("install -d -g 2000 -m 2775 disk; mkdir -m 700 disk/lost+found");
    let run = "docker run --name broker --user 1234 --group-add 2000 -p 9092:9092 \
        -v \"$PWD/disk:/var/lib/fencepost\" fencepost";
    for records in [1, 2] {
        engine.serve(run, 1);
        assert_eq!(engine.transact(9092), records);
        engine.run("docker rm -f broker");
    }
}

/// Released images let `useradd` choose the user's id, and put shell profiles into the volume.
#[test]
#[ignore = "stage containers: needs root and Podman"]
fn a_volume_of_a_released_image_stays_usable() {
    let (engine, run) = build();
    engine.run(
        "printf '%s\n' 'FROM debian:bookworm-slim' \
            'RUN useradd --system --home-dir /var/lib/fencepost --create-home fencepost' \
            'USER fencepost' | docker build -t released -
        docker run -v fencepost:/var/lib/fencepost released ls /var/lib/fencepost/.bashrc",
    );
    let owner = engine.run("docker run released id");
    assert_eq!(engine.run("docker run --entrypoint id fencepost"), owner);
    engine.serve(&run, 1);
    assert_eq!(engine.transact(9092), 1);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_broker_finds_the_ca_certificates() {
    let (engine, _) = build();
    let error = |options| {
        engine.run(&format!(
            "! docker run -e AWS_ACCESS_KEY_ID=a -e AWS_SECRET_ACCESS_KEY=b {options} fencepost \
            serve --store 's3://records?endpoint=https://127.0.0.1:1' 2>&1"
        ))
    };
    let without = error("-v /dev/null:/etc/ssl/certs/ca-certificates.crt");
    assert!(without.contains("CA certificates"), "{without}");
    let with = error("");
    assert!(with.contains("Connection refused"), "{with}");
}
