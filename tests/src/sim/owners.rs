//! Tracks the owner of each area from the renames on the volume, and checks that a paused instance
//! replaces no file after it was taken over.

use std::collections::BTreeMap;

use store_adapter::ids::OwnerEpoch;

const OWNERS: &str = "__cluster/owners/";

#[derive(Debug)]
struct Owner {
    epoch: OwnerEpoch,
    server: u64,
    /// The takeover is complete, because the instance has moved on to other work.
    settled: bool,
}

/// The owners of all areas.
#[derive(Debug, Default)]
pub(crate) struct Owners(BTreeMap<String, Owner>);

impl Owners {
    /// The instance that last claimed an area.
    pub(crate) fn of(&self, area: &str) -> Option<u64> {
        self.0.get(area).map(|owner| owner.server)
    }

    /// Records a file operation on `path`.
    pub(crate) fn step(&mut self, server: u64, path: &str) {
        let inside = path.strip_prefix(OWNERS);
        let inside = inside.and_then(|rest| rest.split('/').next());
        for (area, owner) in &mut self.0 {
            // A shard's takeover runs concurrently with other work, so only its own files count.
            let is_after_takeover = match area.strip_prefix("shard-") {
                Some(_) => path
                    .strip_prefix("__store/")
                    .is_some_and(|p| p.starts_with(area)),
                None => inside != Some(area),
            };
            owner.settled |= owner.server == server && is_after_takeover;
        }
    }

    /// Records a rename; `server` is `None` for a delayed one. Returns a violation if a fenced
    /// owner replaced a file.
    pub(crate) fn renamed(&mut self, server: Option<u64>, from: &str, to: &str) -> Option<String> {
        let (area, temp) = from.strip_prefix(OWNERS)?.split_once('/')?;
        let (epoch, _) = temp.strip_prefix("t-")?.rsplit_once('-')?;
        let epoch: OwnerEpoch = epoch.parse().ok()?;
        if to.strip_prefix(OWNERS) == Some(&format!("{area}/current.json")) {
            let owner = Owner {
                epoch,
                server: server?,
                settled: false,
            };
            self.0.insert(area.to_owned(), owner);
            return None;
        }
        let owner = self.0.get(area)?;
        (owner.settled && owner.epoch > epoch).then(|| {
            format!(
                "{to} was replaced by epoch {epoch} of {area} after {} had taken over with {}",
                owner.server, owner.epoch
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_write_after_takeover_is_detected() {
        let mut owners = Owners::default();
        let controller = |name: &str| format!("{OWNERS}controller/{name}");
        let claim = |owners: &mut Owners, server, temp: &str| {
            owners.renamed(Some(server), &controller(temp), &controller("current.json"))
        };
        assert_eq!(claim(&mut owners, 1, "t-1-aa"), None);
        owners.step(1, "a/.topic-id.json");
        let write = |owners: &mut Owners, temp: &str| {
            owners.renamed(Some(1), &controller(temp), "a/.topic-id.json")
        };
        assert_eq!(write(&mut owners, "t-1-bb"), None);
        assert_eq!(claim(&mut owners, 2, "t-2-aa"), None);
        owners.step(2, &controller("own-1"));
        assert_eq!(write(&mut owners, "t-1-cc"), None);
        owners.step(2, "a/.topic-id.json");
        assert!(write(&mut owners, "t-1-dd").is_some());
        assert_eq!(write(&mut owners, "t-2-bb"), None);
    }
}
