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

/// `filter` with each former path replaced by the current one.
pub(super) fn with_current_paths(filter: &str) -> String {
    let current = |directive: &str| {
        let moved = MOVED.iter().find_map(|(former, current)| {
            let rest = directive.trim_start().strip_prefix(former)?;
            Some(format!("{current}{rest}"))
        });
        moved.unwrap_or_else(|| directive.to_owned())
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
            "warn,store_adapter::backends::journal::scan=debug,gateway::broker=off"
        );
    }
}
