//! A cluster with an authorizer, and what can be withheld from a command that uses it.

use std::process::Command;
use std::sync::Arc;

use blackbox::migration::{command, expect};
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::{Port, free_port};
use blackbox::producer::block_on;
use blackbox::raw::{RawClient, fetch};
use blackbox::secured::{PASSWORD, Secured};
use blackbox::wallclock::eventually;
use fastrand::Rng;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ListGroupsRequest, ListTransactionsRequest, MetadataRequest,
};
use kafka_protocol::records::{Record, RecordBatchDecoder};
use tempfile::NamedTempFile;

use crate::migration::Node;
use crate::migration::proxy::Proxy;

/// User `uN` is denied the rights whose bits are set in N.
const RIGHTS: [&str; 6] = [
    "--topic __transaction_state --operation Read",
    "--topic __consumer_offsets --operation Read",
    "--cluster --operation Describe",
    "--transactional-id * --operation Describe",
    "--topic ledger --resource-pattern-type prefixed",
    "--group audit --resource-pattern-type prefixed",
];
const APIS: [ApiKey; 5] = [
    ApiKey::DescribeProducers,
    ApiKey::DescribeTransactions,
    ApiKey::ListTransactions,
    ApiKey::DescribeLogDirs,
    ApiKey::DescribeAcls,
];
/// The start of the names of the topics that one broker leads.
const BROKERS: [&str; 4] = [
    "ledger",
    "debits",
    "__consumer_offsets",
    "__transaction_state",
];

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Withheld {
    /// Bits of [`RIGHTS`].
    pub(super) rights: u8,
    pub(super) apis: Vec<ApiKey>,
    broker: Option<&'static str>,
    pub(super) admin_port: bool,
}

impl Withheld {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let mut apis = APIS.to_vec();
        apis.retain(|_| rng.u8(..6) == 0);
        Self {
            rights: rng.u8(..64) & rng.u8(..64),
            apis,
            broker: rng.choice(BROKERS).filter(|_| rng.u8(..5) == 0),
            admin_port: rng.bool(),
        }
    }

    /// Only the coordinator's log, on Kafka and on Fencepost.
    pub(super) fn coordinator_log() -> Self {
        Self {
            rights: 1,
            admin_port: true,
            ..Self::default()
        }
    }
}

pub(super) enum Broker {
    Fencepost(Box<Node>),
    Kafka(KafkaNode),
}

pub(super) struct Source {
    pub(super) broker: Broker,
    /// Its clients may do everything.
    pub(super) address: String,
    secured: Secured,
    closed: Port,
}

/// How one command reaches the source.
pub(super) struct Access {
    pub(super) proxy: Arc<Proxy>,
    /// The proxy's only if that withholds something: an admin port does not know its address.
    pub(super) address: String,
    pub(super) login: NamedTempFile,
    /// Fencepost's, unless it is withheld.
    pub(super) admin: Option<String>,
    /// Short if the command will have to wait it out.
    pub(super) timeout_ms: u32,
    closed: String,
}

impl Access {
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = command(arguments);
        command.env(
            "FENCEPOST_ADMIN_LISTEN",
            self.admin.as_ref().unwrap_or(&self.closed),
        );
        command
    }

    /// Returns whether it succeeded, and all that it printed.
    pub(super) fn run(&self, arguments: &str) -> (bool, String) {
        let arguments = format!("{arguments} --timeout {}", self.timeout_ms);
        let output = self.command(&arguments).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(matches!(output.status.code(), Some(0..=4)), "{text}");
        (output.status.success(), format!("{arguments}\n{text}"))
    }
}

fn secured() -> Secured {
    let users: Vec<_> = (0..64).map(|it| format!("u{it}")).collect();
    Secured::new(&["SASL_PLAINTEXT"], &users).with("log.cleaner.backoff.ms", "50")
}

impl Source {
    pub(super) fn fencepost() -> Self {
        let mut node = Node::start_on(None);
        let secured = secured();
        node.restart_with(secured.overrides());
        Self::new(
            node.address.clone(),
            Broker::Fencepost(node.into()),
            secured,
        )
    }

    pub(super) fn kafka() -> Self {
        let secured = secured();
        let node = KafkaNode::start(&OracleOptions {
            properties: secured.settings.clone(),
            heap_mib: 512,
            ..OracleOptions::default()
        });
        let node = node.unwrap();
        Self::new(node.address(), Broker::Kafka(node), secured)
    }

    fn new(address: String, broker: Broker, secured: Secured) -> Self {
        let add = |acl: &str| expect(0, &format!("acl add -b {address} --timeout 60000 {acl}"));
        add("--allow-principal User:* --topic * --group * --transactional-id * --cluster");
        for (bit, right) in RIGHTS.iter().enumerate() {
            let users = (0..64).filter(|user| user >> bit & 1 == 1);
            let users: Vec<_> = users
                .map(|it| format!("--deny-principal User:u{it}"))
                .collect();
            add(&format!("{right} {}", users.join(" ")));
        }
        eventually("the ACLs are in effect", || {
            expect(0, &format!("acl list -b {address} --principal User:u63")).contains("audit")
        });
        let closed = free_port().unwrap();
        Self {
            broker,
            address,
            secured,
            closed,
        }
    }

    /// `meanwhile` runs whenever the command has listed the groups.
    pub(super) fn access(
        &self,
        withheld: &Withheld,
        mut meanwhile: impl FnMut() + Send + 'static,
    ) -> Access {
        let Withheld {
            rights,
            apis,
            broker,
            admin_port,
        } = withheld.clone();
        let mut address = self.secured.address("SASL_PLAINTEXT");
        let proxy = Proxy::start(&address);
        if broker.is_some() || !apis.is_empty() {
            address.clone_from(&proxy.address);
        }
        proxy.rewrite(move |_: &ApiVersionsRequest, response| {
            response
                .api_keys
                .retain(|api| apis.iter().all(|it| *it as i16 != api.api_key));
        });
        let port = proxy.address.rsplit(':').next().unwrap().parse().unwrap();
        let is_offline = move |topic: &str| broker.is_some_and(|it| topic.starts_with(it));
        proxy.rewrite(move |_: &MetadataRequest, response| {
            response.brokers.iter_mut().for_each(|it| it.port = port);
            let topics = response.topics.iter_mut();
            let topics = topics.filter(|it| is_offline(it.name.as_ref().unwrap()));
            for partition in topics.flat_map(|it| &mut it.partitions) {
                partition.error_code = 5;
                partition.leader_id = (-1).into();
            }
        });
        // The other brokers list nothing of an offline coordinator, and report no error.
        let is_kafka = matches!(self.broker, Broker::Kafka(_));
        proxy.rewrite(move |_: &ListGroupsRequest, response| {
            meanwhile();
            response
                .groups
                .retain(|_| !(is_kafka && is_offline("__consumer_offsets")));
        });
        proxy.rewrite(move |_: &ListTransactionsRequest, response| {
            let states = &mut response.transaction_states;
            states.retain(|_| !(is_kafka && is_offline("__transaction_state")));
        });
        let login = NamedTempFile::new().unwrap();
        let properties = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
             sasl.username=u{rights}\nsasl.password={PASSWORD}"
        );
        std::fs::write(&login, properties).unwrap();
        Access {
            proxy,
            address,
            login,
            admin: match &self.broker {
                Broker::Fencepost(node) if !admin_port => Some(node.gateway.admin_address()),
                _ => None,
            },
            timeout_ms: if broker.is_some() { 1_000 } else { 60_000 },
            closed: format!("127.0.0.1:{}", self.closed.number()),
        }
    }
}

/// A record, and the outcome of its transaction; `None` while that is open.
#[derive(Debug, PartialEq)]
pub(super) struct Seen {
    pub(super) key: String,
    pub(super) has_value: bool,
    pub(super) is_committed: Option<bool>,
}

/// Reads partition 0 without any code of Fencepost's client.
pub(super) fn read(address: &str, topic: &str) -> Vec<Seen> {
    let client = &mut block_on(RawClient::connect(address)).unwrap();
    let mut records = Vec::<Record>::new();
    let mut offset = 0;
    loop {
        let request = fetch::request(topic, &[(0, offset)], 0, 1 << 20);
        let response = block_on(client.call(&request, 12)).unwrap();
        let bytes = response.responses[0].partitions[0].records.clone();
        let batches = fetch::batches(&bytes.unwrap_or_default()).unwrap();
        let Some(last) = batches.last() else { break };
        offset = last.last + 1;
        for mut batch in batches {
            records.extend(
                RecordBatchDecoder::decode(&mut batch.bytes)
                    .unwrap()
                    .records,
            );
        }
    }
    let seen = |(at, record): (usize, &Record)| {
        let mut later = records[at..].iter();
        let marker = later.find(|it| it.control && it.producer_id == record.producer_id);
        let outcome = marker.map(|it| it.key.as_ref().unwrap()[3] == 1);
        Seen {
            key: String::from_utf8_lossy(record.key.as_ref().unwrap()).into_owned(),
            has_value: record.value.is_some(),
            is_committed: if record.transactional {
                outcome
            } else {
                Some(true)
            },
        }
    };
    let data = records.iter().enumerate().filter(|it| !it.1.control);
    data.map(seen).collect()
}
