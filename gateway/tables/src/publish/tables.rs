//! Carries out `--table`, its column filter, and `--resync`.

use gateway_client::remote::ClusterClient;
use gateway_commands::output::{Failure, print_diagnostic};
use store_adapter::postgres::Session;

use super::Publish;
use super::topics::ensure_topic;
use crate::database::{Table, transact};
use crate::reader::bounds;

impl Publish {
    pub(super) async fn open_table(db: &Session, name: &str) -> Result<Table, Failure> {
        let table = Table::open(db, name, None).await?;
        table.check(db, &["SELECT", "TRIGGER"], true).await?;
        Ok(table)
    }

    /// Whether the flags ask for nothing new, so that trouble with their table must not keep a
    /// restarted relay from serving the others.
    async fn is_restart(&self, db: &Session, name: &str) -> Result<bool, Failure> {
        let oid = Table::open(db, name, None).await.ok().map(|it| it.oid);
        let sql = "SELECT FROM fencepost_tables.publications p \
            WHERE topic = $1 AND fencepost_tables.new_filter(p, $2, $3) IS NULL \
            AND ($4::oid IS NULL OR (fencepost_tables.publication_of($4)).id = id)";
        Ok(db
            .execute(
                sql,
                &[&self.topic, &self.columns, &self.exclude_columns, &oid],
            )
            .await?
            > 0)
    }

    pub(super) async fn add_table(
        &self,
        db: &Session,
        remote: &mut ClusterClient,
    ) -> Result<(), Failure> {
        let (Some(name), Some(topic)) = (&self.table, &self.topic) else {
            return Ok(());
        };
        let added = async {
            self.publish(db, remote, &Self::open_table(db, name).await?, topic)
                .await
        };
        match added.await {
            Err(failure) if !self.job.once && self.is_restart(db, name).await? => {
                print_diagnostic(&format!("warning: {failure}"));
                Ok(())
            }
            outcome => outcome,
        }
    }

    async fn publish(
        &self,
        db: &Session,
        remote: &mut ClusterClient,
        table: &Table,
        topic: &str,
    ) -> Result<(), Failure> {
        let is_applied = "SELECT NOT pg_try_advisory_xact_lock_shared(hashtextextended($1, 0))";
        if db
            .query_one_scalar(is_applied, &[&table.apply_lock(topic)])
            .await?
        {
            return Err(table.loop_error(topic));
        }
        // A table that is rejected gets no topic.
        let sql = "SELECT (SELECT partitions FROM fencepost_tables.publications WHERE topic = $2) \
            FROM fencepost_tables.check_table($1::oid, $2)";
        let partitions = self
            .partitions
            .or(db.query_one_scalar(sql, &[&table.oid, &topic]).await?);
        let id = ensure_topic(&mut remote.client, topic, partitions).await?;
        remote.await_partitions(topic, 1, remote.retry()).await?;
        let has_records = bounds(remote, topic)
            .await?
            .iter()
            .any(|(_, it)| it.start < it.end);
        let [columns, excluded] = [&self.columns, &self.exclude_columns].map(|it| {
            if self.topic.as_deref() == Some(topic) {
                it.as_slice()
            } else {
                &[]
            }
        });
        let sql = "SELECT fencepost_tables.publish($1::oid, $2, $3, $4, $5, $6)";
        transact(db, async || {
            db.execute(
                sql,
                &[&table.oid, &topic, &id, &has_records, &columns, &excluded],
            )
            .await
        })
        .await
        .map(drop)
    }

    /// Repairs the table's triggers, and leaves the rest to the working relay. Returns its topic.
    pub(super) async fn request_resync(
        &self,
        db: &Session,
        remote: &mut ClusterClient,
    ) -> Result<Option<String>, Failure> {
        let Some(name) = &self.resync else {
            return Ok(None);
        };
        let table = Self::open_table(db, name).await?;
        let topic: Option<String> = db
            .query_one_scalar(
                "SELECT topic FROM fencepost_tables.publication_of($1::oid)",
                &[&table.oid],
            )
            .await?;
        let topic =
            topic.ok_or_else(|| Failure::Rejected(format!("{} is not published", table.name)))?;
        if let Err(failure) = self.publish(db, remote, &table, &topic).await {
            if self.job.once {
                return Err(failure);
            }
            // The other tables must still be relayed.
            print_diagnostic(&format!(
                "warning: {} is not resynchronized: {failure}",
                table.name
            ));
            return Ok(None);
        }
        transact(db, async || {
            db.execute("SELECT fencepost_tables.request_resync($1)", &[&topic])
                .await
        })
        .await?;
        Ok(Some(topic))
    }
}
