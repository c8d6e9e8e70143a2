//! Log targets are module paths. A filter that names a module's former path still selects it.

/// Former and current paths of the modules that log.
const MOVED: [(&str, &str); 13] = [
    ("fencepost::command", "fencepost::serve"),
    ("gateway::admin", "gateway::app::admin"),
    ("gateway::app::inspector", "gateway_inspector"),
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

/// Modules that were renamed after those moves: how the former and the current path end.
const RENAMED: [(&str, &str); 22] = [
    ("journal::failing", "journal::read::errors"),
    ("journal::index", "journal::recovery::local_index"),
    ("journal::keeper", "journal::write::housekeeping"),
    ("journal::queue", "embedded::queue"),
    ("journal::reader", "journal::read::reader"),
    ("journal::rewrite", "journal::reclaim::rewriter"),
    ("journal::roll", "journal::write::roll"),
    ("journal::scan", "journal::recovery::scanner"),
    ("journal::sift", "journal::reclaim::compaction"),
    ("journal::sled_index", "journal::recovery::sled_index"),
    ("journal::sources", "journal::recovery::source_files"),
    ("journal::through", "journal::read::bulk"),
    ("journal::writer", "journal::write::writer"),
    ("postgres::rounds", "postgres::commits"),
    ("backends::shards", "backends::embedded::shards"),
    ("cluster::damage", "cluster::corruption"),
    ("cluster::standing", "cluster::node_state"),
    ("fences::keeper", "fences::worker"),
    ("groups::losing", "groups::unload"),
    ("service::txns::passes", "service::txns::background"),
    ("broker::txns::passes", "broker::txns::tasks"),
    ("compaction::reading", "compaction::scanner"),
];

/// `filter` with each former path replaced by the current one.
pub(super) fn with_current_paths(filter: &str) -> String {
    let current = |directive: &str| {
        let (path, rest) =
            directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        if path.trim() == "gateway::app" {
            return format!("gateway_inspector{rest},{directive}");
        }
        let moved = MOVED.iter().find_map(|(former, current)| {
            let tail = path.trim_start().strip_prefix(former)?;
            Some(format!("{current}{tail}"))
        });
        let path = moved.as_deref().unwrap_or(path);
        let renamed = RENAMED.iter().find_map(|(former, current)| {
            let head = path.trim_end().strip_suffix(former)?;
            Some(format!("{head}{current}"))
        });
        format!("{}{rest}", renamed.as_deref().unwrap_or(path))
    };
    filter.split(',').map(current).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_former_paths_are_replaced() {
        let both = "gateway_inspector=off,gateway::app=off";
        assert_eq!(with_current_paths("gateway::app=off"), both);
        assert_eq!(
            with_current_paths("warn,store_adapter::journal::scan=debug,gateway::broker=off"),
            "warn,store_adapter::backends::journal::recovery::scanner=debug,\
             gateway::broker=off"
        );
        assert_eq!(
            with_current_paths("store_adapter::journal=info,store_adapter::journal::reader"),
            "store_adapter::backends::journal=info,store_adapter::backends::journal::read::reader"
        );
        assert_eq!(
            with_current_paths("gateway::txns::passes=debug,gateway::broker::txns::passes"),
            "gateway::broker::txns::tasks=debug,gateway::broker::txns::tasks"
        );
    }
}
