//! `fencepost topic configs`: shows the configs of topics, and the source of each value.

use clap::Args;
use gateway_client::Client;
use gateway_client::configs::{Config, Source, list_for_topics};

use crate::output::{Columns, Failure, Row, or_dash};

/// Arguments of `fencepost topic configs`.
#[derive(Debug, Clone, Args)]
pub(super) struct Configs {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Show all configs, not only the overrides set on the topic
    #[arg(long)]
    all: bool,
}

/// One line of the output table. The wide format appends the `WIDE` columns.
impl Row for Config {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("KEY", |it| it.key.clone()),
        ("VALUE", |it| or_dash(it.value.as_ref())),
        ("SOURCE", |it| it.source.name().to_owned()),
    ];
    const WIDE: Columns<Self> = &[
        ("READ-ONLY", |it| it.read_only.to_string()),
        ("DOCUMENTATION", |it| or_dash(it.documentation.as_ref())),
    ];
}

impl Configs {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<Config>, Failure> {
        // `true` also requests each config's documentation.
        let mut rows = list_for_topics(client, &self.topics, true).await?;
        rows.retain(|row| self.all || row.source == Source::Topic);
        Ok(rows)
    }
}
