//! Log targets are module paths. A filter that names a module's former path still selects it.

/// Former and current paths of the modules that log.
const MOVED: [(&str, &str); 12] = [
    ("fencepost::command", "fencepost::serve"),
    ("gateway::admin", "gateway::app::admin"),
    ("gateway::boot", "gateway::app::boot"),
    ("gateway::gateway", "gateway::app::gateway"),
    ("gateway::starting", "gateway::app::starting"),
    ("gateway::connection", "gateway::net::connection"),
    ("gateway::server", "gateway::net::server"),
    ("gateway::txns", "gateway::broker::txns"),
    ("store_adapter::journal", "store_adapter::backends::journal"),
    ("store_adapter::kv", "store_adapter::backends::kv"),
    (
        "coordinator::service::cluster::fence_files",
        "coordinator::service::cluster::files::fences",
    ),
    (
        "coordinator::service::cluster::queue_files",
        "coordinator::service::cluster::files::queues",
    ),
];

/// The journal's modules that log: the former name in `store_adapter::journal`, and the current
/// path in `store_adapter::backends`.
const MOVED_IN_JOURNAL: [(&str, &str); 15] = [
    ("failing", "journal::read::errors"),
    ("index", "journal::recovery::local_index"),
    ("keeper", "journal::write::housekeeping"),
    ("queue", "embedded::queue"),
    ("reader", "journal::read::reader"),
    ("read", "journal::recovery::file_scan"),
    ("recovery", "journal::recovery::open_shard"),
    ("rewrite", "journal::reclaim::rewriter"),
    ("roll", "journal::write::roll"),
    ("scan", "journal::recovery::scanner"),
    ("sift", "journal::reclaim::compaction"),
    ("sled_index", "journal::recovery::sled_index"),
    ("sources", "journal::recovery::source_files"),
    ("through", "journal::read::bulk"),
    ("writer", "journal::write::writer"),
];

/// `directive` with the current path, if it names one of [`MOVED_IN_JOURNAL`].
fn in_journal(directive: &str) -> Option<String> {
    let name = directive
        .trim_start()
        .strip_prefix("store_adapter::journal::")?;
    let (name, rest) = name.split_at(name.find(['=', '[']).unwrap_or(name.len()));
    let (_, current) = MOVED_IN_JOURNAL
        .iter()
        .find(|(former, _)| *former == name.trim_end())?;
    Some(format!("store_adapter::backends::{current}{rest}"))
}

/// `filter` with each former path replaced by the current one.
pub(super) fn with_current_paths(filter: &str) -> String {
    let current = |directive: &str| {
        let moved = MOVED.iter().find_map(|(former, current)| {
            let rest = directive.trim_start().strip_prefix(former)?;
            Some(format!("{current}{rest}"))
        });
        in_journal(directive)
            .or(moved)
            .unwrap_or_else(|| directive.to_owned())
    };
    filter.split(',').map(current).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_former_paths_are_replaced() {
        assert_eq!(
            with_current_paths("warn,store_adapter::journal::scan=debug,gateway::broker=off"),
            "warn,store_adapter::backends::journal::recovery::scanner=debug,\
             gateway::broker=off"
        );
        assert_eq!(
            with_current_paths("store_adapter::journal=info,store_adapter::journal::reader"),
            "store_adapter::backends::journal=info,store_adapter::backends::journal::read::reader"
        );
    }
}
