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

use super::damage::DamageLog;
use super::error::StartError;
use super::files::Files;
use super::membership::{Membership, Roster};
use super::node::Node;
use super::standing::Standing;
use super::watcher::{HEARTBEAT, Order, Shared, Watcher};
use super::{ClusterView, NodeConfig, features, registration};
use crate::volume::format::{
    self, CLUSTER_VERSION, ClusterFile, Extra, Format, GROUP_SLOTS, Health, SHARED_VERSION,
    TXN_SLOTS,
};
use crate::volume::layout::{self, Place};

/// The dependencies and settings that startup needs.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) env: Env,
    pub(super) volume: Arc<dyn Volume>,
    pub(super) host: Arc<dyn Host>,
    pub(super) identity: Arc<dyn LocalIdentity>,
    pub(super) config: NodeConfig,
    pub(super) new_cluster_id: Option<String>,
    /// `None` for a broker that is started without cluster support.
    pub(super) membership: Option<Membership>,
}

impl Ports {
    /// The membership settings; `None` if this broker cannot share the volume.
    pub(super) fn sharing(&self) -> Option<&Membership> {
        let can_share = |own: &&Membership| own.exclusive.is_none() && !self.config.assigned;
        self.membership.as_ref().filter(can_share)
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        let membership = self.membership.as_ref();
        membership.map_or(HEARTBEAT, |own| own.heartbeat_interval)
    }
}

/// A broker that has started.
#[derive(Debug)]
pub(super) struct Booted {
    pub(super) shared: Shared,
    /// The claim of the broker's own area; its epoch is the instance number.
    pub(super) claim: Arc<Claim>,
    pub(super) roster: watch::Receiver<Roster>,
    pub(super) orders: mpsc::UnboundedSender<Order>,
    pub(super) node: Node,
}

/// Starts a broker.
pub(super) async fn boot(ports: Ports, damage: Arc<DamageLog>) -> Result<Booted, StartError> {
    let (env, id) = (ports.env.clone(), ports.config.broker_id);
    let files = Files {
        volume: ports.volume.clone(),
        clock: env.clock.clone(),
        damage,
        broker: id,
    };
    let owned = OwnedFiles::new(ports.volume.clone(), env.random.clone());
    // Check before any write, so that another cluster's volume is left untouched.
    let cluster_id = check_volume(&ports, &files).await?;
    make_dirs(&files, id).await?;
    trial_rename(&files, id).await?;
    let mut survey = registration::survey(&files, &ports).await?;
    let running = survey.others.values().find(|other| other.seen);
    if let (Some(other), Some(found), Some(wanted)) = (running, cluster_id, &ports.new_cluster_id)
        && found != *wanted
    {
        let why = format!("its cluster id is {found}, but this broker's cluster.id is {wanted}");
        let broker = other.registration.id;
        return Err(StartError::CannotJoin { broker, why });
    }
    let claim = Arc::new(owned.claim_next(Area::Broker(id), id, None).await?);
    let heartbeat = registration::register(&files, &claim, &ports, survey.counter).await?;
    if ports.sharing().is_some() {
        // Of two brokers that start together, at least one sees the other here.
        for (other, found) in registration::read_all(&files).await? {
            if other != id {
                super::liveness::observe(&mut survey.others, other, found.ok(), Duration::ZERO);
            }
        }
    }
    let shared = Shared {
        standing: Arc::new(Standing::new(env.clock.clone())),
        view: watch::Sender::new(Arc::new(ClusterView::unassigned(id))),
        ports: Arc::new(ports),
        files,
        owned,
    };
    let watcher = Watcher::new(shared.clone(), heartbeat, survey.others);
    let (roster, (orders, queue)) = (watcher.roster.subscribe(), mpsc::unbounded_channel());
    let is_gone = |member: &super::Member| member.id == id || member.health == Some(Health::Dead);
    let is_alone = roster.borrow().members.iter().all(is_gone);
    shared.standing.set_leading(is_alone);
    let watching = env
        .runtime
        .spawn_io("heartbeat", Box::pin(watcher.run(queue)));
    let mut node = Node::new(
        shared.clone(),
        claim.clone(),
        roster.clone(),
        orders.clone(),
    );
    if let Err(error) = enter(&shared, &mut node, &claim, is_alone).await {
        // Mark the registration stopped, so the next startup does not see a running broker.
        let (reply, _stopped) = tokio::sync::oneshot::channel();
        orders.send(Order::Stop(reply)).unwrap_or_default();
        watching.await;
        return Err(error);
    }
    Ok(Booted {
        shared,
        claim,
        roster,
        orders,
        node,
    })
}

/// Becomes the controller if no other broker runs, and otherwise joins.
async fn enter(
    shared: &Shared,
    node: &mut Node,
    claim: &Claim,
    is_alone: bool,
) -> Result<(), StartError> {
    if is_alone {
        let own = claim.owner();
        let claiming = (shared.owned).claim_next(Area::Controller, own.broker, Some(own.instance));
        match async { node.lead(claiming.await?).await }.await {
            Err(StartError::TakenOver) if shared.ports.sharing().is_some() => {
                shared.standing.set_leading(false);
            }
            led => return led,
        }
    }
    tracing::info!("joining the other brokers on the volume");
    node.join().await?;
    let cluster_id = shared.view.borrow().cluster_id.clone();
    remember(&shared.ports, &cluster_id)
}

/// Checks that this broker may use the volume, and returns the id of its cluster, if it has one.
async fn check_volume(ports: &Ports, files: &Files) -> Result<Option<String>, StartError> {
    let remembered = remembered(ports)?;
    let cluster = match peek_cluster(files).await? {
        Some(cluster) => cluster,
        None => match check_new(files, remembered.as_deref(), Listing::AsIs).await {
            Ok(()) => return Ok(None),
            // Another broker may have created the cluster meanwhile.
            Err(error) => peek_cluster(files).await?.ok_or(error)?,
        },
    };
    check_cluster(&cluster, remembered.as_deref())?;
    Ok(Some(cluster.cluster_id))
}

fn remembered(ports: &Ports) -> Result<Option<String>, StartError> {
    ports
        .identity
        .read()
        .map_err(|error| identity_error(&error))
}

/// Records the cluster ID in the index directory. Brokers that share the directory may do so
/// concurrently.
fn remember(ports: &Ports, cluster_id: &str) -> Result<(), StartError> {
    if remembered(ports)?.is_none()
        && let Err(error) = ports.identity.write(cluster_id)
        && remembered(ports)?.is_none()
    {
        return Err(identity_error(&error));
    }
    same_cluster(cluster_id, remembered(ports)?.as_deref())
}

/// Reads `cluster.json` without a claim.
async fn peek_cluster(files: &Files) -> Result<Option<ClusterFile>, StartError> {
    let path = Place::Cluster.path();
    let bytes = match files.volume.read(&path, ClusterFile::LEN_MAX).await {
        Ok(bytes) => bytes,
        Err(VolumeError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    match format::decode(&bytes) {
        Ok(cluster) => Ok(Some(cluster)),
        Err(error) => Err(files
            .damaged(&path, error.to_string(), Some(bytes))
            .await
            .into()),
    }
}

fn check_cluster(cluster: &ClusterFile, remembered: Option<&str>) -> Result<(), StartError> {
    if !(CLUSTER_VERSION..=SHARED_VERSION).contains(&cluster.version) {
        let found = cluster.version;
        return Err(StartError::UnsupportedVersion { found });
    }
    same_cluster(&cluster.cluster_id, remembered)
}

fn same_cluster(found: &str, remembered: Option<&str>) -> Result<(), StartError> {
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
    AsIs,
    /// Creates a probe file first, so that the listing is not served from a cache.
    Fresh,
}

/// Checks that a volume without `cluster.json` may become a new cluster: the index directory
/// records no cluster ID, and the volume holds only leftovers of an interrupted first startup.
async fn check_new(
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
            Listing::Fresh => files.fresh_list(&dir).await,
            Listing::AsIs => files.volume.list(&dir).await,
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
            let made = layout::STATE_DIRS.contains(&name.as_str());
            if !made || !is_empty(files, &dir.join(&name)).await? {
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
    for place in [Place::Broker(broker), Place::ProducerIds(broker)] {
        volume.create_dir_all(&place.path().parent()).await?;
    }
    volume.create_dir_all(&layout::deleted_dir()).await?;
    volume.create_dir_all(&layout::offsets_dir()).await?;
    Ok(())
}

/// Verifies that a file can be renamed from the cluster directory into the data directory.
async fn trial_rename(files: &Files, broker: BrokerId) -> Result<(), StartError> {
    let (from, to) = layout::trial_rename(broker);
    match files.volume.create_new(&from).await {
        // A file left by a crash can be reused.
        Ok(_) | Err(VolumeError::AlreadyExists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if let Err(error) = files.volume.rename(&from, &to).await {
        files.remove_if_there(&from).await?;
        return Err(match error {
            VolumeError::NoSpace { .. } => error.into(),
            error => StartError::NoRename(error),
        });
    }
    files.remove_if_there(&to).await?;
    Ok(())
}

/// Reads `cluster.json` under the controller's claim, or creates it on an empty volume. Then
/// records the cluster ID in the index directory.
pub(super) async fn settle_cluster(
    ports: &Ports,
    files: &Files,
    control: &Claim,
) -> Result<ClusterFile, StartError> {
    let remembered = remembered(ports)?;
    let remembered = remembered.as_deref();
    let path = Place::Cluster.path();
    let found: Option<ClusterFile> = files.read(control, &path).await?;
    let cluster = if let Some(cluster) = found {
        check_cluster(&cluster, remembered)?;
        match features::completed(&cluster, &ports.config.features) {
            Some(completed) => {
                files.replace(control, &path, &completed).await?;
                completed
            }
            None => cluster,
        }
    } else {
        check_new(files, remembered, Listing::Fresh).await?;
        let wanted = ports.new_cluster_id.clone();
        let cluster = ClusterFile {
            version: CLUSTER_VERSION,
            cluster_id: wanted.unwrap_or_else(|| new_cluster_id(&ports.env)),
            txn_slots: TXN_SLOTS,
            group_slots: GROUP_SLOTS,
            features: ports.config.features.clone(),
            features_epoch: 0,
            broker_configs: BTreeMap::new(),
            extra: Extra::new(),
        };
        files.replace(control, &path, &cluster).await?;
        cluster
    };
    remember(ports, &cluster.cluster_id)?;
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
