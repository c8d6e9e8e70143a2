//! Interrupts the recovery of a lost volume at each of its last steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::{LogId, ShardId};
use store_adapter::volume::Volume;
use uuid::Uuid;

use super::super::{StoreContents, recover};
use super::world::{Interrupt, InterruptMode, Site, World};
use crate::volume::layout::StateFile;

const LOG: LogId = LogId {
    topic: Uuid::from_u128(7),
    partition: 0,
};

/// Returns the files afterwards.
fn recover_moved_partition(hook: Arc<Interrupt>) -> BTreeMap<String, Vec<u8>> {
    let site = Site::new(&World::new(0));
    let (mut store, log) = (StoreContents::default(), LOG.in_generation(2));
    store.add_shard(ShardId(1), 1);
    store.add_log((log, ShardId(1)), "t", 1, 10);
    store.add_generation(log, 1);
    let volume: Arc<dyn Volume> = Arc::new(site.volume.mount(hook, None));
    let (env, host) = (site.world.env(1), Arc::new(site.host.clone()));
    let run = async move {
        let recovery = recover(&env, (&volume, host), "AAAAAAAAAAAAAAAAAAAAAQ", &store);
        recovery.await.unwrap();
    };
    site.world.run(run);
    site.world.kill(1);
    site.files()
}

#[test]
fn a_recovered_topic_never_points_at_the_log_that_it_has_left() {
    let (cluster, id_file) = (StateFile::Cluster, StateFile::TopicId("t".to_owned()));
    let whole = Interrupt::none();
    recover_moved_partition(whole.clone());
    // Backwards, until the topic's ID file is not written yet.
    for step in (0..=whole.steps()).rev() {
        let files = recover_moved_partition(Interrupt::new(step, InterruptMode::Stop));
        let read = |file: &StateFile| {
            serde_json::from_slice::<serde_json::Value>(files.get(&file.path().to_string())?).ok()
        };
        let Some(topic) = read(&id_file) else {
            assert!(step < whole.steps());
            break;
        };
        assert_eq!(topic["locations"]["0"]["generation"], 2, "step {step}");
        assert_eq!(read(&cluster).unwrap()["version"], 3, "step {step}");
    }
}
