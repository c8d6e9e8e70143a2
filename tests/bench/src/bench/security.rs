//! Produce and fetch over `SASL_SSL` with an authorizer, by a blocking client that costs little.
#![allow(clippy::cast_precision_loss, reason = "rates")]

use std::collections::BTreeMap;
use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::scope;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use blackbox::secured::{PASSWORD, Secured, certificates, plain};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{CreateAclsRequest, ProduceRequest};
use kafka_protocol::protocol::Request;
use rustls::{ClientConfig, ClientConnection};
use store_adapter::tls::{Verifier, provider};

use super::Args;
use super::client::Client;
use super::subject::{Running, Subject};
use super::table::Table;
use super::warm_up::warm_up;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{decode_response, encode_request, fetch, ops};
use blackbox::wallclock::{now, pause};

/// One for each partition.
const CONNECTIONS: i32 = 8;
const IN_FLIGHT: usize = 4;
const RUNS: usize = 5;

/// rustls reads 4 KiB at a time, so the socket is buffered.
struct Connection(ClientConnection, BufReader<TcpStream>);

impl Connection {
    fn open(address: &str, password: &str) -> Result<Self> {
        let mut verifier = Verifier::new(Some(Vec::new()));
        verifier.checks_chain = false;
        let config = ClientConfig::builder_with_provider(Arc::new(provider()));
        let config = config.with_safe_default_protocol_versions()?.dangerous();
        let config = config.with_custom_certificate_verifier(Arc::new(verifier));
        let mut tls =
            ClientConnection::new(config.with_no_client_auth().into(), "localhost".try_into()?)?;
        tls.set_buffer_limit(None);
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        let mut connection = Self(tls, BufReader::with_capacity(1 << 16, socket));
        connection.0.complete_io(connection.1.get_mut())?;
        let (handshake, token) = plain("load", password);
        connection.call(&handshake, 1)?;
        if password == PASSWORD {
            ensure!(
                connection.call(&token, 2)?.error_code == 0,
                "failed to sign in"
            );
        } else {
            // Waiting for the delayed failure would slow the burst down.
            connection.send(&encode_request(&token, 2, 1)?)?;
        }
        Ok(connection)
    }

    fn send(&mut self, frame: &[u8]) -> Result<()> {
        self.0.writer().write_all(frame)?;
        while self.0.wants_write() {
            self.0.write_tls(self.1.get_mut())?;
        }
        Ok(())
    }

    fn read(&mut self, len: usize) -> Result<Vec<u8>> {
        let (mut bytes, mut filled) = (vec![0; len], 0);
        while filled < len {
            while self.0.wants_read() {
                ensure!(
                    self.0.read_tls(&mut self.1)? > 0,
                    "the connection was closed"
                );
                self.0.process_new_packets()?;
            }
            let read = self.0.reader().read(&mut bytes[filled..])?;
            ensure!(read > 0, "the connection was closed");
            filled += read;
        }
        Ok(bytes)
    }

    fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response> {
        let len = u32::from_be_bytes(self.read(4)?[..].try_into()?);
        Ok(decode_response::<R>(self.read(len as usize)?.into(), version)?.1)
    }

    fn call<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.send(&encode_request(request, version, 1)?)?;
        self.receive::<R>(version)
    }
}

struct Broker {
    running: Running,
    address: String,
    topics: u32,
    /// The measured time of one run.
    run: Duration,
}

impl Broker {
    /// Starts a broker with one ACL for the load, and `others` ACLs for other users and topics.
    fn start(subject: Subject, dir: &std::path::Path, others: u32, run: Duration) -> Result<Self> {
        let secured = Secured::new(&["SASL_SSL"], &["load"]).with_keys(dir);
        let running = Running::with(subject, dir, &secured.pairs())?;
        let acl = |name: String, user: String, pattern| {
            let acl = AclCreation::default()
                .with_resource_type(2)
                .with_host("*".into());
            let acl = acl
                .with_resource_name(name.into())
                .with_resource_pattern_type(pattern);
            acl.with_principal(user.into())
                .with_operation(2)
                .with_permission_type(3)
        };
        let other = |n: u32| {
            acl(
                format!("load{n}"),
                format!("User:u{}", n % 100),
                3 + i8::from(n % 2 == 1),
            )
        };
        let acls = (0..others)
            .map(other)
            .chain([acl("load-".into(), "User:load".into(), 4)]);
        let request = CreateAclsRequest::default().with_creations(acls.collect());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            blackbox::raw::RawClient::connect(running.address())
                .await?
                .call(&request, 3)
                .await
        })?;
        let address = secured.address("SASL_SSL");
        Ok(Self {
            running,
            address,
            topics: 0,
            run,
        })
    }

    /// Runs `work` on a new topic.
    fn on_topic<T>(&mut self, work: impl FnOnce(&Self, &str) -> Result<T>) -> Result<T> {
        self.topics += 1;
        let (topic, admin) = (
            format!("load-{}", self.topics),
            Client::new(self.running.address())?,
        );
        admin.create_topic(&topic, CONNECTIONS)?;
        let outcome = work(self, &topic).context(self.running.subject.label())?;
        admin.delete_topic(&topic)?;
        // Wait until the topic's files are deleted.
        pause(Duration::from_secs(1));
        Ok(outcome)
    }

    /// The sum of what `work` counts on each connection, per second.
    fn rate(&self, work: impl Fn(&mut Connection, i32) -> Result<usize> + Sync) -> Result<f64> {
        let open = |_| Connection::open(&self.address, PASSWORD);
        let mut all: Vec<_> = (0..CONNECTIONS).map(open).collect::<Result<_>>()?;
        let (began, work) = (now(), &work);
        let counts = scope(|scope| {
            let threads = all
                .iter_mut()
                .zip(0..)
                .map(|(it, n)| scope.spawn(move || work(it, n)));
            let threads: Vec<_> = threads.collect();
            threads
                .into_iter()
                .map(|it| it.join().unwrap())
                .sum::<Result<usize>>()
        });
        Ok(counts? as f64 / (now() - began).as_secs_f64())
    }

    /// Batches per second, of `records` of 1,000 bytes.
    fn produce(&self, topic: &str, records: usize) -> Result<f64> {
        let records = vec![Record::value(vec![7; 1000]); records];
        let batch = BatchSpec {
            records,
            ..BatchSpec::default()
        }
        .build();
        self.rate(|connection, partition| {
            let frame =
                encode_request(&ops::produce_request(topic, partition, batch.clone()), 9, 1)?;
            let (end, mut sent, mut done) = (now() + self.run, 0, 0);
            while now() < end || done < sent {
                while now() < end && sent - done < IN_FLIGHT {
                    connection.send(&frame)?;
                    sent += 1;
                }
                if done < sent {
                    let response = connection.receive::<ProduceRequest>(9)?;
                    ops::check(
                        response.responses[0].partition_responses[0].error_code,
                        "Produce",
                    )?;
                    done += 1;
                }
            }
            Ok(done)
        })
    }

    /// Bytes per second, reading the topic over and over.
    fn fetch(&self, topic: &str) -> Result<f64> {
        self.rate(|connection, partition| {
            let (end, mut offset, mut bytes) = (now() + self.run, 0, 0);
            while now() < end {
                let request = fetch::request(topic, &[(partition, offset)], 0, 1 << 20);
                let response = connection.call(&request, fetch::FETCH_VERSION)?;
                let data = &response.responses[0].partitions[0];
                ops::check(data.error_code, "Fetch")?;
                // Kafka may cut the last batch short.
                let records = data.records.as_ref().context("no records")?;
                let header = store_adapter::batch::BatchHeader::read(records)?;
                let len = header.total_len().context("no length")?;
                offset = (offset + 64 * i64::try_from(records.len() / len)?) % data.high_watermark;
                bytes += records.len() / len * len;
            }
            Ok(bytes)
        })
    }

    /// Produce and fetch in MB/s.
    fn throughput(&mut self) -> Result<[f64; 2]> {
        self.on_topic(|it, topic| Ok([it.produce(topic, 64)? * 0.064, it.fetch(topic)? / 1e6]))
    }

    /// The 99th percentile of a small Produce in ms, and failed sign-ins per second meanwhile.
    fn latency(&self, topic: &str, bad_clients: usize) -> Result<[f64; 2]> {
        let batch = BatchSpec {
            records: vec![Record::value("v")],
            ..BatchSpec::default()
        };
        let request = ops::produce_request(topic, 0, batch.build());
        let (mut connection, end) = (Connection::open(&self.address, PASSWORD)?, now() + self.run);
        let fail = || (now() < end).then(|| Connection::open(&self.address, "wrong").unwrap());
        scope(|scope| {
            let threads =
                (0..bad_clients).map(|_| scope.spawn(|| std::iter::from_fn(fail).count()));
            let (threads, mut times): (Vec<_>, Vec<_>) = (threads.collect(), Vec::new());
            while now() < end {
                let began = now();
                connection.call(&request, 9)?;
                times.push((now() - began).as_secs_f64() * 1e3);
            }
            times.sort_by(f64::total_cmp);
            let failed: usize = threads.into_iter().map(|it| it.join().unwrap()).sum();
            Ok([
                times[times.len() * 99 / 100],
                failed as f64 / self.run.as_secs_f64(),
            ])
        })
    }
}

pub(super) fn measure(args: &Args) -> Result<String> {
    let dir = (args.dir.as_ref()).map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    certificates(dir.path());
    let run = Duration::from_secs(args.seconds());
    let start = |subject, others| Broker::start(subject, dir.path(), others, run);
    let (mut own, mut many) = (
        start(Subject::Fencepost, 0)?,
        start(Subject::Fencepost, 10_000)?,
    );
    let mut kafka = start(Subject::Kafka, 0)?;
    warm_up(!args.quick, |_| Ok(kafka.throughput()?.iter().sum()))?;
    own.throughput()?;
    let mut figures: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for _ in 0..RUNS {
        let (ours, theirs) = (own.throughput()?, kafka.throughput()?);
        let small = |it: &mut Broker| it.on_topic(|it, topic| it.produce(topic, 1));
        let (one, all) = (small(&mut own)?, small(&mut many)?);
        let [calm, burst] =
            own.on_topic(|it, topic| Ok([it.latency(topic, 0)?, it.latency(topic, 16)?]))?;
        for (label, value) in [
            ("produce: Fencepost, MB/s", ours[0]),
            ("produce: Kafka, MB/s", theirs[0]),
            ("produce: ratio", ours[0] / theirs[0]),
            ("fetch: Fencepost, MB/s", ours[1]),
            ("fetch: Kafka, MB/s", theirs[1]),
            ("fetch: ratio", ours[1] / theirs[1]),
            ("small requests: per second with one ACL", one),
            ("small requests: ratio with 10,000 ACLs", all / one),
            ("sign-ins: p99 of Produce without failures, ms", calm[0]),
            ("sign-ins: p99 of Produce during the burst, ms", burst[0]),
            ("sign-ins: failures per second", burst[1]),
        ] {
            figures.entry(label.to_owned()).or_default().push(value);
        }
    }
    let mut table = Table::default();
    for (label, values) in figures {
        table.add(&label, values)?;
    }
    table.finish(dir.path())
}
