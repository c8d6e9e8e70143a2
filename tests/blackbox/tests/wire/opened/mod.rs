//! `fencepost open` on directories that these tests write as Kafka would.

mod damage;
mod import;
mod metadata;

use std::fs;
use std::path::{Path, PathBuf};

use blackbox::console::Console;
use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::migration::{Log, command, expect, expect_text};
use blackbox::secured::{PASSWORD, Secured};
use blackbox::wallclock::eventually;
use tempfile::TempDir;

const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";

/// A directory above log directories.
struct Disks(TempDir);

impl Disks {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    /// `partition` is a path such as `a/t-0`.
    fn segment(&self, partition: &str, base: i64, log: &Log) {
        self.write(&format!("{partition}/{base:020}.log"), log.bytes());
    }

    /// `lines` are such as `t 0 5`.
    fn checkpoint(&self, name: &str, lines: &[&str]) {
        self.write(name, format!("0\n{}\n{}\n", lines.len(), lines.join("\n")));
    }

    fn open(&self, flags: &str) -> Console {
        let arguments = format!("{} {flags}", self.0.path().display());
        Console::open(&binary().unwrap(), &arguments).unwrap()
    }

    #[track_caller]
    fn rejects(&self, name: &str, part: &str) {
        let ports = "--port 0 --admin-listen 127.0.0.1:0";
        expect_text(
            1,
            &format!("open {} {ports}", self.path(name).display()),
            &[part],
        );
    }
}

#[track_caller]
fn read(address: &str, arguments: &str) -> String {
    expect(0, &format!("consume {arguments} -e -f %o=%s, -b {address}"))
}

#[track_caller]
fn assert_logged(it: &Console, parts: &[&str]) {
    eventually("the records are checked", || {
        it.log().contains("the newest batch")
    });
    let log = it.log();
    for part in parts {
        assert!(log.contains(part), "no {part:?} in:\n{log}");
    }
}

fn contents(dir: &Path) -> String {
    let list = "find . -printf '%p %s %T@ %m\n' | sort";
    let mut shell = std::process::Command::new("sh");
    blackbox::process::output(shell.args(["-c", list]).current_dir(dir)).unwrap()
}

#[test]
fn a_copy_is_served_as_kafka_would_load_it_and_stays_unchanged() {
    let disks = Disks::new();
    let first = Log::default()
        .records("k=deleted k=a")
        .txn(1, "k=b")
        .txn(2, "k=aborted");
    let second = first
        .rest()
        .marker(2, false)
        .marker(1, true)
        .txn(3, "k=open")
        .records("k=c");
    disks.segment("a/t-0", 0, &first);
    disks.write(
        "a/t-0/00000000000000000004.log",
        [second.bytes(), &[0; 999]].concat(),
    );
    disks.write("a/t-0/00000000000000000004.index", "stale");
    disks.write("a/t-0/00000000000000000002.log.deleted", "old");
    disks.write("a/t-0/00000000000000000000.log.cleaned", "unfinished");
    disks.write("a/t-0/00000000000000000004.log.swap", "unfinished");
    disks.write("a/t-0/._00000000000000000000.log", "macOS");
    disks.checkpoint("a/log-start-offset-checkpoint", &["t 0 1"]);
    disks.checkpoint(&format!("a/{HIGH_WATERMARKS}"), &["t 0 6"]);
    disks.segment("a/t-1.0123-delete", 0, &first);
    fs::create_dir(disks.path("a/lost+found")).unwrap();
    // A compaction was about to replace two segments.
    let old = Log::default().records("k=old");
    let kept = old.rest().records("k=new");
    disks.segment("a/compact-0", 0, &old);
    disks.segment("a/compact-0", 1, &kept);
    disks.segment("a/compact-0", 2, &kept.rest().records("j=last"));
    disks.write("a/compact-0/00000000000000000000.log.swap", kept.bytes());
    disks.checkpoint("a/cleaner-offset-checkpoint", &["compact 0 0"]);
    let before = contents(disks.0.path());

    let it = disks.open("");
    let address = &it.kafka;
    assert_eq!(read(address, "t"), "1=a,2=b,");
    let all = "t --isolation read_uncommitted";
    assert_eq!(read(address, all), "1=a,2=b,3=aborted,6=open,7=c,");
    assert_eq!(read(address, "t -o s@1700000000000"), "1=a,2=b,");
    assert_eq!(read(address, "compact"), "1=new,2=last,");
    assert_logged(
        &it,
        &[
            "there is no metadata log",
            "t-1.0123-delete",
            "compact was compacted",
            "t-0 ends at offset 8 with a torn tail",
            "offsets are past the saved high watermarks",
            "producer 3 from offset 6; its outcome is unknown",
            "0 partitions are damaged",
        ],
    );
    let records = it.api("topics/t/partitions/0/records?offset=1");
    assert!(records.to_string().contains("aborted"), "{records}");
    expect_text(1, &format!("topic delete t -b {address}"), &["read-only"]);
    let explained = format!("txn explain --topic t --partition 0 -b {address}");
    let explained = command(&explained).output().unwrap();
    assert!(
        format!("{explained:?}").contains("never change"),
        "{explained:?}"
    );
    let stopped = disks.open("--stop-at-high-watermark");
    assert_eq!(read(&stopped.kafka, all), "1=a,2=b,3=aborted,");
    assert_eq!(contents(disks.0.path()), before);

    disks.segment("a/t-0", 0, &Log::default().records("k=other"));
    expect(1, &format!("consume t -e --timeout 1000 -b {address}"));
    assert!(it.log().contains("has changed since it was opened"));
}

#[test]
fn the_newest_replica_is_chosen_and_a_missing_one_is_not_empty() {
    let disks = Disks::new();
    let shared = Log::default().records("k=shared");
    let mut newer = shared.clone().records("k=elected").bytes().to_vec();
    newer[shared.bytes().len() + 15] += 1;
    disks.segment("a/t-0", 0, &shared.clone().records("k=truncated k=later"));
    disks.write("b/t-0/00000000000000000000.log", newer);
    let whole = shared.clone().records("k=longer");
    let mut corrupt = whole.bytes().to_vec();
    corrupt[30] ^= 1;
    disks.write("a/t-2/00000000000000000000.log", corrupt);
    disks.segment("b/t-2", 0, &shared);
    disks.segment("c/t-2", 0, &whole);
    for (dir, id) in [("a", 'A'), ("b", 'B')] {
        disks.segment(&format!("{dir}/recreated-0"), 0, &shared);
        let text = format!("version: 0\r\ntopic_id: {id}AAAAAAAAAAAAAAAAAAAAQ\r\n");
        disks.write(&format!("{dir}/recreated-0/partition.metadata"), text);
    }
    let it = disks.open("--partitions t=4");
    assert_eq!(read(&it.kafka, "t -p 0"), "0=shared,1=elected,");
    assert_eq!(read(&it.kafka, "t -p 2"), "0=shared,1=longer,");
    for missing in ["t -p 1", "t -p 3", "recreated"] {
        let consume = format!("consume {missing} -e --timeout 300 -b {}", it.kafka);
        expect_text(1, &consume, &["no leader"]);
    }
    assert_logged(
        &it,
        &[
            "2 of 4 partitions of t are unavailable",
            "several topic IDs",
            "chose",
        ],
    );
}

#[test]
fn small_files_reveal_losses_and_hanging_transactions() {
    let disks = Disks::new();
    let first = Log::default().records("k=a");
    let later = first.rest().records("k=b");
    // The newer replica ends with a preallocated segment, or has only an empty one.
    for topic in ["zeros", "emptied", "orphan"] {
        disks.segment(&format!("a/{topic}-0"), 0, &first);
    }
    disks.segment("b/zeros-0", 0, &first.clone().records("k=b"));
    disks.write("b/zeros-0/00000000000000000002.log", [0; 999]);
    disks.write("b/emptied-0/00000000000000000002.log", "");
    disks.checkpoint(&format!("b/{HIGH_WATERMARKS}"), &["orphan 0 2"]);
    // A compacted topic has lost an abort marker.
    disks.segment("a/cut-0", 0, &Log::default().txn(1, "k=aborted"));
    let abort = [
        &[0; 2][..],
        &1_i64.to_be_bytes(),
        &[0; 8],
        &1_i64.to_be_bytes(),
        &[0; 8],
    ];
    disks.write("a/cut-0/00000000000000000000.txnindex", abort.concat());
    disks.segment("a/cut-0", 2, &later.rest().marker(1, true));
    disks.checkpoint("a/cleaner-offset-checkpoint", &["cut 0 0"]);
    // Retention has deleted a transaction's records, and only in one topic has it ended.
    let open = [&1_i32.to_be_bytes()[..], &7_i64.to_be_bytes(), &[0; 38]].concat();
    for (topic, newest) in [("hanging", &open[..]), ("ended", &[0; 4])] {
        disks.segment(&format!("a/{topic}-0"), 1, &later);
        for (offset, body) in [(1, &open[..]), (2, newest)] {
            let file = [&[0, 1], &crc32c::crc32c(body).to_be_bytes()[..], body].concat();
            disks.write(&format!("a/{topic}-0/{offset:020}.snapshot"), file);
        }
    }
    disks.checkpoint("a/ended-0/leader-epoch-checkpoint", &["0 0"]);
    assert_logged(&disks.open(""), &["ended-0: offsets 0 to 0 are lost"]);
    let it = disks.open("--allow-late-start");
    let topics = ["zeros", "emptied", "hanging", "ended"];
    assert_eq!(
        topics.map(|topic| read(&it.kafka, topic)),
        ["0=a,1=b,", "", "", "1=b,"]
    );
    let losses = ["orphan-0: offsets 1 to 1", "cut-0: offsets 1 to 1"];
    assert_logged(&it, &losses);
}

#[test]
fn a_stale_copy_revives_no_records() {
    let disks = Disks::new();
    for dir in ["a", "b"] {
        disks.segment(
            &format!("{dir}/t-0"),
            0,
            &Log::default().records("k=deleted").records("k=kept"),
        );
    }
    disks.checkpoint("a/log-start-offset-checkpoint", &["t 0 1"]);
    assert_eq!(read(&disks.open("").kafka, "t"), "1=kept,");
    disks.checkpoint("a/log-start-offset-checkpoint", &["t 0 0"]);
    disks.checkpoint("b/log-start-offset-checkpoint", &["t 0 1"]);
    assert_eq!(read(&disks.open("").kafka, "t"), "1=kept,");
    for dir in ["a", "b"] {
        disks.write(&format!("{dir}/meta.properties"), "node.id=1\n");
    }
    disks.rejects("", "the same broker's t-0");
}

#[test]
fn wrong_directories_are_rejected() {
    let disks = Disks::new();
    disks.write("other/notes.txt", "");
    disks.rejects("other", "no Kafka log directory");
    disks.rejects("none", "No such file");
    disks.segment("a/t-0", 0, &Log::default().records("k=v"));
    disks.rejects("a/t-0", "open the directory above it");
    disks.write("a/meta.properties", "cluster.id=one");
    disks.write("b/meta.properties", "cluster.id=two");
    disks.rejects("", "belongs to cluster two");
    let lock = fs::File::create(disks.path("a/.lock")).unwrap();
    rustix::fs::fcntl_lock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    disks.rejects("a", "a running broker uses it");
    drop(lock);
    disks.write(&format!("a/{HIGH_WATERMARKS}"), "0\n2\nt 0 1\n");
    disks.rejects("a", "replication-offset-checkpoint: it is corrupt");
}

#[test]
fn an_old_format_and_a_missing_segment_are_errors() {
    let disks = Disks::new();
    let mut old = [
        &0_i64.to_be_bytes()[..],
        &22_i32.to_be_bytes(),
        b"\x91\x23\x45\x67\x01",
    ]
    .concat();
    old.resize(34, 0);
    disks.write("a/old-0/00000000000000000000.log", old);
    let first = Log::default().records("k=a");
    disks.segment("a/t-0", 0, &first);
    disks.segment("a/t-0", 2, &first.records("k=lost").rest().records("k=c"));
    let it = disks.open("");
    for topic in ["old", "t"] {
        let consume = format!("consume {topic} -e --timeout 1000 -b {}", it.kafka);
        expect_text(1, &consume, &["CORRUPT_MESSAGE"]);
    }
    assert_eq!(read(&it.kafka, "t -o 2"), "2=c,");
    assert_eq!(it.log().matches("a read: offsets 1 to 1").count(), 1);
    let target = Gateway::start(&disks.path("target"), &GatewayOptions::default()).unwrap();
    let mirror = format!("mirror --from {} --to {}", it.kafka, target.address());
    expect_text(
        1,
        &format!("{mirror} --timeout 600000"),
        &["--exclude-topics"],
    );
    assert_logged(
        &it,
        &["message format v0 or v1", "t-0: offsets 1 to 1 are lost"],
    );
    assert_eq!(read(&disks.open("--allow-gaps").kafka, "t"), "0=a,2=c,");
}

#[test]
fn a_listener_with_sasl_admits_only_its_users() {
    let disks = Disks::new();
    disks.segment("a/t-0", 0, &Log::default().records("k=v"));
    let secured = Secured::new(&["SASL_PLAINTEXT"], &["ann"]);
    let settings = secured.settings.iter().filter(|it| it.0.contains("sasl"));
    let mut open = command("open --admin-listen 127.0.0.1:0");
    open.args(settings.map(|(key, value)| format!("--override={key}={value}")));
    let address = secured.address("SASL_PLAINTEXT");
    open.arg(format!("--override=listeners=SASL_PLAINTEXT://{address}"));
    let _open = blackbox::process::Process::new(open.arg(disks.path("a")).spawn().unwrap());
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=ann";
    disks.write("ann", format!("{login}\nsasl.password={PASSWORD}"));
    disks.write("guess", format!("{login}\nsasl.password=guess"));
    let with = |file| format!("t --command-config {}", disks.path(file).display());
    eventually("it listens", || {
        std::net::TcpStream::connect(&address).is_ok()
    });
    assert_eq!(read(&address, &with("ann")), "0=v,");
    for arguments in [with("guess"), "t".to_owned()] {
        let mut consume = command(&format!("consume {arguments} -e"));
        let output = consume
            .args(["--timeout", "1000", "-b", &address])
            .output()
            .unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
    }
    let acls =
        "--override authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    expect_text(
        1,
        &format!("open {} {acls}", disks.path("a").display()),
        &["has no ACLs"],
    );
}

#[tokio::test]
async fn a_client_of_the_broker_that_had_the_address_must_bootstrap_again() {
    let disks = Disks::new();
    disks.segment("a/t-0", 0, &Log::default().records("k=a"));
    let it = disks.open("");
    let client = blackbox::raw::RawClient::connect(&it.kafka).await.unwrap();
    crate::apis::check_expected_identities(client).await;
}
