//! The flags of kcat, rpk and Kafka's tools.

use blackbox::process::free_port;

use super::{Broker, await_address, fencepost, run, spawn};

#[test]
fn port_moves_the_listener() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port().unwrap();
    let mut command = fencepost("--admin-listen 127.0.0.1:0 --print-addresses --log error");
    command.arg(format!("--port={}", port.number()));
    command.current_dir(dir.path());
    let mut broker = spawn(command);
    let address = await_address(&mut broker);
    assert_eq!(address, format!("127.0.0.1:{}", port.number()));
    let produce = fencepost(&format!("produce t -b {address} --timeout 60000"));
    run(produce, b"a\n").assert(0, "");
}

#[test]
fn the_spellings_of_other_tools_work() {
    let broker = Broker::start(&[]);
    broker.ok("topic create --topic t --replicas 1 -p 1", "");
    broker.ok("produce -P -t t -p -1 --txn NAME", "a\nb\n");
    for (arguments, expected) in [
        ("consume --topic t --from-beginning --max-messages 1", "a\n"),
        ("consume -Cqe -t t", "a\nb\n"),
        ("consume t -n 1 --partitions 0,0", "a\n"),
        ("consume t -p -1 --max-messages -1 -e", "a\nb\n"),
        ("consume t -n 0 -e", "a\nb\n"),
    ] {
        assert_eq!(broker.ok(arguments, ""), expected, "{arguments}");
    }
    let describe = format!("txn describe NAME --brokers {}", broker.gateway.address());
    let described = run(fencepost(&describe), b"");
    assert!(described.out.contains("CompleteCommit"), "{described:?}");
    assert!(run(fencepost("version"), b"").out.starts_with("fencepost "));
}

#[test]
fn errors_give_our_spelling() {
    for (arguments, advice) in [
        ("topic consume t", "`consume TOPIC`"),
        ("topic --create --topic t", "`topic create TOPIC"),
        ("-b host:1 -C", "`consume TOPIC -b HOST:PORT`"),
        ("produce t -X acks=1", "`--command-config FILE`"),
        ("group seek g --to start", "`group reset-offsets"),
        ("consume t -r x", "kcat's registry"),
        ("consume t u", "one topic"),
        ("produce t --acks 1", "not supported"),
    ] {
        run(fencepost(arguments), b"").assert(2, advice);
    }
}

#[test]
fn produce_compresses_with_each_codec() {
    let mut broker = Broker::start(&[]);
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    for codec in codecs {
        broker.ok(&format!("produce t -z {codec}"), &format!("{codec}\n"));
    }
    assert_eq!(broker.ok("consume t -e", ""), codecs.join("\n") + "\n");
    broker.gateway.stop().unwrap();
    let mut dump = fencepost("store dump t --data-dir");
    dump.arg(broker.dir.path().join("data"));
    let dump = run(dump, b"").out;
    let lines = dump.lines().map(|it| serde_json::from_str(it).unwrap());
    let stored = lines.filter_map(|it: serde_json::Value| it.get("compression").cloned());
    assert_eq!(stored.collect::<Vec<_>>(), [0, 1, 2, 3, 4], "{dump}");
}

#[test]
fn a_list_of_topics_gives_an_acl_for_each() {
    let class = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let authorizer = &format!("authorizer.class.name={class}");
    let broker = Broker::start(&[authorizer, "super.users=User:ANONYMOUS"]);
    broker.ok(
        "acl create --deny-principal User:x --operation read,write --topic a,b",
        "",
    );
    assert_eq!(
        broker
            .ok("acl list --topic b --format jsonl", "")
            .lines()
            .count(),
        2
    );
}
