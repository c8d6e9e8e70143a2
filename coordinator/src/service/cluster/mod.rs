//! A broker's membership in the cluster: startup, ownership of state, and topic changes. Brokers
//! share a directory tree, the volume, whose files are divided into areas with one owner each.
//!
//! [`ClusterNode`] is a handle. It sends file operations to an I/O task over a bounded channel, so
//! callers on async workers never block on the volume. Readers get immutable snapshots
//! ([`ClusterView`]).
//!
//! One broker is the controller. Only the controller changes topics and writes `assignment.json`,
//! which lists the owner of each area. The other brokers follow that file, and elect a new
//! controller when its heartbeat stops. A single broker is its own controller. Safety never depends
//! on heartbeats or clocks: a new owner claims its area with a higher epoch, fencing the old one.
//!
//! With [`NodeConfig::assigned`], a broker follows an externally written assignment and takes no
//! part in elections.
//!
//! Each module imports only from those below it in this table.
//!
//! | module | holds |
//! |---|---|
//! | `copy` | copying the state to another volume |
//! | `recover` | reconciliation of a volume with a remote store |
//! | `audit` | the offline corruption check |
//! | `inspect` | read-only access to shared files for operators |
//! | `handle` | [`ClusterNode`] |
//! | `owners` | the I/O task that reads the owner of an area |
//! | `boot` | broker startup |
//! | `node` | the main I/O task |
//! | `concurrent` | its commands that run together |
//! | `command` | its commands |
//! | `watcher` | the I/O task that writes heartbeats and follows the assignment |
//! | `registration` | broker registration and the duplicate broker ID check |
//! | `identity` | the cluster ID, and creation of `cluster.json` |
//! | `node_state` | this process's status |
//! | `security` | ACLs, SCRAM credentials and quotas |
//! | `moves` | reassignment and rebalancing of partitions |
//! | `topic_changes` | creation, alteration and deletion of topics |
//! | `sharing` | the controller's work on a shared volume |
//! | `features` | changes to feature levels and dynamic broker configs |
//! | `controller` | the controller's state |
//! | `cleanup` | removal of deleted topics' directories and tombstones |
//! | `placement` | computation of the next assignment |
//! | `shard_owners` | placement of shards |
//! | `weights` | the cost of a placement |
//! | `candidates` | the brokers that may own areas |
//! | `balance` | placement by count |
//! | `racks` | the choice of a rack |
//! | `liveness` | failure detection and controller election |
//! | `context` | the dependencies that the tasks share |
//! | `membership` | members and their compatibility checks |
//! | `config` | startup settings |
//! | `files` | the files on the volume |
//! | `corruption` | corruption reports and quarantine |
//! | `topic_limits` | validation of topic changes |
//! | `error` | the error types |

mod audit;
mod balance;
mod boot;
mod candidates;
mod cleanup;
mod command;
mod concurrent;
mod config;
mod context;
mod controller;
mod copy;
mod corruption;
mod error;
mod features;
mod files;
mod handle;
mod identity;
mod inspect;
mod liveness;
mod membership;
#[doc(hidden)]
pub mod moves;
mod node;
mod node_state;
mod owners;
mod placement;
mod racks;
mod recover;
mod registration;
mod security;
mod shard_owners;
mod sharing;
mod topic_changes;
mod topic_limits;
mod watcher;
mod weights;

#[cfg(test)]
mod tests;

pub use audit::{Audit, AuditError, audit};
pub use config::NodeConfig;
pub use copy::copy_volume;
pub use corruption::{CorruptFile, CorruptionLog};
pub use error::{NodeError, StartError, TopicError};
pub use files::block::VolumeBlockFile;
pub use files::fences::VolumeFenceFiles;
pub use files::groups::VolumeGroupFiles;
pub use files::partitions::{PartitionContent, PartitionFile};
pub use files::queues::VolumeQueueFiles;
pub use files::txns::VolumeSlotFiles;
pub use handle::ClusterNode;
pub use identity::read_cluster_id;
pub use inspect::{BrokerFile, QUEUE_SHOWN_MAX, QueuedMarkers, SharedFiles};
pub use membership::{
    DEAD_LETTERS_PEER_VERSION, Member, Membership, PEER_VERSION, Roster, STREAMS_PEER_VERSION,
    STREAMS_VERSION, Secret,
};
pub use node_state::NodeStatus;
pub use recover::{RecoveryNote, StoreContents, recover};
pub use security::SecurityView;
pub use topic_limits::{CONFIGS_LEN_MAX, NewTopic, PARTITIONS_MAX, TOPIC_PARTITIONS_MAX};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{BrokerFile as Found, CorruptFile as Damage, CorruptionLog as DamageLog};
#[doc(hidden)]
pub use super::metadata::racks::Racks;
pub use super::metadata::settings::{BrokerConfigs, Configs, FinalizedFeatures, Levels};
pub use super::metadata::topic_name::{NameError, validate as validate_topic_name};
pub use super::metadata::view::{Assignment, ClusterView, Ownership, Topic, TopicIndex};
