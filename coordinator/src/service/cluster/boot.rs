//! Broker startup.
//!
//! The steps, in order: check that the volume matches this index directory and supports renames;
//! find the running brokers; claim the broker's area, which gives this process its instance number;
//! register; then become the controller, or wait until the controller admits this process. After a
//! crash between any two steps, the next startup can continue.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use store_adapter::ids::BrokerId;
use store_adapter::local::{Host, LocalIdentity};
use store_adapter::runtime::Env;
use store_adapter::volume::owned::{Area, Claim, OwnedFiles};
use store_adapter::volume::{Volume, VolumeError, VolumePath};
use tokio::sync::{mpsc, watch};

use super::corruption::CorruptionLog;
use super::error::StartError;
use super::files::Files;
use super::membership::{Membership, Roster};
use super::node::Node;
use super::node_state::NodeState;
use super::watcher::{HEARTBEAT_INTERVAL, Shared, Watcher, WatcherCommand};
use super::{ClusterView, NodeConfig, features, registration};
use crate::volume::format::{
    self, CLUSTER_VERSION, ClusterFile, Extra, Format, GROUP_SLOTS, Health, SHARED_VERSION,
    TXN_SLOTS,
};
use crate::volume::layout::{self, StateFile};

/// The dependencies and settings that startup needs.
#[derive(Debug)]
pub(super) struct NodeContext {
    pub(super) env: Env,
    pub(super) volume: Arc<dyn Volume>,
    pub(super) host: Arc<dyn Host>,
    pub(super) identity: Arc<dyn LocalIdentity>,
    pub(super) config: NodeConfig,
    pub(super) new_cluster_id: Option<String>,
    /// `None` for a broker that is started without cluster support.
    pub(super) membership: Option<Membership>,
}

impl NodeContext {
    /// The membership settings; `None` if this broker cannot share the volume.
    pub(super) fn sharing(&self) -> Option<&Membership> {
        let can_share = |own: &&Membership| own.exclusive.is_none() && !self.config.assigned;
        self.membership.as_ref().filter(can_share)
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        let membership = self.membership.as_ref();
        membership.map_or(HEARTBEAT_INTERVAL, |own| own.heartbeat_interval)
    }
}

/// A broker that has started.
#[derive(Debug)]
pub(super) struct Booted {
    pub(super) shared: Shared,
    /// The claim of the broker's own area; its epoch is the instance number.
    pub(super) claim: Arc<Claim>,
    pub(super) roster: watch::Receiver<Roster>,
    pub(super) watcher_commands: mpsc::UnboundedSender<WatcherCommand>,
    pub(super) node: Node,
}

/// Starts a broker.
pub(super) async fn boot(
    context: NodeContext,
    corruption_log: Arc<CorruptionLog>,
) -> Result<Booted, StartError> {
    let (env, id) = (context.env.clone(), context.config.broker_id);
    let files = Files {
        volume: context.volume.clone(),
        clock: env.clock.clone(),
        corruption_log,
        broker: id,
    };
    let owned = OwnedFiles::new(context.volume.clone(), env.random.clone());
    // Check before any write, so that another cluster's volume is left untouched.
    let cluster_id = check_volume(&context, &files).await?;
    make_dirs(&files, id).await?;
    check_rename(&files, id).await?;
    let mut scan = registration::scan(&files, &context).await?;
    let running = scan.others.values().find(|other| other.seen);
    if let (Some(other), Some(found), Some(wanted)) = (running, cluster_id, &context.new_cluster_id)
        && found != *wanted
    {
        let why = format!("its cluster id is {found}, but this broker's cluster.id is {wanted}");
        let broker = other.registration.id;
        return Err(StartError::CannotJoin { broker, why });
    }
    let claim = Arc::new(owned.claim_next(Area::Broker(id), id, None).await?);
    let heartbeat = registration::register(&files, &claim, &context, scan.counter).await?;
    if context.sharing().is_some() {
        // Of two brokers that start together, at least one sees the other here.
        for (other, found) in registration::read_all(&files).await? {
            if other != id {
                super::liveness::observe(&mut scan.others, other, found.ok(), Duration::ZERO);
            }
        }
    }
    let shared = Shared {
        state: Arc::new(NodeState::new(env.clock.clone())),
        view: watch::Sender::new(Arc::new(ClusterView::unassigned(id))),
        context: Arc::new(context),
        files,
        owned,
    };
    let watcher = Watcher::new(shared.clone(), heartbeat, scan.others);
    let (roster, (watcher_commands, queue)) =
        (watcher.roster.subscribe(), mpsc::unbounded_channel());
    let is_gone = |member: &super::Member| member.id == id || member.health == Some(Health::Dead);
    let is_alone = roster.borrow().members.iter().all(is_gone);
    shared.state.set_controller(is_alone);
    let watcher_task = env
        .runtime
        .spawn_io("heartbeat", Box::pin(watcher.run(queue)));
    let mut node = Node::new(
        shared.clone(),
        claim.clone(),
        roster.clone(),
        watcher_commands.clone(),
    );
    if let Err(error) = lead_or_join(&shared, &mut node, &claim, is_alone).await {
        // Mark the registration stopped, so the next startup does not see a running broker.
        let (reply, _stopped) = tokio::sync::oneshot::channel();
        watcher_commands
            .send(WatcherCommand::Stop(reply))
            .unwrap_or_default();
        watcher_task.await;
        return Err(error);
    }
    Ok(Booted {
        shared,
        claim,
        roster,
        watcher_commands,
        node,
    })
}

/// Becomes the controller if no other broker runs, and otherwise joins.
async fn lead_or_join(
    shared: &Shared,
    node: &mut Node,
    claim: &Claim,
    is_alone: bool,
) -> Result<(), StartError> {
    if is_alone {
        let own = claim.owner();
        let claiming = (shared.owned).claim_next(Area::Controller, own.broker, Some(own.instance));
        match async { node.become_controller(claiming.await?).await }.await {
            Err(StartError::TakenOver) if shared.context.sharing().is_some() => {
                shared.state.set_controller(false);
            }
            result => return result,
        }
    }
    tracing::info!("joining the other brokers on the volume");
    node.join().await?;
    let cluster_id = shared.view.borrow().cluster_id.clone();
    record_cluster_id(&shared.context, &cluster_id)
}

/// Checks that this broker may use the volume, and returns the id of its cluster, if it has one.
async fn check_volume(context: &NodeContext, files: &Files) -> Result<Option<String>, StartError> {
    let remembered = read_local_cluster_id(context)?;
    let cluster = match peek_cluster(files).await? {
        Some(cluster) => cluster,
        None => match check_volume_is_new(files, remembered.as_deref(), Listing::Cached).await {
            Ok(()) => return Ok(None),
            // Another broker may have created the cluster meanwhile.
            Err(error) => peek_cluster(files).await?.ok_or(error)?,
        },
    };
    check_cluster(&cluster, remembered.as_deref())?;
    Ok(Some(cluster.cluster_id))
}

fn read_local_cluster_id(context: &NodeContext) -> Result<Option<String>, StartError> {
    context
        .identity
        .read()
        .map_err(|error| identity_error(&error))
}

/// Records the cluster ID in the index directory. Brokers that share the directory may do so
/// concurrently.
fn record_cluster_id(context: &NodeContext, cluster_id: &str) -> Result<(), StartError> {
    if read_local_cluster_id(context)?.is_none()
        && let Err(error) = context.identity.write(cluster_id)
        && read_local_cluster_id(context)?.is_none()
    {
        return Err(identity_error(&error));
    }
    check_same_cluster(cluster_id, read_local_cluster_id(context)?.as_deref())
}

/// Reads `cluster.json` without a claim.
async fn peek_cluster(files: &Files) -> Result<Option<ClusterFile>, StartError> {
    let path = StateFile::Cluster.path();
    let bytes = match files.volume.read(&path, ClusterFile::LEN_MAX).await {
        Ok(bytes) => bytes,
        Err(VolumeError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    match format::decode(&bytes) {
        Ok(cluster) => Ok(Some(cluster)),
        Err(error) => Err(files
            .report_corrupt(&path, error.to_string(), Some(bytes))
            .await
            .into()),
    }
}

fn check_cluster(cluster: &ClusterFile, remembered: Option<&str>) -> Result<(), StartError> {
    if !(CLUSTER_VERSION..=SHARED_VERSION).contains(&cluster.version) {
        let found = cluster.version;
        return Err(StartError::UnsupportedVersion { found });
    }
    check_same_cluster(&cluster.cluster_id, remembered)
}

fn check_same_cluster(found: &str, remembered: Option<&str>) -> Result<(), StartError> {
    match remembered {
        Some(remembered) if remembered != found => Err(StartError::OtherCluster {
            remembered: remembered.to_owned(),
            found: found.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// How a directory is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listing {
    /// Writes nothing, but may be stale.
    Cached,
    /// Creates a probe file first, so that the listing is not served from a cache.
    Fresh,
}

/// Checks that a volume without `cluster.json` may become a new cluster: the index directory
/// records no cluster ID, and the volume holds only leftovers of an interrupted first startup.
async fn check_volume_is_new(
    files: &Files,
    remembered: Option<&str>,
    listing: Listing,
) -> Result<(), StartError> {
    if let Some(remembered) = remembered {
        let remembered = remembered.to_owned();
        return Err(StartError::VolumeMissing { remembered });
    }
    let root = VolumePath::root();
    let own_dirs = layout::EMPTY_VOLUME_DIRS;
    for (dir, known) in [
        (root, &own_dirs[..1]),
        (layout::cluster_dir(), &own_dirs[1..]),
    ] {
        let names = match listing {
            Listing::Fresh => files.list_uncached(&dir).await,
            Listing::Cached => files.volume.list(&dir).await,
        };
        let names = match names {
            Err(VolumeError::NotFound { .. }) => Vec::new(),
            names => names?,
        };
        for entry in names {
            let name = entry.name;
            let skipped = layout::is_foreign(&name) || known.contains(&name.as_str());
            if skipped || (!entry.is_dir && layout::is_probe(&name)) {
                continue;
            }
            // Brokers register before one of them creates the cluster.
            if dir.join(&name) == layout::brokers_dir() {
                continue;
            }
            // The state directories stay empty until the first startup has finished.
            let is_state_dir = layout::STATE_DIRS.contains(&name.as_str());
            if !is_state_dir || !is_empty(files, &dir.join(&name)).await? {
                let name = dir.join(&name).to_string();
                return Err(StartError::NotEmpty { name });
            }
        }
    }
    Ok(())
}

async fn is_empty(files: &Files, dir: &VolumePath) -> Result<bool, VolumeError> {
    match files.volume.list(dir).await {
        Ok(names) => {
            let is_data = |name: &str| !layout::is_probe(name) && !layout::is_foreign(name);
            Ok(!names.iter().any(|entry| is_data(&entry.name)))
        }
        Err(VolumeError::NotFound { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Creates the directories that the later steps need.
async fn make_dirs(files: &Files, broker: BrokerId) -> Result<(), StartError> {
    let volume = &files.volume;
    volume.create_dir_all(&layout::owners_dir()).await?;
    for place in [StateFile::Broker(broker), StateFile::ProducerIds(broker)] {
        volume.create_dir_all(&place.path().parent()).await?;
    }
    volume.create_dir_all(&layout::deleted_dir()).await?;
    volume.create_dir_all(&layout::offsets_dir()).await?;
    Ok(())
}

/// Verifies that a file can be renamed from the cluster directory into the data directory.
async fn check_rename(files: &Files, broker: BrokerId) -> Result<(), StartError> {
    let (from, to) = layout::trial_rename(broker);
    match files.volume.create_new(&from).await {
        // A file left by a crash can be reused.
        Ok(_) | Err(VolumeError::AlreadyExists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if let Err(error) = files.volume.rename(&from, &to).await {
        files.remove_if_exists(&from).await?;
        return Err(match error {
            VolumeError::NoSpace { .. } => error.into(),
            error => StartError::NoRename(error),
        });
    }
    files.remove_if_exists(&to).await?;
    Ok(())
}

/// Reads `cluster.json` under the controller's claim, or creates it on an empty volume. Then
/// records the cluster ID in the index directory.
pub(super) async fn load_or_create_cluster(
    context: &NodeContext,
    files: &Files,
    claim: &Claim,
) -> Result<ClusterFile, StartError> {
    let remembered = read_local_cluster_id(context)?;
    let remembered = remembered.as_deref();
    let path = StateFile::Cluster.path();
    let found: Option<ClusterFile> = files.read(claim, &path).await?;
    let cluster = if let Some(cluster) = found {
        check_cluster(&cluster, remembered)?;
        match features::with_missing_levels(&cluster, &context.config.features) {
            Some(completed) => {
                files.replace(claim, &path, &completed).await?;
                completed
            }
            None => cluster,
        }
    } else {
        check_volume_is_new(files, remembered, Listing::Fresh).await?;
        let wanted = context.new_cluster_id.clone();
        let cluster = ClusterFile {
            version: CLUSTER_VERSION,
            cluster_id: wanted.unwrap_or_else(|| new_cluster_id(&context.env)),
            txn_slots: TXN_SLOTS,
            group_slots: GROUP_SLOTS,
            features: context.config.features.clone(),
            features_epoch: 0,
            broker_configs: BTreeMap::new(),
            extra: Extra::new(),
        };
        files.replace(claim, &path, &cluster).await?;
        cluster
    };
    record_cluster_id(context, &cluster.cluster_id)?;
    Ok(cluster)
}

/// Reports a full index directory as a full volume, because they may share a file system.
fn identity_error(error: &io::Error) -> StartError {
    let path = error.to_string();
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => VolumeError::NoSpace { path }.into(),
        _ => StartError::Identity(path),
    }
}

/// A random UUID in Kafka's format: 22 characters of unpadded base64url. It never begins with `-`,
/// which command-line tools would parse as a flag.
fn new_cluster_id(env: &Env) -> String {
    loop {
        let id = URL_SAFE_NO_PAD.encode(env.uuid().as_bytes());
        if !id.starts_with('-') {
            return id;
        }
    }
}
