//! The scripts. The first letter of a name gives its subject: idempotence (I), reading (R),
//! ApiVersions (A) or administration (D).

mod admin;
mod frames;
mod idempotence;
mod reading;

use super::Vector;
use super::side::Setting;

macro_rules! after {
    () => {
        None
    };
    ($module:ident::$after:ident) => {
        Some(|play| Box::pin($module::$after(play)))
    };
}

macro_rules! vectors {
    ($($id:literal $setting:ident $module:ident::$name:ident $(, $after:ident)?;)*) => {
        /// All vectors, in the order in which they run.
        pub const ALL: &[Vector] = &[$(Vector {
            id: $id,
            setting: Setting::$setting,
            script: |play| Box::pin($module::$name(play)),
            after_kill: after!($($module::$after)?),
        },)*];
    };
}

vectors! {
    "I01" Plain idempotence::first_batch;
    "I02" Plain idempotence::unknown_producer_with_nonzero_sequence;
    "I04" Plain idempotence::duplicate_batch;
    "I05" Plain idempotence::duplicate_window_of_five;
    "I07" Plain idempotence::same_sequence_with_other_count;
    "I08" Plain idempotence::batch_spanning_two_earlier_ones;
    "I10" Plain idempotence::stale_epoch;
    "I11" Plain idempotence::new_epoch_with_nonzero_sequence;
    "I13" Plain idempotence::sequence_wraps_between_batches;
    "I14" Plain idempotence::sequence_wraps_within_a_batch;
    "I16" Plain idempotence::duplicate_of_wrapping_batch;
    "I17" Plain idempotence::negative_sequence;
    "I19" Plain idempotence::two_batches_in_one_partition;
    "I20" Plain idempotence::bad_magic_empty_records_and_early_zstd;
    "I22" Plain idempotence::nonzero_base_offset;
    "I23" Plain idempotence::wrong_last_offset_delta;
    "I25" Plain idempotence::timestamp_in_the_future;
    "I26" Plain idempotence::log_append_time;
    "I28" Plain idempotence::compacted_topic_needs_keys;
    "I29" Plain idempotence::acks_values;
    "I35" Plain idempotence::duplicate_after_delete_records;
    "I37" Plain idempotence::new_epoch_resets_sequence;
    "I38" Plain idempotence::concurrent_duplicates;
    "I40" Plain idempotence::produce_by_topic_id;
    "I41" Plain idempotence::corrupt_batch_fails_only_its_partition;
    "R07" Plain reading::earliest_and_latest_offsets;
    "R09" Plain reading::offsets_by_timestamp;
    "R10" Plain reading::offset_out_of_range;
    "R13" Plain reading::oversized_first_batch;
    "R18" Plain reading::incremental_fetch_session;
    "A01" Plain frames::unsupported_api_versions;
    "A03" Plain frames::invalid_frames;
    "D-topics" Plain admin::topics;
    "D-partitions" Plain admin::partitions;
    "D-configs" Plain admin::configs;
    "D-broker" Plain admin::broker_keys;
    "D-cluster" Plain admin::cluster;
    "D-directories" Plain admin::directories;
    "D-elections" Plain admin::elections;
    "D-producers" Plain admin::producers;
    "I34" Plain idempotence::duplicate_window, duplicate_window_after_kill;
    "R15" Plain reading::current_leader_epoch, current_leader_epoch_after_kill;
    "R16" Plain reading::diverging_epoch, diverging_epoch_after_kill;
    "R21" Plain reading::offset_for_leader_epoch, offset_for_leader_epoch_after_kill;
    "I31" ShortExpiry idempotence::producer_expires;
    "I32" ShortExpiry idempotence::open_transaction_prevents_expiry;
    "R19" ShortExpiry reading::fetch_session_cache_full;
}
