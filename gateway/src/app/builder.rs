//! Configures and starts an embedded broker.

use std::path::PathBuf;
use std::sync::Arc;

use store_adapter::store::LogStore;
use store_adapter::volume::Volume;

use super::gateway::{Gateway, StartError};
use crate::config::{Config, Origin, Settings};

/// A builder for a [`Gateway`].
#[derive(Debug, Clone, Default)]
pub struct Builder {
    settings: Settings,
    volume: Option<Arc<dyn Volume>>,
    store: Option<Arc<dyn LogStore>>,
}

impl Builder {
    /// Sets a key of the configuration, by its name in `docs/configuration.md`.
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.settings.set(key, value, Origin::Library);
        self
    }

    /// Uses free ports and in-memory storage, for tests.
    pub fn ephemeral(self) -> Self {
        self.free_ports().set("store", "memory:")
    }

    /// Listens on free loopback ports.
    pub fn free_ports(self) -> Self {
        self.set("listeners", "PLAINTEXT://127.0.0.1:0")
            .set("admin.listen", "127.0.0.1:0")
    }

    /// Sets the data directory (`log.dirs`).
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        self.set("log.dirs", &dir.to_string_lossy())
    }

    /// Keeps the shared files on `volume` instead of in the data directory, for example to count,
    /// delay or fail file operations. The `memory:` and `strict:` stores ignore it. With
    /// `layout=kv`, sled still opens its own files in the data directory.
    pub fn volume(self, volume: Arc<dyn Volume>) -> Self {
        Self {
            volume: Some(volume),
            ..self
        }
    }

    /// Keeps records in `store` instead of the one that the `store` key names. No shard of it may
    /// be open. Use the same store every time with a data directory; that is not checked.
    pub fn store(self, store: Arc<dyn LogStore>) -> Self {
        Self {
            store: Some(store),
            ..self
        }
    }

    /// Starts the broker. Must be called on a tokio runtime with several workers.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(self) -> Result<Gateway, StartError> {
        Gateway::start_on(Config::new(&self.settings)?, self.volume, self.store).await
    }
}
