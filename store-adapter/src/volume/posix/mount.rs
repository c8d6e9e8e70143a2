//! Reads the type and options of the mount that holds the data directory, to detect NFS settings
//! that break fencing or delay a failover.

use std::path::Path;

/// Whether the NFS client requests directory delegations. Only recent kernels have this file.
const DIRECTORY_DELEGATIONS: &str = "/sys/module/nfsv4/parameters/directory_delegations";

/// An entry of Linux's mount table.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mount {
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    options: String,
}

impl Mount {
    /// The options that brokers need to share an NFS volume.
    pub const NFS_OPTIONS: &str = "hard,lookupcache=none and without nocto or softreval";

    /// The mount that holds the canonical path `dir`.
    pub(super) fn of(dir: &Path) -> Option<Self> {
        let table = std::fs::read("/proc/self/mounts").ok()?;
        Self::find(&String::from_utf8_lossy(&table), dir)
    }

    fn find(table: &str, dir: &Path) -> Option<Self> {
        let mounts = table.lines().filter_map(|line| {
            // The fields are the device, the mount point with spaces escaped, the type and the
            // options.
            let mut fields = line.split(' ').skip(1);
            let point = fields.next()?.replace("\\040", " ");
            let (kind, options) = (fields.next()?.to_owned(), fields.next()?.to_owned());
            Some((point, Self { kind, options }))
        });
        // If several mounts share a mount point, the last one is visible.
        let enclosing = mounts.filter(|(point, _)| dir.starts_with(point));
        Some(enclosing.max_by_key(|(point, _)| point.len())?.1)
    }

    fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|one| one == option)
    }

    /// Whether it is NFS, of any version.
    pub fn is_nfs(&self) -> bool {
        matches!(self.kind.as_str(), "nfs" | "nfs4")
    }

    /// Whether it is NFS without [`Mount::NFS_OPTIONS`], on which two brokers may act as one owner.
    pub fn is_unsafe_to_share(&self) -> bool {
        let is_strict = self.has("hard") && self.has("lookupcache=none");
        self.is_nfs() && (!is_strict || self.has("nocto") || self.has("softreval"))
    }

    /// Why a dead host may delay a takeover, and the remedy.
    pub fn slow_takeover(&self) -> Option<&'static str> {
        let delegates = || std::fs::read(DIRECTORY_DELEGATIONS).is_ok_and(|it| it == b"Y\n");
        if (self.has("vers=4.1") || self.has("vers=4.2")) && delegates() {
            return Some(
                "this host requests NFS directory delegations, which can block a takeover if it \
                 dies; set the module parameter nfsv4.directory_delegations=0",
            );
        }
        (self.is_nfs() && self.has("vers=4.0")).then_some(
            "NFS 4.0 cannot decline delegations, so a dead host blocks a takeover until its lease \
             ends; mount with vers=4.1 or later, or set fs.leases-enable=0 on the server",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_is_selected() {
        let table = "/dev/vda / ext4 rw 0 0\n\
                     a:/x /mnt/a\\040b nfs rw,hard,vers=3 0 0\n\
                     systemd-1 /mnt/good autofs rw 0 0\n\
                     a:/x /mnt/good nfs4 rw,vers=4.0,hard,lookupcache=none 0 0\n\
                     a:/x /mnt/nocto nfs rw,hard,nocto,lookupcache=none 0 0\n\
                     a:/x /mnt/soft nfs rw,soft,lookupcache=none 0 0\n";
        for (dir, expected) in [
            ("/mnt/goodness", (false, false, false)),
            ("/mnt/a b/data", (true, true, false)),
            ("/mnt/good/data", (true, false, true)),
            ("/mnt/nocto", (true, true, false)),
            ("/mnt/soft", (true, true, false)),
        ] {
            let it = Mount::find(table, Path::new(dir)).unwrap();
            let is_slow = it.slow_takeover().is_some();
            assert_eq!(
                (it.is_nfs(), it.is_unsafe_to_share(), is_slow),
                expected,
                "{dir}"
            );
        }
    }
}
