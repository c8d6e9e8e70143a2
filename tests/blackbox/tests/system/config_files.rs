//! Configuration files and variables as people really write them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};

/// Runs the binary in a directory with `file` as `server.properties`. Returns its exit code and its
/// output, with whitespace collapsed.
fn run(arguments: &str, file: &[u8], env: &[(&str, &str)]) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("server.properties"), file).unwrap();
    std::fs::write(dir.path().join("secrets"), "count=7\n").unwrap();
    std::fs::write(dir.path().join("token"), "\u{feff}0123456789abcdef\r\n").unwrap();
    let mut command = Command::new(binary().unwrap());
    command
        .args(arguments.split(' '))
        .current_dir(&dir)
        .env_clear();
    command.env("NOT_UTF8", OsStr::from_bytes(b"\xff"));
    let output = command.envs(env.iter().copied()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let words: Vec<&str> = text.split_whitespace().collect();
    (output.status.code().unwrap(), words.join(" "))
}

const PROVIDERS: &str = "config.providers=env,file\n\
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
    config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n\
    log.dirs=${env:DATA}/x\nnum.partitions=${file:secrets:count}\n";

#[test]
fn files_that_kafka_starts_with_are_accepted() {
    for (file, expected) in [
        (
            &b"# Gr\xf6\xdfe\nnum.partitions=3\n"[..],
            "num.partitions 3 file",
        ),
        (b"num.partitions=3\rnode.id=2\r", "node.id 2 file"),
        (
            b"\xef\xbb\xbflog.retention.hours=-1\n",
            "log.retention.hours -1 file",
        ),
        (b"log.cleanup.policy=compact, delete\n", "line 1 used"),
        (
            b"log.dirs=a\nlog.dir=b\n",
            "log.dirs a file server.properties line 1 used",
        ),
        (
            b"log.dir=b\nlog.dirs=a,c\n",
            "log.dirs a file server.properties line 2 used",
        ),
        (b"compression.type=lz4\n", "line 1 used"),
        (
            b"transaction.state.log.num.partitions=1\n",
            "nearest supported one applies",
        ),
        (
            b"socket.request.max.bytes=209715200\n",
            "socket.request.max.bytes 104857600",
        ),
        (
            b"offsets.retention.minute=5\n",
            "did you mean offsets.retention.minutes?",
        ),
        (
            b"group.initial.rebalance.delay=0\n",
            "did you mean group.initial.rebalance.delay.ms?",
        ),
        (b"admin.token.file=token\n", "line 1 used"),
        (
            b"listeners=A://127.0.0.1:1,B://[::1]:1\n\
              listener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT\n",
            "line 1 used",
        ),
        (PROVIDERS.as_bytes(), "log.dirs /d/x file"),
        (PROVIDERS.as_bytes(), "num.partitions 7 file"),
    ] {
        let (code, output) = run("check-config server.properties", file, &[("DATA", "/d")]);
        assert!(
            code == 0 && output.contains(expected),
            "{expected}: {code}: {output}"
        );
    }
    let (code, output) = run("check-config server.properties", PROVIDERS.as_bytes(), &[]);
    assert!(code == 2 && output.contains("DATA is not set"), "{output}");
}

#[test]
fn variables_of_kafkas_images_take_effect() {
    let image = "check-config --default listeners=PLAINTEXT://0.0.0.0:9092 \
                 --default advertised.listeners=PLAINTEXT://localhost:9092";
    let advertised = ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://mybroker:1");
    let two = [
        (
            "KAFKA_ADVERTISED_LISTENERS",
            "IN://mybroker:1,OUT://localhost:2",
        ),
        (
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            "IN:PLAINTEXT,OUT:PLAINTEXT",
        ),
    ];
    for (arguments, env, expected) in [
        (
            image,
            &[advertised][..],
            "PLAINTEXT://mybroker:1 environment variable KAFKA_ADVERTISED_LISTENERS used",
        ),
        (image, &two, "listeners IN://:1,OUT://0.0.0.0:2"),
        ("check-config", &two, "listeners IN://:1,OUT://127.0.0.1:2"),
        (
            "config dump",
            &[advertised],
            " listeners PLAINTEXT://127.0.0.1:9092 default",
        ),
        (
            "check-config",
            &[("KAFKA_CFG_NUM_PARTITIONS", "3")],
            "num.partitions 3",
        ),
        (
            "check-config --broker-id 1",
            &[("KAFKA_NODE_ID", "2")],
            "is overridden by flag --broker-id",
        ),
    ] {
        let (code, output) = run(arguments, b"", env);
        assert!(
            code == 0 && output.contains(expected),
            "{expected}: {code}: {output}"
        );
    }
}

#[test]
fn a_mistyped_command_gets_a_suggestion() {
    let (code, output) = run("topci list", b"", &[]);
    assert!(
        code == 2 && output.contains("Did you mean 'topic'?"),
        "{output}"
    );
}

#[test]
fn new_volume_uses_cluster_id_and_ignores_file_system_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir_all(data.join(".zfs/snapshot")).unwrap();
    std::fs::write(data.join(".DS_Store"), "x").unwrap();
    let options = GatewayOptions {
        env: vec![("CLUSTER_ID".into(), "4L6g3nShT-eMCtK--X86sw".into())],
        ..GatewayOptions::default()
    };
    let _gateway = Gateway::start(&data, &options).unwrap();
    let cluster = std::fs::read_to_string(data.join("__cluster/cluster.json")).unwrap();
    assert!(cluster.contains("4L6g3nShT-eMCtK--X86sw"), "{cluster}");
}
