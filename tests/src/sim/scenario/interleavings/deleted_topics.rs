//! Brokers are paused or killed while deleted topics are removed, and one name is used again. The
//! new topic keeps every file, and in the end nothing remains of the deleted ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::service::cluster::{ClusterNode, NewTopic, PartitionFile};
use coordinator::volume::format::{Extra, Manifest};
use store_adapter::fault::{Fault, plant};
use store_adapter::ids::{BrokerId, LogId};
use store_adapter::testing::World;
use store_adapter::volume::memory::StepOp::{CreateDirAll, CreateNew, RemoveDir, Rename};
use store_adapter::volume::{Volume as _, VolumePath};
use uuid::Uuid;

use crate::sim::disk::{DiskRates, StepPattern, Trap};
use crate::sim::instance::{Cluster, Instance, Role};
use crate::sim::plan::Plan;
use crate::sim::scenario::{Director, STEPS_MAX, TRIO_SEEDS};

const REUSED: &str = "topic-reused";
const GONE: &str = "topic-gone";
const PARTITIONS: u32 = 3;
const EIGHT_DAYS_MS: u64 = 8 * 86_400_000;

type Outcome<T = ()> = Result<T, String>;

struct Run {
    director: Director,
    brokers: Vec<Instance>,
    /// The broker that is paused or dead.
    victim: Option<usize>,
}

async fn write_manifest(node: &ClusterNode, topic: Uuid, partition: u32) -> bool {
    let manifest = PartitionFile::Manifest(Manifest {
        epoch: 0,
        high_watermark: 0,
        log_start_offset: 0,
        topic_id: None,
        extra: Extra::new(),
    });
    node.write_partition(LogId { topic, partition }, manifest)
        .await
        .is_ok()
}

impl Run {
    fn running(&self) -> impl Iterator<Item = &Instance> {
        let brokers = self.brokers.iter().enumerate();
        brokers
            .filter(|it| Some(it.0) != self.victim)
            .map(|it| it.1)
    }

    /// Resumes or starts every broker.
    async fn heal(&mut self) -> Outcome {
        let (director, world) = (&self.director, self.director.world());
        self.victim = None;
        for (n, id) in (0..3).enumerate() {
            match self.brokers.get(n) {
                Some(up) if world.is_alive(up.node) => world.resume(up.node),
                _ => {
                    let (role, rates) = (Role::Peer(BrokerId(id)), director.cluster.plan.disk);
                    let up = director.start_instance(role, rates, None).await?;
                    self.brokers.splice(n..self.brokers.len().min(n + 1), [up]);
                }
            }
        }
        director
            .cluster
            .net
            .route_members(self.running().map(Instance::server).collect());
        director.sleep(1_000).await;
        Ok(())
    }

    async fn controller(&self) -> Outcome<usize> {
        for _ in 0..1_000 {
            let leads = |n: &usize| self.brokers[*n].running.node.is_controller();
            if let Some(n) = (0..3).filter(|n| Some(*n) != self.victim).find(leads) {
                return Ok(n);
            }
            self.director.sleep(100).await;
        }
        Err("no controller is elected".to_owned())
    }

    async fn create(&self, name: &str) -> Outcome<Uuid> {
        let node = &self.brokers[self.controller().await?].running.node;
        let new = NewTopic {
            name: name.to_owned(),
            partitions: PARTITIONS,
            configs: [].into(),
        };
        let topic = node.create_topic(new).await.map_err(|it| it.to_string())?;
        self.director.sleep(300).await;
        Ok(topic.id)
    }

    async fn delete(&self, id: Uuid) -> Outcome {
        let node = &self.brokers[self.controller().await?].running.node;
        node.delete_topic(id).await.map_err(|it| it.to_string())
    }

    async fn write_manifests(&self, topic: Uuid) {
        for up in self.running() {
            for partition in 0..PARTITIONS {
                write_manifest(&up.running.node, topic, partition).await;
            }
        }
    }

    /// The files and directories whose path contains one of `parts`.
    async fn paths(&self, parts: &[&str]) -> BTreeSet<String> {
        let (mut paths, mut dirs) = (BTreeSet::new(), vec![VolumePath::root()]);
        while let Some(dir) = dirs.pop() {
            for entry in self.director.cluster.volume.list(&dir).await.unwrap() {
                paths.insert(dir.join(&entry.name).to_string());
                dirs.extend(entry.is_dir.then(|| dir.join(&entry.name)));
            }
        }
        paths.retain(|path| parts.iter().any(|part| path.contains(part)));
        paths
    }

    /// Deletes two topics, and interrupts the controller's removal of them.
    async fn interrupt_controller(&mut self, topics: [Uuid; 2], trap: Trap) -> Outcome {
        for id in topics {
            self.write_manifests(id).await;
            self.delete(id).await?;
        }
        let (n, world) = (self.controller().await?, self.director.world());
        let (op, path, count) = match world.below(6) {
            0 => (RemoveDir, "topic-", 4),
            _ if self.director.cluster.plan.database => (Rename, "topic-", 10),
            1 => (CreateDirAll, "/r-", 2),
            _ => (Rename, "/r-", 10),
        };
        let step = StepPattern::at(op, path).after(world.below(count));
        let fired = self.brokers[n].disk.arm_at(step, trap);
        self.victim = Some(n);
        tokio::select! {
            biased;
            _ = fired => Ok(()),
            () = self.director.sleep(10_000) => Err(format!("{step:?} did not happen")),
        }
    }

    /// Deletes two topics while a leader is paused in a write to one of them.
    async fn interrupt_leader(&mut self, topics: [Uuid; 2]) -> Outcome {
        let (n, world) = ((self.controller().await? + 1) % 3, self.director.world());
        let (up, topic) = (&self.brokers[n], topics[world.index(2)]);
        let op = [CreateDirAll, Rename, CreateNew][world.index(3)];
        let fired = up.disk.arm_at(StepPattern::at(op, "topic-"), Trap::Pause);
        let node = up.running.node.clone();
        let writes = async move {
            for partition in 0..PARTITIONS {
                write_manifest(&node, topic, partition).await;
            }
        };
        drop(up.env.runtime.spawn("writes", Box::pin(writes)));
        self.director.await_trap(fired, 200).await;
        up.disk.disarm();
        world.pause(up.node);
        self.victim = Some(n);
        self.delete(topics[0]).await?;
        self.delete(topics[1]).await
    }

    /// Lets time pass until no file of a deleted topic is left.
    async fn await_expiry(&self) -> Outcome {
        let (world, mut left) = (self.director.world(), BTreeSet::new());
        for _ in 0..5 {
            self.running().for_each(|up| world.pause(up.node));
            self.director.sleep(EIGHT_DAYS_MS).await;
            self.running().for_each(|up| world.resume(up.node));
            self.director.sleep(1_500).await;
            left = self
                .paths(&["topic-", "topics_deleted/", "topics_deleted%", "/r-"])
                .await;
            if left.is_empty() {
                return Ok(());
            }
        }
        Err(format!("{left:?} remain"))
    }

    async fn play(mut self, seed: u64) -> Outcome {
        let world = self.director.world().clone();
        self.heal().await?;
        let topics = [self.create(REUSED).await?, self.create(GONE).await?];
        match seed % 4 {
            0 => self.interrupt_controller(topics, Trap::Pause).await?,
            1 => self.interrupt_leader(topics).await?,
            _ => self.interrupt_controller(topics, Trap::KillAfter).await?,
        }
        if seed % 4 == 3 {
            self.director.cluster.power_cut(&self.director.env).await;
            self.heal().await?;
        }
        // The name is used again before or after its directory is removed.
        self.director.sleep(world.below(4_000)).await;
        let id = self.create(REUSED).await?;
        self.write_manifests(id).await;
        let mut written = self.paths(&[REUSED]).await;
        written.retain(|path| path.contains(".json"));
        self.heal().await?;
        self.director.sleep(2_500).await;
        let lost = &written - &self.paths(&[REUSED]).await;
        if !lost.is_empty() {
            return Err(format!("the new topic lost {lost:?}"));
        }

        // This broker misses a deletion and the whole life of its tombstone.
        let n = (self.controller().await? + 1) % 3;
        world.pause(self.brokers[n].node);
        self.victim = Some(n);
        self.delete(id).await?;
        self.await_expiry().await?;
        self.heal().await?;
        for up in self.running() {
            let (node, hosted) = (&up.running.node, up.running.broker.topics().len());
            let found = (
                hosted,
                node.view().topics.is_deleted(id),
                node.corrupt_files(),
            );
            if found != (0, false, Vec::new()) {
                return Err(format!("topics, tombstone and corrupt files: {found:?}"));
            }
        }
        Ok(())
    }
}

/// Twelve consecutive seeds combine each failure with a local disk, NFS and a database.
fn run(seed: u64) -> Outcome {
    let plan = Plan {
        disk: DiskRates {
            latency_us: 100,
            ..DiskRates::default()
        },
        stale: seed % 3 == 1,
        database: seed % 3 == 2,
        kill_starts: 0,
        compaction: None,
        ..Plan::for_seed(TRIO_SEEDS.start)
    };
    let world = World::new(seed);
    let (node, cluster) = (world.node("director"), Arc::new(Cluster::new(&world, plan)));
    let director = Director {
        env: world.env(node),
        clients: node,
        cluster: cluster.clone(),
        working: Arc::default(),
    };
    let run = Run {
        director,
        brokers: Vec::new(),
        victim: None,
    };
    let outcome = world.run(node, STEPS_MAX, Box::pin(run.play(seed)));
    cluster.net.route(None, None);
    world.shut_down();
    outcome.map_err(|error| error.to_string())??;
    cluster.history.violations().pop().map_or(Ok(()), Err)
}

fn run_seeds(count: u64) {
    let count = std::env::var("FENCEPOST_SIM_SEEDS").map_or(count, |it| it.parse().unwrap());
    let failed: Vec<_> = (0..count)
        .filter_map(|seed| Some((seed, run(seed).err()?)))
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn deleted_topics_disappear_and_recreated_ones_stay_whole() {
    run_seeds(3);
}

#[test]
#[ignore = "stage simulation: runs many seeds"]
fn deleted_topics_disappear_under_every_failure() {
    run_seeds(blackbox::scaled(12, 48));
}

#[test]
#[ignore = "stage simulation: runs several seeds"]
fn unfenced_removal_is_detected() {
    plant(Some(Fault::NoSecondSweep));
    let mut errors = (0..20).filter_map(|n| run(12 * n).err());
    let is_detected = errors.any(|error| error.starts_with("the new topic lost"));
    plant(None);
    assert!(is_detected);
}
