//! The files with ACLs, SCRAM credentials and quotas. The controller writes them. Every broker,
//! including the controller, polls them from its heartbeat task, so the in-memory copy has a single
//! source.
//!
//! A file that cannot be read never counts as empty. `cluster.json` lists the files that have been
//! written, so that a lost one is noticed.
//!
//! Another file holds a decoy credential, from which the SCRAM challenges of unknown users are
//! derived, so that a client cannot discover which users exist. It is written once, and is replaced
//! if it is lost or corrupt.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join3;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::OwnedError;

use super::controller::Controller;
use super::error::NodeError;
use super::files::Files;
use crate::machine::acl::{Acl, Acls};
use crate::machine::quota::{Quota, Quotas};
use crate::volume::format::{self, ClusterFile, Credential, Format, SecurityFile};
use crate::volume::layout::{StateFile, security_path};

const ACLS: &str = "acls";
const CREDENTIALS: &str = "credentials";
const QUOTAS: &str = "quotas";
const DECOY: &str = "decoy";
/// Length of a file's prefix that contains its revision.
const PREFIX_LEN: usize = 96;

/// The name of the `cluster.json` field that records that a file has been written. It is kept in
/// `cluster.extra`, the map of that file's untyped fields.
fn written_flag(name: &str) -> String {
    format!("{name}Written")
}

/// The last valid copies of the ACL, credential and quota files.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SecurityView {
    /// The ACLs.
    pub acls: Arc<Acls>,
    /// `None` if there has never been a credential.
    pub credentials: Option<Arc<BTreeSet<Credential>>>,
    /// The model for unknown SCRAM users: a real salt and iteration count, and a random
    /// `server_key`. `None` until a controller has written it.
    pub decoy: Option<Arc<Credential>>,
    /// The client quotas.
    pub quotas: Arc<Quotas>,
    /// Why the copies may be out of date.
    pub problem: Option<String>,
}

impl SecurityView {
    /// Whether any file was reloaded between two views.
    pub fn differs(&self, other: &Self) -> bool {
        let copies = |view: &Self| {
            (
                Arc::as_ptr(&view.acls),
                Arc::as_ptr(&view.quotas),
                view.credentials.as_ref().map(Arc::as_ptr),
            )
        };
        copies(self) != copies(other)
    }
}

pub(super) type Edit<T> = Box<dyn FnOnce(&mut BTreeSet<T>) + Send>;

pub(super) enum SecurityChange {
    Acls(Edit<Acl>),
    Credentials(Edit<Credential>),
    Quotas(Edit<Quota>),
}

impl fmt::Debug for SecurityChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Change")
    }
}

/// The error does not quote the file, and no copy goes to quarantine: both could reveal keys.
fn decode<T: Ord + Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<BTreeSet<T>, String> {
    let file = format::decode::<SecurityFile<T>>(bytes);
    let reason = |_| "its content is invalid, or from a newer release".to_owned();
    file.map(|file| file.entries).map_err(reason)
}

impl Controller {
    pub(super) async fn change_security(
        &mut self,
        change: SecurityChange,
    ) -> Result<(), NodeError> {
        match change {
            SecurityChange::Acls(edit) => self.edit(ACLS, edit).await,
            SecurityChange::Quotas(edit) => self.edit(QUOTAS, edit).await,
            SecurityChange::Credentials(edit) => {
                self.edit(CREDENTIALS, edit).await?;
                self.prepare_decoy().await;
                Ok(())
            }
        }
    }

    /// Writes the decoy if there are credentials and there is no valid one. After a failure, the
    /// next change of the credentials or the assignment retries.
    pub(super) async fn prepare_decoy(&self) {
        if self.cluster.extra.contains_key(&written_flag(CREDENTIALS))
            && let Err(error) = self.write_decoy().await
        {
            tracing::warn!(%error, "failed to write the secret for unknown SCRAM users");
        }
    }

    async fn write_decoy(&self) -> Result<(), OwnedError> {
        if self.first_credential(DECOY).await?.is_some() {
            return Ok(());
        }
        let first = self.first_credential(CREDENTIALS).await?;
        let (Some(first), Some(membership)) = (first, &self.membership) else {
            return Ok(());
        };
        let decoy = Credential {
            iterations: first.iterations,
            salt: first.salt,
            // Random bytes that this process drew at startup.
            server_key: membership.new_secret.bytes().to_vec(),
            ..Credential::default()
        };
        let file = SecurityFile::new(self.env.uuid(), [decoy].into());
        (self.files.replace_private(&security_path(DECOY), &file)).await
    }

    /// The first credential in a file; `None` if the file is empty, missing or corrupt.
    async fn first_credential(&self, name: &str) -> Result<Option<Credential>, OwnedError> {
        let (path, max) = (security_path(name), SecurityFile::<Credential>::LEN_MAX);
        match self.files.files().volume.read(&path, max).await {
            Ok(bytes) => Ok(decode(&bytes).ok().and_then(|mut all| all.pop_first())),
            Err(VolumeError::NotFound { .. } | VolumeError::TooLarge { .. }) => Ok(None),
            Err(error) => Err(OwnedError::NotApplied(error)),
        }
    }

    /// Applies `edit` to a file. Rereads it each time, so an earlier failed write needs no
    /// tracking.
    async fn edit<T>(&mut self, name: &str, edit: Edit<T>) -> Result<(), NodeError>
    where
        T: Ord + Clone + Serialize + DeserializeOwned,
    {
        let (path, max) = (security_path(name), SecurityFile::<T>::LEN_MAX);
        let corrupt = |reason: String| NodeError::Damaged {
            path: path.to_string(),
            why: reason,
        };
        let created = self
            .files
            .files()
            .volume
            .create_dir_all(&path.parent())
            .await;
        created.map_err(OwnedError::NotApplied)?;
        let before = match self.files.claim().read(&path, max).await? {
            Some(bytes) => decode(&bytes).map_err(corrupt)?,
            None if self.cluster.extra.contains_key(&written_flag(name)) => {
                return Err(corrupt("it is missing".to_owned()));
            }
            None => BTreeSet::new(),
        };
        let mut file = SecurityFile::new(self.env.uuid(), before.clone());
        edit(&mut file.entries);
        if file.entries != before {
            if let Err(error) = format::encode(&file) {
                let reason = format!("failed to write {path}: {error}");
                return Err(NodeError::Unavailable(reason));
            }
            self.files.replace_private(&path, &file).await?;
        } else if before.is_empty() {
            return Ok(());
        }
        let set_written_flag = |cluster: &mut ClusterFile| {
            cluster.extra.insert(written_flag(name), Value::Bool(true));
        };
        self.change_cluster(set_written_flag).await
    }
}

/// A file's size and prefix when last read, used to detect changes.
#[derive(Debug, Default)]
struct ChangeDetector(Option<(u64, Bytes)>);

impl ChangeDetector {
    /// The entries, if the file has changed.
    async fn poll<T>(&mut self, files: &Files, name: &str) -> Result<Option<BTreeSet<T>>, String>
    where
        T: Ord + Serialize + DeserializeOwned,
    {
        let (volume, path) = (&files.volume, security_path(name));
        let read = async {
            let file = volume.open(&path).await?;
            // On NFS these fail if the file was just replaced.
            let prefix = (file.size().await.ok()).zip(file.read_at(0, PREFIX_LEN).await.ok());
            drop(file);
            if prefix.is_some() && prefix == self.0 {
                return Ok(None);
            }
            let bytes = volume.read(&path, SecurityFile::<T>::LEN_MAX).await?;
            // Sync first, so that a power cut cannot undo a change that has taken effect.
            volume.sync_dir(&path.parent()).await.map(|()| Some(bytes))
        };
        let bytes = match read.await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(None),
            Err(VolumeError::NotFound { .. }) if self.0.is_none() => return Ok(None),
            Err(error) => return Err(format!("failed to read {path}: {error}")),
        };
        let entries = decode(&bytes).map_err(|reason| format!("{path} is corrupt: {reason}"))?;
        let prefix = Bytes::copy_from_slice(&bytes[..bytes.len().min(PREFIX_LEN)]);
        self.0 = Some((bytes.len() as u64, prefix));
        Ok(Some(entries))
    }
}

/// Reloads the security files when they change.
#[derive(Debug)]
pub(super) struct SecurityFollower {
    acls: ChangeDetector,
    credentials: ChangeDetector,
    quotas: ChangeDetector,
    decoy: ChangeDetector,
}

impl SecurityFollower {
    /// Creates a follower that treats a missing file as an error if `cluster.json` lists it.
    pub(super) async fn new(files: &Files) -> Result<Self, String> {
        let path = StateFile::Cluster.path();
        let bytes = files.volume.read(&path, ClusterFile::LEN_MAX).await;
        let bytes = bytes.map_err(|error| format!("failed to read {path}: {error}"))?;
        let cluster = format::decode::<ClusterFile>(&bytes);
        let cluster = cluster.map_err(|error| format!("{path} is corrupt: {error}"))?;
        // No file has this size, so the first poll reads it.
        let unread = || (u64::MAX, Bytes::new());
        let expected =
            |name| ChangeDetector(cluster.extra.contains_key(&written_flag(name)).then(unread));
        Ok(Self {
            acls: expected(ACLS),
            credentials: expected(CREDENTIALS),
            quotas: expected(QUOTAS),
            decoy: ChangeDetector::default(),
        })
    }

    /// Brings `view` up to date.
    pub(super) async fn poll(&mut self, files: &Files, view: &mut SecurityView) {
        let acls = self.acls.poll::<Acl>(files, ACLS);
        let credentials = self.credentials.poll(files, CREDENTIALS);
        let quotas = self.quotas.poll(files, QUOTAS);
        let (acls, credentials, quotas) = join3(acls, credentials, quotas).await;
        let problem = acls.as_ref().err().or(credentials.as_ref().err());
        let problem = problem.or(quotas.as_ref().err()).cloned();
        if let Some(error) = problem.as_ref().filter(|_| problem != view.problem) {
            tracing::error!(error, "failed to load ACLs, credentials or quotas");
        }
        view.problem = problem;
        if let Ok(Some(acls)) = acls {
            view.acls = Arc::new(acls.into_iter().collect());
        }
        if let Ok(Some(credentials)) = credentials {
            view.credentials = Some(Arc::new(credentials));
        }
        if let Ok(Some(quotas)) = quotas {
            view.quotas = Arc::new(Quotas::new(quotas));
            for key in view.quotas.keys_without_effect() {
                tracing::warn!(key, "quota has no effect; only byte rates are enforced");
            }
        }
        if view.credentials.is_some()
            && let Ok(Some(mut decoy)) = self.decoy.poll(files, DECOY).await
        {
            view.decoy = decoy.pop_first().map(Arc::new);
        }
    }
}
