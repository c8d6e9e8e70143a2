//! A program that embeds the gateway passes its own store.

use std::sync::Arc;

use gateway::Gateway;
use store_adapter::ids::LogId;
use store_adapter::memory::MemoryStore;
use store_adapter::store::LogStore;
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::{RawClient, ops};

#[tokio::test(flavor = "multi_thread")]
async fn records_reach_the_store_that_was_passed() {
    let (dir, store) = (tempfile::tempdir().unwrap(), MemoryStore::new());
    let store: Arc<dyn LogStore> = Arc::new(store);
    let builder = Gateway::builder().free_ports().data_dir(dir.path());
    let gateway = builder.store(Arc::clone(&store)).start().await.unwrap();
    let address = &gateway.addresses().kafka;
    let mut client = RawClient::connect(address).await.unwrap();
    let created = ops::create_topic(&mut client, "t", 1, &[]).await.unwrap();
    let batch = BatchSpec {
        records: vec![Record::value("v"); 3],
        ..BatchSpec::default()
    };
    let sent = ops::produce(&mut client, "t", 0, batch.build()).await;
    assert_eq!(sent.unwrap().error_code, 0);
    let log = LogId {
        topic: created.topics[0].topic_id,
        partition: 0,
    };
    assert_eq!(store.bounds(log).unwrap().end, 3);
    gateway.shutdown().await;
}
