//! In each seed, an application reads `orders` as group `billing`, and writes `invoices` and
//! perhaps `ledger` in transactions. Group `audit` reads `orders` too, and `state` is compacted.

use std::collections::BTreeMap;
use std::ops::Range;

use blackbox::migration::{expect, spec};
use blackbox::producer::{Producer, block_on};
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::txn::Dialect;
use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::{eventually, now_ms, retry};
use fastrand::Rng;

use super::source::{Source, Withheld, read};
use crate::migration::Node;

const ORDERS: i64 = 500;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Hazard {
    /// The application writes `ledger`, which is not selected.
    Split,
    /// `audit` assigns its partition itself, and keeps committing.
    Consumer,
    /// The tombstones of `state` are removed before they are copied.
    Keys,
    /// `orders` is not selected, and its mirror has an old offset of `billing`.
    StaleInput,
    Producer,
}

const HAZARDS: [Hazard; 5] = [
    Hazard::Split,
    Hazard::Consumer,
    Hazard::Keys,
    Hazard::StaleInput,
    Hazard::Producer,
];

#[derive(Debug, Clone)]
struct World {
    seed: u64,
    source: String,
    target: String,
    hazards: Vec<Hazard>,
    outputs: Vec<&'static str>,
    selected: Vec<&'static str>,
}

fn connect(address: &str) -> RawClient {
    block_on(RawClient::connect(address)).unwrap()
}

impl World {
    fn random(seed: u64, [source, target]: [&str; 2], rng: &mut Rng) -> Self {
        // Each hazard occurs alone, so that no check can stand in for another.
        let mut hazards = Vec::from_iter(HAZARDS.get(usize::try_from(seed % 7).unwrap()).copied());
        if seed > 7 && rng.u8(..4) == 0 {
            hazards.extend(rng.choice(HAZARDS));
        }
        let has = |hazard| hazards.contains(&hazard);
        let writes_ledger = has(Hazard::Split) || rng.bool();
        let mut selected = vec!["invoices"];
        for (topic, is_selected) in [
            (
                "ledger",
                !has(Hazard::Split) && (writes_ledger || rng.bool()),
            ),
            (
                "orders",
                !has(Hazard::StaleInput) && (has(Hazard::Consumer) || rng.bool()),
            ),
            ("state", has(Hazard::Keys) || rng.u8(..3) == 0),
        ] {
            selected.extend(is_selected.then_some(topic));
        }
        Self {
            seed,
            source: source.to_owned(),
            target: target.to_owned(),
            hazards,
            outputs: ["invoices", "ledger"][..=usize::from(writes_ledger)].to_vec(),
            selected,
        }
    }

    fn name(&self, role: &str) -> String {
        format!("{role}-{}", self.seed)
    }

    fn write(&self, topic: &str, records: &str) {
        let batch = BatchSpec {
            timestamp_ms: now_ms(),
            ..spec(records)
        };
        let client = &mut connect(&self.source);
        let topic = self.name(topic);
        // Kafka lists a new partition before it leads it.
        eventually("the batch is written", || {
            let response = block_on(ops::produce(client, &topic, 0, batch.build()));
            response.unwrap().error_code == 0
        });
    }

    fn offset(&self, address: &str, group: &str) -> i64 {
        let group = self.name(group);
        let topic = self.name("orders");
        let read = async || {
            let client = &mut route::connect(address, Role::Group(&group)).await?;
            group::committed(client, &group, &topic, 1).await
        };
        block_on(retry(read, Result::is_ok)).unwrap()[0]
    }

    fn advance_audit(&self) {
        let next = [(0, ORDERS.min(self.offset(&self.source, "audit") + 1))];
        let group = self.name("audit");
        let topic = self.name("orders");
        let client = &mut connect(&self.source);
        block_on(group::commit(client, &group, ("", -1), &topic, &next)).unwrap();
    }

    /// What the clients that are still running do next.
    fn step(&self) {
        if self.hazards.contains(&Hazard::Consumer) {
            self.advance_audit();
        }
        if self.hazards.contains(&Hazard::Producer) {
            self.write("invoices", "late=1");
        }
    }

    fn mirror(&self, topic: &str) {
        let Self { source, target, .. } = self;
        let topic = self.name(topic);
        expect(
            0,
            &format!("mirror --from {source} --to {target} --topics {topic}"),
        );
    }

    fn build(&self, dialect: Dialect) {
        let source = &self.source;
        let [orders, invoices, ledger] = ["orders", "invoices", "ledger"].map(|it| self.name(it));
        expect(
            0,
            &format!("topic create {orders} {invoices} {ledger} -p 1 -b {source}"),
        );
        self.write("orders", &"k=v ".repeat(ORDERS.try_into().unwrap()));
        let mut app = Producer::new(source, &self.name("app"), &invoices, dialect);
        for offset in 1..=2 {
            for topic in &self.outputs {
                app.switch_to(&self.name(topic));
                app.send(&format!("order-{offset}=v"));
            }
            app.stage(&self.name("billing"), &orders, offset);
            app.commit().unwrap();
            eventually("the markers are written", || {
                !expect(0, &format!("txn list -b {source}")).contains("Prepare")
            });
            self.advance_audit();
            if offset == 1 || !self.hazards.contains(&Hazard::StaleInput) {
                self.mirror("orders");
            }
        }
        if self.selected.contains(&"state") {
            self.delete_keys();
        }
    }

    /// Compaction runs from here on.
    fn delete_keys(&self) {
        let source = &self.source;
        let state = self.name("state");
        let configs = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
        expect(
            0,
            &format!("topic create {state} -p 1 {configs} -b {source}"),
        );
        self.write("state", "kept=1 deleted=1");
        self.mirror("state");
        self.write("state", "deleted kept=2");
        if !self.hazards.contains(&Hazard::Keys) {
            self.mirror("state");
        }
        let retain = |ms| {
            let client = &mut connect(source);
            block_on(ops::set_config(client, &state, "delete.retention.ms", ms)).unwrap();
        };
        retain("0");
        eventually("the tombstone is removed", || {
            self.write("state", "filler=1");
            read(source, &state).iter().all(|it| it.key != "deleted")
        });
        // No clock can now tell that a tombstone was missed.
        retain("86400000");
        eventually("the config is in effect", || {
            expect(0, &format!("topic describe {state} -b {source}")).contains("86400000")
        });
    }

    fn is_writable(&self, topic: &str) -> bool {
        let target = &self.target;
        let topic = self.name(topic);
        expect(0, &format!("topic list -b {target}"))
            .split_whitespace()
            .any(|it| it == topic)
            && expect(0, &format!("topic describe {topic} -b {target}")).contains("promoted")
    }

    /// Checks a reported cut-over as its consumers and its application would.
    fn assert_clean(&self, context: &str) {
        let both = [&self.source, &self.target];
        for topic in self.selected.iter().chain(&self.outputs) {
            assert!(self.is_writable(topic), "{topic} stays behind: {context}");
            let [old, new] = both.map(|it| read(it, &self.name(topic)));
            if *topic == "state" {
                let [old, new] = [old, new].map(|records| {
                    let last = records.into_iter().map(|it| (it.key, it.has_value));
                    let mut last: BTreeMap<_, _> = last.collect();
                    last.retain(|_, has_value| *has_value);
                    last
                });
                assert_eq!(old, new, "keys: {context}");
            } else {
                assert_eq!(old, new, "records of {topic}: {context}");
            }
        }
        let moves_audit = self.selected.contains(&"orders");
        for group in &["billing", "audit"][..=usize::from(moves_audit)] {
            let [old, new] = both.map(|it| self.offset(it, group));
            assert_eq!(old, new, "offset of {group}: {context}");
        }
    }
}

pub(super) fn search(source: &mut Source, seeds: Range<u64>, dialect: Dialect) {
    let target = Node::start();
    for seed in seeds {
        let rng = &mut Rng::with_seed(seed);
        let world = World::random(seed, [&source.address, &target.address], rng);
        world.build(dialect);
        let withheld = if seed / 7 % 3 == 0 {
            Withheld::default()
        } else {
            Withheld::random(rng)
        };
        let running = world.clone();
        let access = source.access(&withheld, move || running.step());
        let clients = access
            .admin
            .as_ref()
            .map(|it| format!("--clients http://{it}"));
        let promote = format!(
            "mirror --promote --strict --quiet-time 0 --from {} --from-config {} --to {} \
             --topics ({})-{seed} {}",
            access.proxy.address,
            access.login.path().display(),
            target.address,
            world.selected.join("|"),
            clients.unwrap_or_default(),
        );
        let dry_run = (seed % 2 == 0).then(|| {
            let before = target.run("topic list", "");
            let outcome = access.run(&format!("{promote} --dry-run"));
            assert_eq!(target.run("topic list", ""), before, "{}", outcome.1);
            outcome
        });
        let (has_promoted, text) = access.run(&promote);
        world.step();
        let context = format!("{dialect:?}, {world:?}, {withheld:?}: {text}");
        if has_promoted {
            world.assert_clean(&context);
        } else {
            assert!(
                !world.is_writable("invoices"),
                "promoted all the same: {context}"
            );
        }
        if withheld == Withheld::default() {
            assert!(has_promoted || !world.hazards.is_empty(), "{context}");
            let agrees = dry_run.as_ref().is_none_or(|it| it.0 == has_promoted);
            assert!(agrees, "{dry_run:?}: {context}");
        }
    }
}
