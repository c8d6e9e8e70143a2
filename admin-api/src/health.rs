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

use crate::access::ShowReasons;
use crate::params::Params;
use crate::problem::Problem;
use crate::provider::Provider;
use crate::views::{Check, Views};

/// Replaces a reason for an unauthorized caller.
const WITHHELD: &str = "reason withheld from unauthorized callers";

/// The message for an unknown name in `?exclude=`.
const UNKNOWN_CHECK: &str = "unknown check, ignored";

/// Adds the check `sign-in`.
struct WithProvider(Arc<dyn Views>, Arc<dyn Provider>);

impl Views for WithProvider {
    fn live(&self) -> Result<(), String> {
        self.0.live()
    }

    fn checks(&self) -> Vec<Check> {
        let mut checks = self.0.checks();
        checks.extend((self.1.problem()).map(|it| Check::degraded("sign-in", Some(it))));
        checks
    }

    fn metrics(&self) -> Result<String, String> {
        self.0.metrics()
    }
}

pub(crate) fn with_provider(
    views: Arc<dyn Views>,
    provider: Option<Arc<dyn Provider>>,
) -> Arc<dyn Views> {
    match provider {
        Some(provider) => Arc::new(WithProvider(views, provider)),
        None => views,
    }
}

pub(crate) async fn livez(
    State(views): State<Arc<dyn Views>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let verbose = Params::read(&uri, &["verbose"])?
        .single("verbose")?
        .is_some();
    match views.live() {
        Ok(()) if verbose => Ok("[+]workers ok\nlive\n".into_response()),
        Ok(()) => Ok("ok".into_response()),
        Err(reason) => Err(Problem::unavailable("Not live", reason)),
    }
}

pub(crate) async fn readyz(
    State(views): State<Arc<dyn Views>>,
    Extension(ShowReasons(show_reasons)): Extension<ShowReasons>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params = Params::read(&uri, &["verbose", "exclude"])?;
    let verbose = params.single("verbose")?.is_some();
    let mut checks = views.checks();
    let unknown: Vec<&str> = params
        .all("exclude")
        .filter(|name| checks.iter().all(|check| check.name != *name))
        .collect();
    checks.retain(|check| params.all("exclude").all(|name| name != check.name));
    if !show_reasons {
        let reasons = checks
            .iter_mut()
            .flat_map(|check| [&mut check.failed, &mut check.degraded]);
        reasons
            .flatten()
            .for_each(|reason| WITHHELD.clone_into(reason));
    }
    let failed: Vec<_> = checks.iter().filter_map(failure_message).collect();
    if verbose {
        let status = if failed.is_empty() {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let list = verbose_report(&checks, &unknown, failed.is_empty());
        return Ok((status, list).into_response());
    }
    if !failed.is_empty() {
        return Err(Problem::unavailable("Not ready", failed.join("; ")));
    }
    let degraded = checks.iter().filter_map(|check| {
        let reason = check.degraded.as_ref()?;
        Some(format!("\n{}: {reason}", check.name))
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

fn failure_message(check: &Check) -> Option<String> {
    let reason = check.failed.as_ref()?;
    Some(format!("{}: {reason}", check.name))
}

fn verbose_report(checks: &[Check], unknown: &[&str], ready: bool) -> String {
    let mut text = String::new();
    for check in checks {
        let line = match (&check.failed, &check.degraded) {
            (None, None) => writeln!(text, "[+]{} ok", check.name),
            (None, Some(reason)) => writeln!(text, "[~]{} degraded: {reason}", check.name),
            (Some(reason), _) => writeln!(text, "[-]{} failed: {reason}", check.name),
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
