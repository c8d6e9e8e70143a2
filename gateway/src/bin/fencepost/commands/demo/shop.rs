//! The demo's clients. Checkouts write `orders`, which the group `shipping` reads. Workers write
//! `payments`, which the group `ledger` reads; one worker never ends its transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use gateway_client::batch_builder::BatchBuilder;
use gateway_client::leaders::Scope;
use gateway_client::producer::sender::Sender;
use gateway_client::producer::session::Session;
use gateway_client::topics::{Cluster, PartitionId, str_bytes};
use gateway_client::{Client, ConnectOptions};
use gateway_commands::output::{Failure, check};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, GroupId, TopicName, TransactionalId, TxnOffsetCommitRequest,
};
use twox_hash::XxHash64;

use super::consumer::Consumer;
use super::print_line;

/// The timeout of the open transaction, long enough for the user to find it.
const STUCK_TIMEOUT_MS: i32 = 3_600_000;
const TIMEOUT_MS: i32 = 60_000;
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The last version that does not add the group to the transaction by itself.
const TXN_OFFSET_COMMIT_VERSION: i16 = 4;

struct Producer {
    client: Client,
    sender: Sender,
    id: &'static str,
    topic: &'static str,
    seed: u64,
}

impl Producer {
    async fn start(
        mut client: Client,
        (id, topic): (&'static str, &'static str),
        timeout_ms: i32,
    ) -> Result<Self, Failure> {
        // `true` lets the broker create the topic.
        let cluster = Cluster::load(&mut client, Some(&[topic.to_owned()]), true).await?;
        let session = Session::begin(&mut client, Some((id, timeout_ms))).await?;
        Ok(Self {
            seed: session.producer.id.0.unsigned_abs() << 8,
            sender: Sender::new(session, cluster, Scope::ExistingTopic(topic.to_owned())),
            client,
            id,
            topic,
        })
    }

    /// A pseudo-random number below `bound`.
    fn random(&mut self, bound: u64) -> u64 {
        self.seed += 1;
        XxHash64::oneshot(self.seed, self.id.as_bytes()) % bound
    }

    /// Writes a few records to each partition, with a pause of up to `pause_ms` after each.
    async fn write(&mut self, partitions: &[i32], pause_ms: u64) -> Result<(), Failure> {
        for partition in partitions {
            let mut batch = BatchBuilder::default();
            for _ in 0..=self.random(3) {
                let (order, cents) = (10_000 + self.random(90_000), 100 + self.random(20_000));
                let key = format!("customer-{}", self.random(500));
                let value = format!(r#"{{"order":{order},"cents":{cents}}}"#);
                let record = (Some(key.as_bytes()), Some(value.as_bytes()));
                batch.push(0, self.client.now_ms(), record, &[]);
            }
            let batches = BTreeMap::from([(PartitionId::new(self.topic, *partition), batch)]);
            let sent = self.sender.send(&mut self.client, batches).await;
            sent.map_err(|unacked| unacked.reason)?;
            let pause = Duration::from_millis(self.random(pause_ms));
            self.client.sleep(pause).await;
        }
        Ok(())
    }

    /// Adds an offset of `orders` for the group `billing` to the transaction.
    async fn send_offset(&mut self, partition: i32, offset: i64) -> Result<(), Failure> {
        let (id, group) = (
            TransactionalId(str_bytes(self.id)),
            GroupId(str_bytes("billing")),
        );
        let producer = self.sender.session.producer;
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer.id.0.into())
            .with_producer_epoch(producer.epoch.0)
            .with_group_id(group.clone());
        let added = self.client.call(None, |_| add.clone()).await?;
        check(added.error_code, || "failed to add offsets".to_owned())?;
        let offset = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(TopicName(str_bytes("orders")))
            .with_partitions(vec![offset]);
        let stage = TxnOffsetCommitRequest::default()
            .with_transactional_id(id)
            .with_group_id(group)
            .with_producer_id(producer.id.0.into())
            .with_producer_epoch(producer.epoch.0)
            .with_topics(vec![topic]);
        let staged = self
            .client
            .call_with_max_version(None, TXN_OFFSET_COMMIT_VERSION, |_| stage.clone())
            .await?;
        let mut codes = staged.topics.iter().flat_map(|it| &it.partitions);
        codes.try_for_each(|it| check(it.error_code, || "failed to stage offsets".to_owned()))
    }

    /// One transaction. About every eighth is aborted.
    async fn transact(&mut self, pause_ms: u64) -> Result<(), Failure> {
        let partitions = [&[0, 1, 2][..], &[0, 1], &[1, 2], &[2, 0]];
        let choice = usize::try_from(self.random(4)).unwrap_or(0);
        self.write(partitions[choice], pause_ms).await?;
        let commit = self.random(8) > 0;
        Ok(self.sender.end(&mut self.client, commit).await?)
    }

    async fn run(mut self) -> Result<(), Failure> {
        loop {
            let outcome = self.transact(300).await;
            let pause = Duration::from_millis(self.random(500));
            self.client.sleep(pause).await;
            if outcome.is_err() {
                // It was aborted in the console, and restarts like a real application.
                self = Self::start(self.client, (self.id, self.topic), TIMEOUT_MS).await?;
            }
        }
    }
}

pub(super) struct Shop {
    /// Used only to sleep.
    clock: Client,
    producers: Vec<Producer>,
    shipping: Consumer,
    ledger: Consumer,
}

impl Shop {
    /// Writes some history, and leaves one transaction open.
    pub(super) async fn open(address: &str) -> Result<Self, Failure> {
        let connect = ConnectOptions::to(address, None, 30_000);
        let mut producers = Vec::new();
        for names in [
            ("checkout-1", "orders"),
            ("checkout-2", "orders"),
            ("checkout-3", "orders"),
            ("payment-worker-1", "payments"),
        ] {
            let mut producer = Producer::start(Client::new(&connect), names, TIMEOUT_MS).await?;
            for _ in 0..12 {
                producer.transact(1).await?;
            }
            producers.push(producer);
        }
        let names = ("payment-worker-2", "payments");
        let mut crashed = Producer::start(Client::new(&connect), names, STUCK_TIMEOUT_MS).await?;
        // This worker commits its first transaction, and leaves the second one open.
        for offset in [10, 20] {
            crashed.write(&[0, 1], 1).await?;
            crashed.send_offset(0, offset).await?;
            if offset == 10 {
                crashed.sender.end(&mut crashed.client, true).await?;
            }
        }
        let mut ledger = Consumer::join(&connect, "ledger", "payments").await?;
        ledger.poll().await?;
        Ok(Self {
            clock: crashed.client,
            producers,
            shipping: Consumer::join(&connect, "shipping", "orders").await?,
            ledger,
        })
    }

    /// Runs until a client fails.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let consume = async {
            // Report once when the ledger's position in its first partition advances.
            let position = |it: &Consumer| it.positions.values().next().copied();
            let mut stuck_at = Some(position(&self.ledger));
            loop {
                self.shipping.poll().await?;
                let count = self.ledger.poll().await?;
                if stuck_at
                    .take_if(|at| *at != position(&self.ledger))
                    .is_some()
                {
                    print_line(&format!(
                        "\nThe group \"ledger\" continues: it has read {count} records."
                    ));
                }
                self.clock.sleep(POLL_PAUSE).await;
            }
        };
        let produce = try_join_all(self.producers.into_iter().map(Producer::run));
        tokio::select! {
            failed = consume => failed,
            failed = produce => failed.map(drop),
        }
    }
}
