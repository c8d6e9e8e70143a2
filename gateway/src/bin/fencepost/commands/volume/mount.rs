//! Rates the type and options of a mount for `fencepost volume check`. They decide what brokers on
//! other hosts see, which a test on one host cannot show.

use std::path::Path;

use store_adapter::volume::posix::Mount;

use crate::commands::health::{CheckResult, State};

pub(super) fn check(dir: &Path, mount: Option<&Mount>) -> CheckResult {
    let unknown = "failed to read the type of the file system".to_owned();
    let (state, reason) = mount.map_or((State::Degraded, unknown), classify);
    CheckResult {
        check: "mount".to_owned(),
        state,
        reason: Some(format!("{}: {reason}", dir.display())),
    }
}

fn classify(mount: &Mount) -> (State, String) {
    let kind = mount.kind.as_str();
    // NFS options with which two brokers could both act as the owner of the same files.
    if mount.is_unsafe_to_share() {
        let options = Mount::NFS_OPTIONS;
        return (
            State::Failed,
            format!("{kind} must be mounted with {options}"),
        );
    }
    // With some NFS settings, a dead host delays the takeover of its files.
    if let Some(reason) = mount.slow_takeover() {
        return (State::Degraded, reason.to_owned());
    }
    match kind {
        _ if mount.is_nfs() => (
            State::Ok,
            format!("{kind}, if the server exports it with sync"),
        ),
        "ext4" | "xfs" | "btrfs" | "zfs" => (State::Ok, format!("{kind}, for brokers on one host")),
        "tmpfs" | "ramfs" => (
            State::Degraded,
            format!("{kind} loses all data at a reboot"),
        ),
        _ => (State::Degraded, format!("{kind} is untested")),
    }
}
