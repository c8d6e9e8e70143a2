//! The volume in PostgreSQL: one row per file (`schema.sql`). See
//! `docs/decisions/0030-the-volume-in-postgresql.md`.
//!
//! A process has one statement in flight for changes and one for reads, and calls that arrive
//! meanwhile share the next (`queue`). Each change is durable when it returns, except for repeated
//! writes to an open file (`file`).

mod file;
mod lifecycle;
mod queue;
mod statements;

use std::sync::Arc;

use bytes::Bytes;

use self::file::OpenFile;
use self::queue::Queue;
use self::statements::{Change, FileRead, Found, Kind};
use super::PostgresConfig;
use crate::runtime::{BoxFuture, Env};
use crate::store::{StoreError, StoreFuture};
use crate::volume::{
    Database, DirEntry, ServerVolume, Space, Volume, VolumeError, VolumeFile, VolumeFuture,
    VolumePath, VolumeStatus,
};

/// How much of a file is read when it is opened.
const HEAD_LEN: u64 = 8 << 10;

type Handle = Arc<dyn VolumeFile>;

#[derive(Debug)]
pub(crate) struct PostgresVolume(Queue);

fn io_error(path: &VolumePath, what: &'static str, cause: impl Into<String>) -> VolumeError {
    let (path, cause) = (path.to_string(), cause.into());
    VolumeError::Io { path, what, cause }
}

impl PostgresVolume {
    /// Only a process that will write needs the primary.
    pub(crate) async fn connect(
        env: Env,
        config: PostgresConfig,
        will_write: bool,
    ) -> Result<Self, StoreError> {
        Queue::connect(env, config, will_write).await.map(Self)
    }

    fn change(&self, change: Change) -> VolumeFuture<'_, ()> {
        Box::pin(async move { self.0.change(change).await.map(drop) })
    }

    async fn create(&self, kind: Kind, path: &VolumePath) -> Result<Handle, VolumeError> {
        let file = FileRead {
            id: self.0.new_file_id(),
            ..FileRead::default()
        };
        let change = Change::new(kind, path).with_content(file.id, Some(Bytes::new()));
        self.change(change).await?;
        Ok(Arc::new(OpenFile::new(&self.0, path, file, true)))
    }

    async fn open_as(&self, path: &VolumePath, is_writable: bool) -> Result<Handle, VolumeError> {
        let file = self.0.read_file(path, 0, HEAD_LEN).await?;
        Ok(Arc::new(OpenFile::new(&self.0, path, file, is_writable)))
    }
}

impl Volume for PostgresVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(self.create(Kind::Create, path))
    }

    fn create_private<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(self.create(Kind::CreatePrivate, path))
    }

    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(self.open_as(path, false))
    }

    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(self.open_as(path, true))
    }

    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        Box::pin(async move {
            let FileRead { len, bytes, .. } = self.0.read_file(path, 0, max).await?;
            if len > max {
                let path = path.to_string();
                return Err(VolumeError::TooLarge { path, len, max });
            }
            Ok(bytes)
        })
    }

    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.change(Change {
            other: Some((to.clone(), Bytes::new())),
            ..Change::new(Kind::Rename, from)
        })
    }

    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.change(Change::new(Kind::Remove, path))
    }

    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.change(Change::new(Kind::RemoveDir, path))
    }

    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        Box::pin(async move {
            match self.0.read(dir, 0, 0).await? {
                Found::Dir(entries) => Ok(entries),
                Found::File(_) => Err(io_error(dir, "list", "not a directory")),
            }
        })
    }

    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.change(Change::new(Kind::CreateDir, dir))
    }

    fn sync_dir<'a>(&'a self, _: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn space(&self) -> VolumeFuture<'_, Space> {
        let cause = "PostgreSQL does not report its free space";
        let error = io_error(&VolumePath::root(), "measure", cause);
        Box::pin(std::future::ready(Err(error)))
    }

    fn database(&self) -> Option<&dyn Database> {
        Some(self)
    }
}

impl Database for PostgresVolume {
    fn replace_if<'a>(
        &'a self,
        guard: &'a VolumePath,
        expected: Bytes,
        target: &'a VolumePath,
        content: Option<Bytes>,
    ) -> VolumeFuture<'a, bool> {
        Box::pin(self.0.change(Change {
            other: Some((guard.clone(), expected)),
            ..Change::new(Kind::Replace, target).with_content(self.0.new_file_id(), content)
        }))
    }
}

impl ServerVolume for PostgresVolume {
    fn status(&self) -> StoreFuture<'_, VolumeStatus> {
        self.0.server.spawn(lifecycle::Server::status)
    }

    fn attach(&self) -> StoreFuture<'_, ()> {
        self.0.server.spawn(|server| server.attach(false))
    }

    fn begin_recovery(&self) -> StoreFuture<'_, ()> {
        self.0.server.spawn(|server| server.attach(true))
    }

    fn end_recovery(&self) -> StoreFuture<'_, ()> {
        self.0.server.spawn(lifecycle::Server::end_recovery)
    }

    fn rolled_back(&self) -> BoxFuture<'_, String> {
        Box::pin(async move { self.0.server.rollback.wait().await.clone() })
    }
}
