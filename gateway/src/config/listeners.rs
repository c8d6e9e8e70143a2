//! `listeners` and `advertised.listeners`, as Kafka reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::settings::{ConfigError, Settings};

/// A listener's bind address and advertised address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The listener name, in upper case.
    pub name: String,
    /// Where to bind.
    pub bind: Endpoint,
    /// The address advertised to clients. Port 0 means the port that the socket was bound to.
    pub advertised: Endpoint,
}

/// A host and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Host name or IP address, without brackets. Empty means all interfaces.
    pub host: String,
    /// Port.
    pub port: u16,
}

const FORM: &str = "a comma-separated list of NAME://HOST:PORT";

/// Parses the listeners. `hostname` is advertised in place of an empty host.
///
/// # Errors
/// The first error that [`validate`] finds.
pub(super) fn listeners(
    settings: &Settings,
    hostname: impl Fn() -> Option<String>,
) -> Result<Vec<ListenerConfig>, ConfigError> {
    let (listeners, errors) = validate(settings, hostname);
    errors.into_iter().next().map_or(Ok(listeners), Err)
}

/// Validates the listeners, and returns the valid ones and all errors. Like Kafka, it rejects
/// malformed entries, duplicate names or ports, a name without a security protocol, and an
/// advertised 0.0.0.0.
pub(super) fn validate(
    settings: &Settings,
    hostname: impl Fn() -> Option<String>,
) -> (Vec<ListenerConfig>, Vec<ConfigError>) {
    let mut errors = Vec::new();
    let controllers = names(&settings.get("controller.listener.names").value);
    let bindings = collect_error(endpoints(settings, "listeners", &controllers), &mut errors);
    let advertised = endpoints(settings, "advertised.listeners", &controllers);
    let advertised = collect_error(advertised, &mut errors);
    let protocols = collect_error(protocols(settings), &mut errors);
    if bindings.is_empty() && errors.is_empty() {
        let allowed = format!("{FORM} with at least one non-controller listener");
        errors.push(settings.invalid_value("listeners", allowed));
    }
    if !errors.is_empty() {
        return (Vec::new(), errors);
    }
    collect_error(check_ports(settings, &bindings), &mut errors);
    let unknown = advertised
        .iter()
        .filter(|(name, _)| !bindings.iter().any(|(known, _)| known == name));
    errors.extend(unknown.map(|(name, _)| {
        settings.invalid_value(
            "advertised.listeners",
            format!("a subset of listeners; {name} is advertised but missing from listeners"),
        )
    }));
    let advertised: BTreeMap<_, _> = advertised.into_iter().collect();
    let mut listeners = Vec::new();
    for (name, bind) in bindings {
        let requested = advertised.get(&name).cloned();
        let requested = requested.unwrap_or_else(|| bind.clone());
        let protocol_check = check_protocol(settings, &name, &protocols);
        match protocol_check
            .and_then(|()| advertised_endpoint(settings, &name, requested, &hostname))
        {
            Ok(advertised) => listeners.push(ListenerConfig {
                name,
                bind,
                advertised,
            }),
            Err(error) => errors.push(error),
        }
    }
    (listeners, errors)
}

/// Derives `listeners` if `advertised.listeners` has names that the default listeners lack. As in
/// Confluent's image, each binds its advertised port on all interfaces. A listener advertised on
/// loopback binds the default listener's host instead, so that it is not exposed by accident.
pub(super) fn derive_from_advertised(settings: &Settings) -> Option<String> {
    let controllers = names(&settings.get("controller.listener.names").value);
    let bindings = endpoints(settings, "listeners", &controllers).ok()?;
    let advertised = endpoints(settings, "advertised.listeners", &controllers).ok()?;
    let is_bound = |name: &String| bindings.iter().any(|(known, _)| known == name);
    if advertised.iter().all(|(name, _)| is_bound(name)) {
        return None;
    }
    let default = &bindings.first()?.1;
    let derived = advertised.iter().map(|(name, Endpoint { host, port })| {
        let address = host.parse::<IpAddr>();
        if host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback()) {
            match &default.host {
                host if host.contains(':') => format!("{name}://[{host}]:{port}"),
                host => format!("{name}://{host}:{port}"),
            }
        } else {
            format!("{name}://:{port}")
        }
    });
    Some(derived.collect::<Vec<_>>().join(","))
}

/// Returns the value, or adds the error to `errors` and returns the default.
fn collect_error<T: Default>(result: Result<T, ConfigError>, errors: &mut Vec<ConfigError>) -> T {
    result.unwrap_or_else(|error| {
        errors.push(error);
        T::default()
    })
}

/// The address to advertise. An empty host becomes this host's name; 0.0.0.0 is rejected.
fn advertised_endpoint(
    settings: &Settings,
    name: &str,
    requested: Endpoint,
    hostname: impl Fn() -> Option<String>,
) -> Result<Endpoint, ConfigError> {
    let port = requested.port;
    match requested.host.as_str() {
        "0.0.0.0" | "::" | "0:0:0:0:0:0:0:0" => {
            let key = match settings.given("advertised.listeners") {
                Some(_) => "advertised.listeners",
                None => "listeners",
            };
            Err(settings.invalid_value(
                key,
                format!(
                    "an address that clients can connect to, but {name} would advertise {}; set \
                     advertised.listeners={name}://HOST:{port}",
                    requested.host
                ),
            ))
        }
        "" => match hostname() {
            Some(host) => Ok(Endpoint { host, port }),
            None => Err(settings.invalid_value(
                "listeners",
                format!("{name}://HOST:{port} with a host, because this machine has no hostname"),
            )),
        },
        _ => Ok(requested),
    }
}

fn endpoints(
    settings: &Settings,
    key: &str,
    controllers: &BTreeSet<String>,
) -> Result<Vec<(String, Endpoint)>, ConfigError> {
    let text = settings.get(key).value;
    let mut endpoints: Vec<(String, Endpoint)> = Vec::new();
    for item in text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        let (name, endpoint) = endpoint(item).ok_or_else(|| settings.invalid_value(key, FORM))?;
        if controllers.contains(&name) {
            continue;
        }
        if endpoints.iter().any(|(known, _)| *known == name) {
            let allowed = format!("a list with unique listener names; {name} is used twice");
            return Err(settings.invalid_value(key, allowed));
        }
        endpoints.push((name, endpoint));
    }
    Ok(endpoints)
}

fn endpoint(item: &str) -> Option<(String, Endpoint)> {
    let (name, address) = item.split_once("://")?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if name.is_empty() || !name.chars().all(is_name) {
        return None;
    }
    Some((name.to_ascii_uppercase(), host_port(address)?))
}

/// Parses `HOST:PORT`.
pub(super) fn host_port(address: &str) -> Option<Endpoint> {
    let (host, port) = address.rsplit_once(':')?;
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host = bracketed.unwrap_or(host);
    let is_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '%' | '.' | '_' | ':');
    if !host.chars().all(is_host) || (bracketed.is_none() && host.contains(':')) {
        return None;
    }
    Some(Endpoint {
        host: host.to_owned(),
        port: port.parse().ok()?,
    })
}

fn check_ports(settings: &Settings, bindings: &[(String, Endpoint)]) -> Result<(), ConfigError> {
    let mut used_ports = BTreeSet::new();
    for (_, endpoint) in bindings {
        // As in Kafka, an IPv4 and an IPv6 address may share a port. A host name may be either.
        let is_v4 = endpoint.host.parse().ok().map(|ip: IpAddr| ip.is_ipv4());
        let mut families = [true, false].into_iter().filter(|v4| is_v4 != Some(!v4));
        if endpoint.port != 0 && !families.all(|v4| used_ports.insert((endpoint.port, v4))) {
            let allowed = format!("a list with unique ports; {} is used twice", endpoint.port);
            return Err(settings.invalid_value("listeners", allowed));
        }
    }
    Ok(())
}

fn names(list: &str) -> BTreeSet<String> {
    let names = list.split(',').map(str::trim);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_ascii_uppercase)
        .collect()
}

pub(super) fn protocols(settings: &Settings) -> Result<BTreeMap<String, String>, ConfigError> {
    let key = "listener.security.protocol.map";
    let text = settings.get(key).value;
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    items
        .map(|item| match item.split_once(':') {
            Some((name, protocol)) => Ok((
                name.trim().to_ascii_uppercase(),
                protocol.trim().to_ascii_uppercase(),
            )),
            None => Err(settings.invalid_value(key, "a comma-separated list of NAME:PROTOCOL")),
        })
        .collect()
}

fn check_protocol(
    settings: &Settings,
    name: &str,
    protocols: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    match protocols.get(name).map(String::as_str) {
        Some("PLAINTEXT" | "SSL" | "SASL_PLAINTEXT" | "SASL_SSL") => Ok(()),
        Some(other) => Err(settings.invalid_value(
            "listener.security.protocol.map",
            format!("a map to PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, but {name} has {other}"),
        )),
        None => Err(settings.invalid_value(
            "listeners",
            format!(
                "a list of listeners with known security protocols, but {name} has none; add \
                 {name}:PLAINTEXT to listener.security.protocol.map"
            ),
        )),
    }
}
