//! The group config check of `fencepost verify`.

use gateway_commands::output::Failure;

use super::groups::GroupComparison;
use super::{Clusters, Verify};
use crate::group_configs::{DELIVERY_KEYS, differing, read_both, value};
use crate::report::{Level, Report};

/// A config that affects a share group's deliveries must be equal. Others give notes.
pub(super) async fn compare(
    verify: &Verify,
    clusters: &mut Clusters,
    groups: &GroupComparison,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut names = verify
        .selection
        .configured_groups(&mut clusters.left)
        .await?;
    names.extend(groups.names().cloned());
    for (name, both) in read_both(&mut clusters.left, &mut clusters.right, names).await? {
        let (subject, is_share) = (&format!("group {name}"), groups.is_share(&name));
        let both = match both {
            Ok(both) => both,
            Err(reason) => {
                let level = if is_share {
                    Level::Unknown
                } else {
                    Level::Note
                };
                report.add(level, subject, "configs", format!("not compared: {reason}"));
                continue;
            }
        };
        for key in differing(&both, is_share) {
            let level = if is_share && DELIVERY_KEYS.contains(&key) {
                Level::Fail
            } else {
                Level::Note
            };
            let [left, right] = both.each_ref().map(|it| value(it, key).unwrap_or("unset"));
            let detail = format!("{key} is {left} on LEFT, {right} on RIGHT");
            report.add(level, subject, "configs", detail);
        }
    }
    Ok(())
}
