//! The comparison of ACLs, quotas and SCRAM users in `fencepost verify`.

use super::Clusters;
use crate::access::Kind;
use crate::pluralize;
use crate::report::{Level, Report};

pub(super) async fn compare(kind: Kind, clusters: &mut Clusters, report: &mut Report) {
    let left = kind.read(&mut clusters.left.client).await;
    let right = kind.read(&mut clusters.right.client).await;
    let mut add = |level, detail| report.add(level, "cluster", kind.name(), detail);
    let (left, right) = match (left, right) {
        (Ok(left), Ok(right)) => (left, right),
        (Err(reason), _) => return add(Level::Unknown, format!("LEFT: {reason}")),
        (_, Err(reason)) => return add(Level::Unknown, format!("RIGHT: {reason}")),
    };
    if left == right {
        add(Level::Pass, pluralize(left.len(), kind.noun()));
    }
    for (side, only) in [("LEFT", &left - &right), ("RIGHT", &right - &left)] {
        for item in only {
            let detail = format!("only {side} has the {} {item}", kind.noun());
            add(Level::Fail, detail);
        }
    }
}
