//! Paginates the audit log of admin actions. Each broker keeps its own log in memory, so a page for
//! the cluster is merged from one page per broker.

use axum::http::Uri;

use super::remote::Query;
use crate::app::App;
use crate::model::{Audit, AuditEntry, Source};
use crate::params::{Key, Page, Params};
use crate::problem::Problem;

/// The log of the whole cluster.
pub(crate) async fn merged(app: &App, uri: &Uri) -> Result<Audit, Problem> {
    let mut audit = local(app, uri)?;
    let (parts, missing) = app
        .query_peers::<Audit>(Query::Audit(uri.to_string()))
        .await;
    let mut page = page(uri)?;
    page.add(audit.entries, audit.next_page_token.is_some(), key);
    for part in parts {
        audit.forgotten += part.forgotten;
        page.add(part.entries, part.next_page_token.is_some(), key);
    }
    (audit.entries, audit.next_page_token) = page.take("audit");
    audit.missing_brokers = missing;
    Ok(audit)
}

/// The requested page of this broker's log.
pub(crate) fn local(app: &App, uri: &Uri) -> Result<Audit, Problem> {
    let mut page = page(uri)?;
    // Entries name their broker only if the cluster has ever had several live brokers.
    let is_shared = app.txns.cluster().is_some_and(|it| it.node().is_shared());
    let forgotten = app.audit.visit(|entry| {
        let mut entry = entry.clone();
        entry.broker = is_shared.then(|| app.txns.broker());
        page.offer(key(&entry), || entry);
    });
    let (entries, next_page_token) = page.take("audit");
    Ok(Audit {
        source: Source::owner(&*app.txns),
        entries,
        forgotten,
        next_page_token,
        missing_brokers: Vec::new(),
    })
}

fn page(uri: &Uri) -> Result<Page<AuditEntry>, Problem> {
    let params = Params::read(uri, &["page_size", "page_token"])?;
    Ok(Page::new(params.page("audit")?))
}

/// Newest first. Each broker numbers its own entries, so a cluster's are ordered by time.
fn key(entry: &AuditEntry) -> Key {
    match entry.broker {
        Some(broker) => Key(
            -entry.at_ms,
            format!("{:020} {broker}", u64::MAX - entry.seq),
        ),
        None => Key(
            i64::try_from(entry.seq).map_or(i64::MIN, |seq| -seq),
            String::new(),
        ),
    }
}
