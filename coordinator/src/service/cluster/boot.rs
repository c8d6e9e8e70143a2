//! Broker startup.
//!
//! 1. Check that the shared volume and the local index directory belong to the same cluster, and
//!    that the volume supports renames.
//! 2. Find the running brokers.
//! 3. Claim this broker ID's files with a new instance number, which fences its earlier processes.
//! 4. Register, and start the watcher task, which writes and reads heartbeats.
//! 5. Become the controller, or wait until the controller admits this process.
//!
//! After a crash between any two steps, the next startup can continue.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::BrokerId;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::{Area, Claim, OwnedFiles};
use tokio::sync::{mpsc, watch};

use super::context::NodeContext;
use super::corruption::CorruptionLog;
use super::error::StartError;
use super::files::Files;
use super::identity::{check_volume, record_cluster_id};
use super::liveness;
use super::membership::{Member, Roster};
use super::node::Node;
use super::node_state::NodeState;
use super::registration;
use super::watcher::{Shared, Watcher, WatcherCommand};
use crate::service::metadata::view::ClusterView;
use crate::volume::format::{ClusterFile, Health};
use crate::volume::layout::{self, StateFile};

/// A broker that has started.
#[derive(Debug)]
pub(super) struct StartedNode {
    pub(super) shared: Shared,
    /// The right to write this broker's own files. Its epoch is the instance number.
    pub(super) claim: Arc<Claim>,
    pub(super) roster: watch::Receiver<Roster>,
    pub(super) watcher_commands: mpsc::UnboundedSender<WatcherCommand>,
    pub(super) node: Node,
}

/// Starts a broker.
pub(super) async fn boot(
    context: NodeContext,
    corruption_log: Arc<CorruptionLog>,
) -> Result<StartedNode, StartError> {
    let (env, id) = (context.env.clone(), context.config.broker_id);
    let mut files = Files {
        volume: context.volume.clone(),
        clock: env.clock.clone(),
        corruption_log,
        broker: id,
        id_floor: 0,
    };
    let owned_files = OwnedFiles::new(context.volume.clone(), env.random.clone());
    // Check before any write, so that another cluster's volume is left untouched.
    let cluster = check_volume(&context, &files).await?;
    files.id_floor = cluster.as_ref().map_or(0, ClusterFile::id_floor);
    make_dirs(&files, id).await?;
    check_rename(&files, id).await?;
    let mut scan = registration::scan(&files, &context).await?;
    check_cluster_id(&context, &scan, cluster)?;
    let claim = Arc::new(owned_files.claim_next(Area::Broker(id), id, None).await?);
    // The heartbeat counter continues from that of this broker's earlier processes.
    let heartbeat = registration::register(&files, &claim, &context, scan.counter).await?;
    if context.shared_membership().is_some() {
        // Other brokers may share the volume. Of two that start together, at least one sees the
        // other here.
        for (other, found) in registration::read_all(&files).await? {
            if other != id {
                liveness::observe(&mut scan.others, other, found.ok(), Duration::ZERO);
            }
        }
    }
    let shared = Shared {
        state: Arc::new(NodeState::new(env.clock.clone())),
        view: watch::Sender::new(Arc::new(ClusterView::unassigned(id))),
        context: Arc::new(context),
        files,
        owned_files,
    };
    let watcher = Watcher::new(shared.clone(), heartbeat, scan.others);
    let (roster, (watcher_commands, queue)) =
        (watcher.roster.subscribe(), mpsc::unbounded_channel());
    let is_gone = |member: &Member| member.id == id || member.health == Some(Health::Dead);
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
    Ok(StartedNode {
        shared,
        claim,
        roster,
        watcher_commands,
        node,
    })
}

/// Rejects a `cluster.id` that differs from that of the running brokers.
fn check_cluster_id(
    context: &NodeContext,
    scan: &registration::StartupScan,
    cluster: Option<ClusterFile>,
) -> Result<(), StartError> {
    let running = scan.others.values().find(|other| other.seen_running);
    if let (Some(other), Some(found), Some(own_id)) = (
        running,
        cluster.map(|it| it.cluster_id),
        &context.new_cluster_id,
    ) && found != *own_id
    {
        return Err(StartError::CannotJoin {
            broker: other.registration.id,
            why: format!("its cluster id is {found}, but this broker's cluster.id is {own_id}"),
        });
    }
    Ok(())
}

/// Becomes the controller if no other broker runs, and otherwise joins.
async fn lead_or_join(
    shared: &Shared,
    node: &mut Node,
    claim: &Claim,
    is_alone: bool,
) -> Result<(), StartError> {
    if is_alone {
        let owner = claim.owner();
        let claiming =
            (shared.owned_files).claim_next(Area::Controller, owner.broker, Some(owner.instance));
        match async { node.become_controller(claiming.await?).await }.await {
            // A broker that started concurrently became the controller, so join it.
            Err(StartError::TakenOver) if shared.context.shared_membership().is_some() => {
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

/// Creates the directories that the later steps need.
async fn make_dirs(files: &Files, broker: BrokerId) -> Result<(), StartError> {
    let volume = &files.volume;
    volume.create_dir_all(&layout::owners_dir()).await?;
    for file in [StateFile::Broker(broker), StateFile::ProducerIds(broker)] {
        volume.create_dir_all(&file.path().parent()).await?;
    }
    volume.create_dir_all(&layout::deleted_dir()).await?;
    volume.create_dir_all(&layout::offsets_dir()).await?;
    Ok(())
}

/// Verifies that a file can be renamed from the cluster directory into the data directory, because
/// files are replaced atomically by such a rename.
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
