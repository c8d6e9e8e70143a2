//! Stops `--upsert` at a gap that may have held a tombstone, whose row would stay in the table.
//!
//! Compaction keeps a tombstone for `delete.retention.ms` after it has become stable. A gap is
//! therefore harmless if the table has had all stable records at some time within that period.
//!
//! That config may have been lower between two reads of it, so such a gap stays *unchecked* until
//! the table has caught up, and the topic has proved to have every row's key.

use gateway_client::configs;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::{Failure, print_diagnostic};

use super::Applier;
use super::compare::count_orphans;
use super::positions::{Positions, applied};
use crate::chunk::{Offsets, has_reached};
use crate::reader::{bounds, offsets};

const SNAPSHOT_INTERVAL_MS: i64 = 10_000;
/// Kafka's default, for a topic whose configs the client may not read.
const DEFAULT_RETENTION_MS: i64 = 86_400_000;

/// The topic had no stable records after `ends` at this time.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) at_ms: i64,
    pub(super) ends: Offsets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnLoss {
    Stop,
    /// `--reset`, until the table has caught up.
    Warn,
    Warned,
}

#[derive(Debug)]
pub(super) struct Tombstones<'a> {
    applier: &'a Applier<'a>,
    positions: Positions<'a>,
    remote: ClusterClient,
    is_enabled: bool,
    /// The time of the newest snapshot that the table has reached, or 0 if that is unknown.
    complete_ms: i64,
    /// The lowest `delete.retention.ms` seen since then. Raising it brings no tombstone back.
    retention_ms: i64,
    /// When the topic's configs were last read.
    retention_read_ms: i64,
    has_unchecked_gap: bool,
    awaited: Option<Snapshot>,
    on_loss: OnLoss,
}

impl<'a> Tombstones<'a> {
    pub(super) async fn load(
        applier: &'a Applier<'a>,
        positions: Positions<'a>,
        remote: ClusterClient,
        resets: bool,
    ) -> Result<Self, Failure> {
        let mut loaded = Self {
            applier,
            positions,
            remote,
            is_enabled: applier.args.upsert && positions.have_column("has_unchecked_gap").await?,
            complete_ms: 0,
            retention_ms: i64::MAX,
            retention_read_ms: 0,
            has_unchecked_gap: false,
            awaited: Some(applier.startup.clone()),
            on_loss: if resets { OnLoss::Warn } else { OnLoss::Stop },
        };
        if loaded.is_enabled {
            loaded.resume().await?;
        } else if applier.args.upsert {
            print_diagnostic(
                &"warning: failed to upgrade fencepost_apply.positions, so this command cannot \
                  detect lost tombstones; start it once as that table's owner",
            );
        }
        Ok(loaded)
    }

    async fn resume(&mut self) -> Result<(), Failure> {
        let sql = "SELECT coalesce(max(complete_ms), 0), min(retention_ms), \
                coalesce(bool_or(has_unchecked_gap), false) \
            FROM fencepost_apply.positions WHERE relation = $1::oid AND topic = $2";
        let Positions { db, table, topic } = self.positions;
        let saved = db.query_one(sql, &[&table.oid, &topic]).await?;
        self.complete_ms = saved.get(0);
        self.retention_ms = saved.get::<_, Option<i64>>(1).unwrap_or(i64::MAX);
        self.has_unchecked_gap = saved.get(2);
        if self.is_table_empty().await? {
            self.complete_ms = self.applier.startup.at_ms;
        }
        if !self.note_retention().await? {
            print_diagnostic(&format!(
                "warning: failed to read the configs of topic {topic}, so delete.retention.ms \
                 counts as one day; allow DescribeConfigs"
            ));
        }
        self.save().await
    }

    async fn is_table_empty(&self) -> Result<bool, Failure> {
        let sql = format!("SELECT FROM {} LIMIT 1", self.positions.table.name);
        Ok(self.positions.db.execute(&sql, &[]).await? == 0)
    }

    async fn save(&self) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions \
            SET complete_ms = $3, retention_ms = $4, has_unchecked_gap = $5 \
            WHERE relation = $1::oid AND topic = $2";
        let Positions { db, table, topic } = self.positions;
        db.execute(
            sql,
            &[
                &table.oid,
                &topic,
                &self.complete_ms,
                &self.retention_ms,
                &self.has_unchecked_gap,
            ],
        )
        .await?;
        Ok(())
    }

    /// Lowers `retention_ms` to the topic's. Returns whether its configs were readable.
    async fn note_retention(&mut self) -> Result<bool, Failure> {
        let topic = [self.positions.topic.to_owned()];
        let mut found = configs::by_topic(&mut self.remote.client, &topic).await?;
        let all = found.pop_first().and_then(|it| it.1.ok());
        let retention_ms = match &all {
            Some(all) if !configs::is_compacted(all) => Some(i64::MAX),
            Some(all) => configs::value(all, "delete.retention.ms").and_then(|it| it.parse().ok()),
            None => None,
        };
        self.retention_ms = (self.retention_ms).min(retention_ms.unwrap_or(DEFAULT_RETENTION_MS));
        self.retention_read_ms = self.remote.client.now_ms();
        Ok(all.is_some())
    }

    /// Call it before the records around a gap in this partition are committed.
    pub(super) async fn check(&mut self, partition_with_gap: Option<i32>) -> Result<(), Failure> {
        let Some(partition) = partition_with_gap.filter(|_| self.is_enabled) else {
            return Ok(());
        };
        if self.on_loss == OnLoss::Warned || self.is_table_empty().await? {
            return Ok(());
        }
        self.note_retention().await?;
        let behind_ms = self.remote.client.now_ms() - self.complete_ms;
        if behind_ms <= self.retention_ms {
            // An earlier save may have been rolled back with its transaction.
            self.has_unchecked_gap = true;
            return self.save().await;
        }
        let Positions { table, topic, .. } = self.positions;
        let problem = format!(
            "{topic}-{partition} was compacted while {} may have been behind for longer than \
             delete.retention.ms ({}), so it may keep deleted rows",
            table.name, self.retention_ms
        );
        self.save().await?;
        report(&problem, self.on_loss == OnLoss::Stop)?;
        self.on_loss = OnLoss::Warned;
        Ok(())
    }

    /// A lost tombstone leaves a row whose key the topic lacks.
    async fn check_keys(&mut self) -> Result<(), Failure> {
        let Positions { table, topic, .. } = self.positions;
        let problem = format!("{topic} was compacted while the table was behind");
        let name = &table.name;
        if self.on_loss != OnLoss::Stop {
            return report(
                &format!("{problem}, so {name} may keep deleted rows"),
                false,
            );
        }
        print_diagnostic(&format!(
            "{problem}; comparing its keys with those of {name}"
        ));
        let count = Box::pin(count_orphans(self.applier, self.positions)).await?;
        if count == 0 {
            return Ok(());
        }
        let rows = if count == 1 { "row" } else { "rows" };
        let problem = format!(
            "{problem}, and lacks the keys of {count} {rows}, so {name} may keep deleted rows"
        );
        report(&problem, !self.expects_orphans().await?)
    }

    /// Whether rows can lack a record although no tombstone was lost: if they come from another
    /// topic, if keys are not primary keys, or if retention has removed records.
    async fn expects_orphans(&mut self) -> Result<bool, Failure> {
        let Positions { db, table, topic } = self.positions;
        let sources = applied(db).await?;
        let bounds = bounds(&mut self.remote, topic).await?;
        Ok(sources
            .iter()
            .any(|it| it.0.oid == table.oid && it.1 != topic)
            || self.positions.stray().await?.is_some()
            || bounds.iter().any(|it| it.1.start > 0))
    }

    /// Call it between transactions, also while the topic is idle.
    pub(super) async fn note_progress(&mut self) -> Result<(), Failure> {
        if !self.is_enabled {
            return Ok(());
        }
        let at_ms = self.remote.client.now_ms();
        // Where rows without a record are normal, comparing the keys proves no loss.
        if at_ms - self.retention_read_ms >= SNAPSHOT_INTERVAL_MS {
            self.note_retention().await?;
        }
        if self.awaited.is_none() && at_ms - self.complete_ms >= SNAPSHOT_INTERVAL_MS {
            let bounds = bounds(&mut self.remote, self.positions.topic).await?;
            let ends = offsets(&bounds, |it| it.stable);
            self.awaited = Some(Snapshot { at_ms, ends });
        }
        let applied = &self.applier.applied;
        let is_reached = |it: &mut Snapshot| has_reached(&applied.borrow(), Some(&it.ends));
        let Some(reached) = self.awaited.take_if(is_reached) else {
            return Ok(());
        };
        if self.has_unchecked_gap {
            self.check_keys().await?;
            self.has_unchecked_gap = false;
            self.save().await?;
        }
        self.on_loss = OnLoss::Stop;
        if reached.at_ms > self.complete_ms {
            self.complete_ms = reached.at_ms;
            self.retention_ms = i64::MAX;
            self.note_retention().await?;
            self.save().await?;
        }
        Ok(())
    }
}

fn report(problem: &str, stops: bool) -> Result<(), Failure> {
    if stops {
        return Err(Failure::Rejected(format!(
            "{problem}. Create the table again, or pass --reset and then run `table check`"
        )));
    }
    print_diagnostic(&format!("warning: {problem}; run `table check`"));
    Ok(())
}
