//! The settings of a broker that a program embeds.

use std::path::PathBuf;
use std::sync::Arc;

use store_adapter::store::LogStore;
use store_adapter::volume::Volume;

use super::gateway::{Gateway, StartError};
use crate::config::{Config, Origin, Settings};

/// Settings of a broker that is to start.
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

    /// Free ports, and nothing that outlives the process: for tests.
    pub fn ephemeral(self) -> Self {
        self.free_ports().set("store", "memory:")
    }

    /// Free ports on loopback.
    pub fn free_ports(self) -> Self {
        self.set("listeners", "PLAINTEXT://127.0.0.1:0")
            .set("admin.listen", "127.0.0.1:0")
    }

    /// Keeps everything in `dir`.
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        self.set("log.dirs", &dir.to_string_lossy())
    }

    /// Keeps the files that brokers share on `volume` instead of in the data directory: for a
    /// volume that is no directory, or that counts, delays or fails what is done to it. With
    /// `store` `memory:` or `strict:` it is not used; with `layout=kv` sled opens its files in the
    /// data directory itself.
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
