//! Transactional IDs with nearly exhausted producer epochs (32766 is the last one issued). After a
//! few more transactions, each gets a new producer ID.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordinator::slot_hash::fnv1a32;
use coordinator::volume::layout::StateFile;
use serde_json::{Map, Value, json};
use store_adapter::testing::World;
use store_adapter::volume::{MemoryVolume, Volume, VolumeError};

use super::name;

/// The first producer ID of a broker that no longer exists.
const PIDS: u64 = 90 << 40;
/// The lowest initial epoch, and the size of the range.
const EPOCHS: (u64, u64) = (32_755, 12);

/// Writes the slot files of the IDs. No broker may be running.
pub(crate) async fn write_old_ids(
    volume: &MemoryVolume,
    world: &World,
    ids: u32,
) -> Result<(), String> {
    let mut slots: BTreeMap<u32, Map<String, Value>> = BTreeMap::new();
    for id in 0..ids {
        let (pid, epoch) = (PIDS + u64::from(id), EPOCHS.0 + world.below(EPOCHS.1));
        world.note(&format!("{} was left with {:?}", name(id), (pid, epoch)));
        let slot = slots.entry(fnv1a32(name(id).as_bytes()) % 50).or_default();
        slot.insert(name(id), json!({"pid": pid, "epoch": epoch}));
    }
    for (slot, ids) in slots {
        let bytes = Bytes::from(Value::Object(ids).to_string());
        let written = write(volume, StateFile::TxnSlot(slot), bytes).await;
        written.map_err(|error| format!("slot {slot}: {error}"))?;
    }
    Ok(())
}

async fn write(volume: &MemoryVolume, place: StateFile, bytes: Bytes) -> Result<(), VolumeError> {
    let path = place.path();
    let dir = path.parent();
    volume.create_dir_all(&dir).await?;
    let file = volume.create_new(&path).await?;
    file.write_at(0, &[bytes]).await?;
    file.sync_data().await?;
    volume.sync_dir(&dir).await?;
    volume.sync_dir(&dir.parent()).await
}
