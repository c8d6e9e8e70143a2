//! The type and options of a mount. They decide what other hosts see, which one host cannot test.

use std::path::Path;

use crate::commands::health::{Checked, State};

#[allow(
    clippy::disallowed_methods,
    reason = "the mount table is not on the volume"
)]
pub(super) fn check(dir: &Path) -> Checked {
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let (state, reason) = judge(&table, &dir.canonicalize().unwrap_or_default());
    Checked {
        check: "mount".to_owned(),
        state,
        reason: Some(format!("{}: {reason}", dir.display())),
    }
}

fn judge(table: &str, dir: &Path) -> (State, String) {
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((
            fields.next()?.replace("\\040", " "),
            fields.next()?,
            fields.next()?,
        ))
    });
    // Of mounts on one point, the last is the visible one.
    let above = mounts.filter(|(point, ..)| dir.starts_with(point));
    let Some((_, kind, options)) = above.max_by_key(|(point, ..)| point.len()) else {
        return (
            State::Degraded,
            "failed to read the type of the file system".to_owned(),
        );
    };
    let has = |option| options.split(',').any(|one| one == option);
    match kind {
        "nfs" | "nfs4" if !has("hard") || !has("lookupcache=none") || has("nocto") => {
            let why =
                format!("{kind} must be mounted with hard,lookupcache=none and without nocto");
            (State::Failed, why)
        }
        "nfs" | "nfs4" => (
            State::Degraded,
            format!("{kind} is untested, and needs a sync export"),
        ),
        "ext4" | "xfs" | "btrfs" | "zfs" => (State::Ok, format!("{kind}, for brokers on one host")),
        "tmpfs" | "ramfs" => (
            State::Degraded,
            format!("{kind} loses all data at a reboot"),
        ),
        _ => (State::Degraded, format!("{kind} is untested")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_is_judged() {
        let table = "/dev/vda / ext4 rw 0 0\n\
                     a:/x /mnt/a\\040b nfs4 rw,hard,vers=4.2 0 0\n\
                     a:/x /mnt/good nfs4 rw,hard,lookupcache=none 0 0\n\
                     a:/x /mnt/soft nfs rw,soft,lookupcache=none 0 0\n";
        for (dir, state) in [
            ("/mnt/goodness", State::Ok),
            ("/mnt/a b/data", State::Failed),
            ("/mnt/good/data", State::Degraded),
            ("/mnt/soft", State::Failed),
        ] {
            assert_eq!(judge(table, Path::new(dir)).0, state, "{dir}");
        }
    }
}
