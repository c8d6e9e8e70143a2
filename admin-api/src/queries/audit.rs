//! Paginates the audit log of admin actions. Each broker keeps its own log in memory, so a page for
//! the cluster is merged from one page per broker.

use axum::http::Uri;

use super::remote::Query;
use crate::app::App;
use crate::model::{Audit, AuditEntry, Source};
use crate::params::{Page, Params, SortKey};
use crate::problem::Problem;

/// The log of the whole cluster.
pub(crate) async fn merged(app: &App, uri: &Uri) -> Result<Audit, Problem> {
    let mut audit = local(app, uri)?;
    let (responses, missing) = app
        .query_peers::<Audit>(Query::Audit(uri.to_string()))
        .await;
    let mut page = page(uri)?;
    page.merge(audit.entries, audit.next_page_token.is_some(), key);
    for response in responses {
        audit.forgotten += response.forgotten;
        page.merge(response.entries, response.next_page_token.is_some(), key);
    }
    (audit.entries, audit.next_page_token) = page.finish("audit");
    audit.missing_brokers = missing;
    Ok(audit)
}

/// The requested page of this broker's log.
pub(crate) fn local(app: &App, uri: &Uri) -> Result<Audit, Problem> {
    let mut page = page(uri)?;
    // Entries name their broker only if the cluster has ever had several live brokers.
    let is_shared = app
        .gateway
        .cluster()
        .is_some_and(|it| it.node().is_shared());
    let evicted_count = app.audit.visit(|entry| {
        let mut entry = entry.clone();
        entry.broker = is_shared.then(|| app.gateway.broker());
        page.offer(key(&entry), || entry);
    });
    let (entries, next_page_token) = page.finish("audit");
    Ok(Audit {
        source: Source::owner(&*app.gateway),
        entries,
        forgotten: evicted_count,
        next_page_token,
        missing_brokers: Vec::new(),
    })
}

fn page(uri: &Uri) -> Result<Page<AuditEntry>, Problem> {
    let params = Params::read(uri, &["page_size", "page_token"])?;
    Ok(Page::new(params.page("audit")?))
}

/// Newest first. Each broker numbers its own entries, so a cluster's are ordered by time.
fn key(entry: &AuditEntry) -> SortKey {
    match entry.broker {
        Some(broker) => SortKey(
            -entry.at_ms,
            format!("{:020} {broker}", u64::MAX - entry.seq),
        ),
        None => SortKey(
            i64::try_from(entry.seq).map_or(i64::MIN, |seq| -seq),
            String::new(),
        ),
    }
}
