//! The startup banner, which shows the operator the store, its durability and the addresses to use.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use gateway::Addresses;
use gateway::boot::StoreKind;
use gateway::config::Config;

use super::logging;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Prints the banner on standard error, or as one log line if the log is machine-readable.
pub(crate) fn show(config: &Config, addresses: &Addresses) {
    if logging::is_machine_readable(config) {
        let listeners = addresses.listeners.iter();
        let listeners: Vec<_> = listeners
            .map(|(name, advertised)| format!("{name}://{advertised}"))
            .collect();
        tracing::info!(
            version = VERSION,
            broker = config.broker_id.0,
            store = config.store.label(),
            durability = config.durability(),
            volume = config.volume_name(),
            kafka = addresses.kafka,
            admin = addresses.admin,
            listeners = listeners.join(","),
            "ready"
        );
        return;
    }
    // The banner is informational, so a failed write is ignored.
    let banner = text(config, addresses);
    io::stderr()
        .write_all(banner.as_bytes())
        .unwrap_or_default();
}

fn text(config: &Config, addresses: &Addresses) -> String {
    let durability = match config.durability() {
        "fsync" => "records are synced to disk before they are acknowledged (flush.policy=fsync)",
        "os" => "acknowledged records survive a process crash, not power loss (flush.policy=os)",
        _ => "none: all data is lost when this process exits",
    };
    let store = match &config.store {
        StoreKind::Sled => format!("sled: in {}", config.data_dir.display()),
        StoreKind::Kv { root } => format!("sled:?layout=kv in {}", root.display()),
        StoreKind::Remote(server) => server.to_string(),
        // `Strict` is a store for tests.
        StoreKind::Memory | StoreKind::Strict { .. } => format!("{}:", config.store.label()),
    };
    let mut text = format!(
        "\nfencepost {VERSION}, broker {}\n  store       {store}\n  durability  {durability}\n",
        config.broker_id.0
    );
    if let StoreKind::Remote(server) = &config.store
        && let Some(archive) = server.archive()
    {
        writeln!(text, "  archive     {archive}").unwrap_or_default();
    }
    if let Ok(Some(state)) = config.broker.settings.state() {
        writeln!(text, "  state       {state}").unwrap_or_default();
    }
    for (name, advertised) in &addresses.listeners {
        // Writing to a string cannot fail.
        let line = writeln!(text, "  {name:<11} advertised as {advertised}");
        line.unwrap_or_default();
    }
    let first = config.listeners.first().map(|listener| &listener.name);
    let bootstrap = first.and_then(|name| addresses.listeners.get(name));
    let bootstrap = bootstrap.unwrap_or(&addresses.kafka);
    let has_tls = config.broker.settings.is_true("admin.tls.enable");
    let admin = format!(
        "http{}://{}",
        if has_tls { "s" } else { "" },
        addresses.admin
    );
    let rest = write!(
        text,
        "  console     {admin}/\n  \
         admin       {admin}/readyz?verbose  {admin}/metrics\n\n  \
         echo hello | kcat -P -b {bootstrap} -t greetings -X enable.idempotence=true\n\n"
    );
    rest.unwrap_or_default();
    text
}
