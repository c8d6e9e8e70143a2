//! Runs the model's schedules on a real PostgreSQL server, with one session per owner.

use std::collections::BTreeSet;
use std::sync::Arc;

use blackbox::servers::{Product, Server};
use bytes::Bytes;

use super::{Gate, World, bounds, variants};
use crate::volume::memory::{Step, StepHook as _, StepOp};
use crate::volume::tests::path;
use crate::volume::tests::postgres::attach;
use crate::volume::{
    Database, DirEntry, Space, Volume, VolumeFile, VolumeFuture, VolumePath, block_on,
};

type Opened<'a> = VolumeFuture<'a, Arc<dyn VolumeFile>>;

#[derive(Debug)]
struct Gated(Gate, Arc<dyn Volume>);

impl Gated {
    fn step<'a, T: 'a>(
        &'a self,
        op: StepOp,
        path: &VolumePath,
        call: VolumeFuture<'a, T>,
    ) -> VolumeFuture<'a, T> {
        let released = self.0.before(&Step::new(op, path));
        Box::pin(async move {
            released.await;
            call.await
        })
    }
}

impl Volume for Gated {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> Opened<'a> {
        self.step(StepOp::CreateNew, path, self.1.create_new(path))
    }
    fn open<'a>(&'a self, path: &'a VolumePath) -> Opened<'a> {
        self.step(StepOp::Open, path, self.1.open(path))
    }
    fn open_write<'a>(&'a self, _: &'a VolumePath) -> Opened<'a> {
        unreachable!()
    }
    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        self.step(StepOp::Read, path, self.1.read(path, max))
    }
    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.step(StepOp::Rename, from, self.1.rename(from, to))
    }
    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.step(StepOp::Remove, path, self.1.remove(path))
    }
    fn remove_dir<'a>(&'a self, _: &'a VolumePath) -> VolumeFuture<'a, ()> {
        unreachable!()
    }
    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        self.step(StepOp::List, dir, self.1.list(dir))
    }
    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.1.create_dir_all(dir)
    }
    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.1.sync_dir(dir)
    }
    fn space(&self) -> VolumeFuture<'_, Space> {
        unreachable!()
    }
    fn database(&self) -> Option<&dyn Database> {
        Some(self)
    }
}

impl Database for Gated {
    fn replace_if<'a>(
        &'a self,
        guard: &'a VolumePath,
        expected: Bytes,
        target: &'a VolumePath,
        content: Option<Bytes>,
    ) -> VolumeFuture<'a, bool> {
        let call = self
            .1
            .database()
            .unwrap()
            .replace_if(guard, expected, target, content);
        self.step(StepOp::Rename, &path("~guarded"), call)
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn postgres_takes_the_same_steps_as_the_model() {
    let server = Server::start(Product::Postgres).unwrap();
    let sessions: [Arc<dyn Volume>; 4] = [(); 4].map(|()| attach(&server.url("s")) as _);
    let ([.., guarded], observer) = (variants(bounds(3, 2, 0)), &sessions[3]);
    let mut acknowledged = BTreeSet::new();
    for seed in 0..80 {
        let mount = |gate, owner: usize| Arc::new(Gated(gate, sessions[owner].clone())) as _;
        acknowledged.insert(World::on(guarded, observer.clone(), mount).run_random(seed));
        for dir in [super::AREA.dir(), super::target().parent()] {
            for entry in block_on(observer.list(&dir)).unwrap() {
                block_on(observer.remove(&dir.join(&entry.name))).unwrap();
            }
        }
    }
    assert!(acknowledged.len() >= 3, "{acknowledged:?}");
}
