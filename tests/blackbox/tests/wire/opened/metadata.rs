//! What the metadata log tells an import, and what it cannot.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{Log, expect, expect_text};

use super::import::{PREPARE_COMMIT, batch, entry};
use super::{Disks, assert_logged, read};

const TOPIC: u8 = 2;
const BROKER: u8 = 4;

fn compact(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text.as_bytes()].concat()
}

/// Its topics have one partition, which is on brokers 1 and 2.
#[derive(Default)]
struct Metadata(Log);

impl Metadata {
    fn record(self, kind: u8, parts: &[&[u8]]) -> Self {
        let value = [&[1, kind, 0][..], &parts.concat()].concat();
        Self(self.0.batch(&batch(None, Vec::new(), value)))
    }

    fn topic(self, name: &str, id: u8) -> Self {
        let both = &[3, 0, 0, 0, 1, 0, 0, 0, 2];
        self.record(2, &[&compact(name), &[id; 16]])
            .record(3, &[&[0; 4], &[id; 16], both, both])
    }

    fn config(self, kind: u8, texts: [&str; 3]) -> Self {
        self.record(4, &[&[kind], &texts.map(compact).concat()])
    }

    fn only_broker_2_is_in_sync(self, id: u8) -> Self {
        self.record(5, &[&[0; 4], &[id; 16], &[1, 0, 5], &[2, 0, 0, 0, 2]])
    }

    fn write(&self, disks: &Disks) {
        disks.segment("a/__cluster_metadata-0", 0, &self.0);
    }
}

fn target(disks: &Disks, name: &str) -> Gateway {
    Gateway::start(&disks.path(name), &GatewayOptions::default()).unwrap()
}

fn import(from: &str, to: &Gateway) -> String {
    format!("mirror --from {from} --to {} --detach", to.address())
}

fn configs(to: &Gateway) -> String {
    expect(0, &format!("topic describe t -b {}", to.address()))
}

#[test]
fn an_import_deletes_nothing_by_a_guess_or_by_the_age_of_the_files() {
    let disks = Disks::new();
    disks.segment("a/t-0", 0, &Log::default().records("k=old"));
    let metadata = Metadata::default()
        .topic("t", 7)
        .config(TOPIC, ["t", "retention.ms", "60000"])
        .config(BROKER, ["", "log.cleanup.policy", "delete"])
        .config(BROKER, ["1", "log.cleanup.policy", "compact"])
        .config(BROKER, ["", "message.max.bytes", "54321"])
        .config(BROKER, ["", "ssl.key.password", "hidden"]);
    metadata.write(&disks);
    let to = target(&disks, "first");
    let it = disks.open("");
    assert_logged(&it, &["its own default for cleanup.policy"]);
    let remedy = ["--override log.cleanup.policy"];
    expect_text(1, &import(&it.kafka, &to), &remedy);
    expect_text(1, &format!("assess {}", it.kafka), &remedy);

    let it = disks.open("--override log.cleanup.policy=delete");
    expect_text(
        1,
        &import(&it.kafka, &to),
        &["would delete all records of t"],
    );
    let it = disks.open("--ignore-retention");
    expect(0, &import(&it.kafka, &to));
    let copied = configs(&to);
    assert!(copied.contains("54321"), "{copied}");
    assert!(
        !copied.contains("60000") && !copied.contains("hidden"),
        "{copied}"
    );

    let to = target(&disks, "second");
    let it = disks.open("--override log.cleanup.policy=compact");
    expect(0, &import(&it.kafka, &to));
    assert!(configs(&to).contains("compact"));
}

#[test]
fn a_follower_that_had_fallen_behind_stops_an_import() {
    let disks = Disks::new();
    let topics = Metadata::default()
        .topic("out", 7)
        .topic("__transaction_state", 8);
    topics.only_broker_2_is_in_sync(7).write(&disks);
    let half = Log::default().txn(1, "k=first");
    disks.segment("a/out-0", 0, &half);
    let decided = Log::default().batch(&entry("id", 1, PREPARE_COMMIT));
    disks.segment("a/__transaction_state-0", 0, &decided);
    disks.write("a/meta.properties", "node.id=1\n");
    let to = target(&disks, "first");
    let it = disks.open("");
    let stale = import(&it.kafka, &to);
    expect_text(1, &stale, &["of out-0 is unknown", "--allow-stale"]);
    expect(0, &format!("{stale} --allow-stale --abort-unknown"));
    assert_eq!(read(&to.address(), "out"), "");

    disks.segment("b/out-0", 0, &half.txn(1, "k=second"));
    disks.write("b/meta.properties", "node.id=2\n");
    let to = target(&disks, "second");
    let it = disks.open("");
    expect(0, &import(&it.kafka, &to));
    assert_eq!(read(&to.address(), "out"), "0=first,1=second,");
}

#[test]
fn an_unreadable_metadata_log_is_left_out_only_on_request() {
    let disks = Disks::new();
    disks.segment("a/t-0", 0, &Log::default().records("k=v"));
    Metadata::default().record(2, &[&[9]]).write(&disks);
    disks.rejects("a", "--ignore-metadata");
    assert_eq!(read(&disks.open("--ignore-metadata").kafka, "t"), "0=v,");
}
