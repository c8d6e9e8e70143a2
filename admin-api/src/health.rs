//! `/livez` and `/readyz`, following the conventions of Kubernetes.
//!
//! `?verbose` lists every check, and `?exclude=NAME` skips one. Any other parameter is an error. As
//! in Kubernetes, an unknown check name is only reported, because a deployment's probes may be
//! older or newer than the broker. A partly failed broker is ready but degraded: taking it out of
//! service would not help the failed part. Only authorized callers see reasons (see
//! `crate::access`).

use std::fmt::Write;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use crate::access::Trusted;
use crate::params::Params;
use crate::problem::Problem;
use crate::views::{Check, Views};

/// Replaces a reason for an unauthorized caller.
const WITHHELD: &str = "reason withheld from unauthorized callers";

/// The message for an unknown name in `?exclude=`.
const UNKNOWN_CHECK: &str = "unknown check, ignored";

pub(crate) async fn livez(
    State(views): State<Arc<dyn Views>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let verbose = Params::read(&uri, &["verbose"])?.one("verbose")?.is_some();
    match views.live() {
        Ok(()) if verbose => Ok("[+]workers ok\nlive\n".into_response()),
        Ok(()) => Ok("ok".into_response()),
        Err(why) => Err(Problem::unavailable("Not live", why)),
    }
}

pub(crate) async fn readyz(
    State(views): State<Arc<dyn Views>>,
    Extension(Trusted(trusted)): Extension<Trusted>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["verbose", "exclude"])?;
    let verbose = params.one("verbose")?.is_some();
    let mut checks = views.checks();
    let unknown: Vec<&str> = params
        .all("exclude")
        .filter(|name| checks.iter().all(|check| check.name != *name))
        .collect();
    checks.retain(|check| params.all("exclude").all(|name| name != check.name));
    if !trusted {
        let reasons = checks
            .iter_mut()
            .flat_map(|check| [&mut check.failed, &mut check.degraded]);
        reasons
            .flatten()
            .for_each(|reason| WITHHELD.clone_into(reason));
    }
    let failed: Vec<_> = checks.iter().filter_map(reason).collect();
    if verbose {
        let status = if failed.is_empty() {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let list = list(&checks, &unknown, failed.is_empty());
        return Ok((status, list).into_response());
    }
    if !failed.is_empty() {
        return Err(Problem::unavailable("Not ready", failed.join("; ")));
    }
    let degraded = checks.iter().filter_map(|check| {
        let why = check.degraded.as_ref()?;
        Some(format!("\n{}: {why}", check.name))
    });
    let degraded: String = degraded.collect();
    let unknown = unknown
        .iter()
        .map(|name| format!("\n{name}: {UNKNOWN_CHECK}"));
    let unknown: String = unknown.collect();
    let body = match degraded.as_str() {
        "" => format!("ok{unknown}"),
        degraded => format!("ok, degraded{degraded}{unknown}"),
    };
    Ok(body.into_response())
}

fn reason(check: &Check) -> Option<String> {
    let why = check.failed.as_ref()?;
    Some(format!("{}: {why}", check.name))
}

fn list(checks: &[Check], unknown: &[&str], ready: bool) -> String {
    let mut text = String::new();
    for check in checks {
        let line = match (&check.failed, &check.degraded) {
            (None, None) => writeln!(text, "[+]{} ok", check.name),
            (None, Some(why)) => writeln!(text, "[~]{} degraded: {why}", check.name),
            (Some(why), _) => writeln!(text, "[-]{} failed: {why}", check.name),
        };
        // Writing to a string cannot fail.
        line.unwrap_or_default();
    }
    for name in unknown {
        writeln!(text, "[?]{name}: {UNKNOWN_CHECK}").unwrap_or_default();
    }
    text.push_str(if ready { "ready\n" } else { "not ready\n" });
    text
}
