//! Adds, lists and removes injected faults through the admin API, for `fault` and `drill`.

use gateway_client::admin::Admin;
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::output::{Columns, Failure, Row, joined};

/// An active fault.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActiveFault {
    pub id: u64,
    kind: String,
    pub fired: u64,
    since_ms: i64,
    #[serde(flatten)]
    rule: Map<String, Value>,
}

impl Row for ActiveFault {
    const COLUMNS: Columns<Self> = &[
        ("ID", |it| it.id.to_string()),
        ("KIND", |it| it.kind.clone()),
        ("FIRED", |it| it.fired.to_string()),
        ("RULE", |it| {
            let pairs = it.rule.iter().map(|(key, value)| format!("{key}={value}"));
            joined(pairs, " ")
        }),
    ];
}

/// Adds a fault to one broker.
pub async fn add(admin: &Admin, rule: &impl Serialize) -> Result<ActiveFault, Failure> {
    let body = serde_json::to_string(rule).unwrap_or_default();
    Ok(admin.parse(admin.call(Method::POST, "faults", body).await?)?)
}

pub async fn list(admin: &Admin) -> Result<Vec<ActiveFault>, Failure> {
    Ok(admin.parse(admin.get("faults").await?["faults"].clone())?)
}

pub async fn remove(admin: &Admin, id: u64) -> Result<(), Failure> {
    let path = format!("faults/{id}");
    admin.call(Method::DELETE, &path, String::new()).await?;
    Ok(())
}
