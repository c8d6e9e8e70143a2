//! The table `fencepost_apply.positions`, which holds the next offset for each table and partition.

use gateway_client::remote::{Bounds, ClusterClient};
use gateway_commands::output::{Failure, print_diagnostic};
use store_adapter::postgres::Session;
use uuid::Uuid;

use super::upsert::Stray;
use crate::chunk::{Offsets, has_reached};
use crate::database::{Table, has_state, is_readable, transact};

const UNDEFINED_COLUMN: &str = "42703";
const NEEDS_UPGRADE: &str =
    "which fencepost_apply.positions cannot note; start this command once as that table's owner";

/// A `regclass` follows its table through renames and dumps. A recreated table has no offsets.
const INSTALL: &str = "DO $$ BEGIN
        IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'fencepost_apply') THEN
            CREATE SCHEMA fencepost_apply;
        END IF;
        IF to_regclass('fencepost_apply.positions') IS NULL THEN
            CREATE TABLE fencepost_apply.positions (
                relation regclass, topic text, partition integer, topic_id uuid NOT NULL,
                next_offset bigint NOT NULL, PRIMARY KEY (relation, topic, partition));
        END IF;
        IF NOT EXISTS (SELECT FROM pg_attribute WHERE attname = 'has_unchecked_gap'
                AND attrelid = 'fencepost_apply.positions'::regclass) THEN
            BEGIN
                ALTER TABLE fencepost_apply.positions
                    ADD IF NOT EXISTS last_offset bigint, ADD IF NOT EXISTS last_checksum bigint,
                    ADD IF NOT EXISTS stray_offset bigint, ADD IF NOT EXISTS forms text[],
                    ADD IF NOT EXISTS complete_ms bigint, ADD IF NOT EXISTS retention_ms bigint,
                    ADD has_unchecked_gap boolean;
            EXCEPTION WHEN insufficient_privilege OR lock_not_available THEN NULL;
            END;
        END IF;
    END $$;
    DELETE FROM fencepost_apply.positions
    WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = relation)";

pub(super) async fn install(db: &Session) -> Result<(), Failure> {
    transact(db, async || db.batch_execute(INSTALL).await).await
}

/// Each applied table with its topic.
pub(super) async fn applied(db: &Session) -> Result<Vec<(Table, String)>, Failure> {
    if !is_readable(db, "fencepost_apply.positions").await? {
        return Ok(Vec::new());
    }
    let sql = "SELECT DISTINCT oid, relation::text, topic \
        FROM fencepost_apply.positions JOIN pg_class ON oid = relation ORDER BY 3, 2";
    let rows = db.query(sql, &[]).await?;
    Ok(rows
        .iter()
        .map(|it| {
            (
                Table {
                    oid: it.get(0),
                    name: it.get(1),
                },
                it.get(2),
            )
        })
        .collect())
}

/// The offsets from `saved` to the last stable ones.
pub(super) fn lag(saved: &Offsets, bounds: &[(i32, Bounds)]) -> i64 {
    bounds
        .iter()
        .map(|(partition, it)| (it.stable - saved.get(partition).unwrap_or(&0)).max(0))
        .sum()
}

/// Why reading cannot continue from a saved offset.
pub(super) fn obstacle(
    is_same_topic: bool,
    is_rewritten: bool,
    offset: i64,
    Bounds { start, end, .. }: Bounds,
) -> Option<String> {
    if !is_same_topic {
        Some("the topic was created again, or is in another cluster".to_owned())
    } else if is_rewritten {
        Some(format!(
            "records before the saved offset {offset} were replaced, as after a restore"
        ))
    } else if offset < start {
        Some(format!(
            "retention removed offsets {offset} to {} before they were applied",
            start - 1
        ))
    } else {
        (offset > end).then(|| format!("it ends at {end}, before the saved offset {offset}"))
    }
}

/// The positions of one table in one topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Positions<'a> {
    pub(super) db: &'a Session,
    pub(super) table: &'a Table,
    pub(super) topic: &'a str,
}

impl Positions<'_> {
    /// The saved offsets, and the ID of their topic.
    pub(super) async fn load(self) -> Result<(Offsets, Option<Uuid>), Failure> {
        let sql = "SELECT partition, next_offset, topic_id FROM fencepost_apply.positions \
                   WHERE relation = $1::oid AND topic = $2";
        let rows = self.db.query(sql, &[&self.table.oid, &self.topic]).await?;
        let offsets = rows.iter().map(|it| (it.get(0), it.get(1))).collect();
        Ok((offsets, rows.first().map(|it| it.get(2))))
    }

    /// Only the table's owner can add the columns of later formats.
    pub(super) async fn have_column(self, name: &str) -> Result<bool, Failure> {
        let sql = "SELECT FROM pg_attribute \
            WHERE attrelid = 'fencepost_apply.positions'::regclass AND attname = $1";
        Ok(self.db.execute(sql, &[&name]).await? > 0)
    }

    /// Whether the saved offsets belong to this topic, and have reached its `ends`.
    pub(super) async fn have_reached(
        self,
        topic_id: Uuid,
        ends: Option<&Offsets>,
    ) -> Result<bool, Failure> {
        let (saved, saved_id) = self.load().await?;
        Ok(saved_id == Some(topic_id) && has_reached(&saved, ends))
    }

    /// Checks the saved offsets against the topic, and saves those to continue from. A table
    /// without any starts at `initial`, or else at the earliest records.
    pub(super) async fn resume(
        self,
        remote: &ClusterClient,
        bounds: &[(i32, Bounds)],
        initial: &Offsets,
        resets: bool,
    ) -> Result<Offsets, Failure> {
        let ((saved, saved_id), mut offsets) = (self.load().await?, Offsets::new());
        let topic_id = remote.cluster.topic_id(self.topic);
        let rewritten = Box::pin(self.rewritten(remote, bounds)).await?;
        let is_same_topic = saved_id.is_none_or(|it| it == topic_id);
        for &(partition, bounds) in bounds {
            // A partition that was added later must be read whole.
            let first = if saved.is_empty() { bounds.start } else { 0 };
            let mut offset = saved
                .get(&partition)
                .or(initial.get(&partition))
                .copied()
                .unwrap_or(first);
            let is_rewritten = rewritten.contains(&partition);
            if let Some(obstacle) = obstacle(is_same_topic, is_rewritten, offset, bounds) {
                let problem = format!("{}-{partition}: {obstacle}", self.topic);
                offset = bounds.start;
                if !resets {
                    let advice = format!("To continue from offset {offset}, pass --reset");
                    return Err(Failure::Rejected(format!("{problem}. {advice}")));
                }
                print_diagnostic(&format!(
                    "warning: {problem}; continuing from offset {offset}"
                ));
            }
            offsets.insert(partition, offset);
        }
        let sql = "WITH stale AS (
                DELETE FROM fencepost_apply.positions
                WHERE relation = $1::oid AND topic = $2
                    AND topic_id <> $3 AND partition <> ALL ($4))
            INSERT INTO fencepost_apply.positions
            SELECT $1::oid, $2, unnest($4::integer[]), $3, unnest($5::bigint[])
            ON CONFLICT (relation, topic, partition)
            DO UPDATE SET topic_id = excluded.topic_id, next_offset = excluded.next_offset";
        let (partitions, next): (Vec<i32>, Vec<i64>) = offsets.iter().unzip();
        self.db
            .execute(
                sql,
                &[&self.table.oid, &self.topic, &topic_id, &partitions, &next],
            )
            .await?;
        Ok(offsets)
    }

    pub(super) async fn remove(self) -> Result<(), Failure> {
        let sql = "DELETE FROM fencepost_apply.positions WHERE relation = $1::oid AND topic = $2";
        self.db
            .execute(sql, &[&self.table.oid, &self.topic])
            .await?;
        Ok(())
    }

    /// An applied record whose key was not its row's primary key. Format 3 has that column.
    pub(super) async fn stray(self) -> Result<Option<Stray>, Failure> {
        let sql = "SELECT partition, at FROM fencepost_apply.positions p,
                CAST(to_jsonb(p.*) ->> 'stray_offset' AS bigint) at
            WHERE relation = $1::oid AND topic = $2 AND at IS NOT NULL LIMIT 1";
        let statement = self.db.prepare_cached(sql).await?;
        let row = self
            .db
            .query_opt(&statement, &[&self.table.oid, &self.topic])
            .await?;
        Ok(row.map(|it| Stray {
            partition: it.get(0),
            offset: it.get(1),
        }))
    }

    /// Saves it in the open transaction.
    pub(super) async fn remember_stray(self, stray: Stray) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions SET stray_offset = $4 \
            WHERE relation = $1::oid AND topic = $2 AND partition = $3";
        let Self { db, table, topic } = self;
        let Stray { partition, offset } = stray;
        match db
            .execute(sql, &[&table.oid, &topic, &partition, &offset])
            .await
        {
            Err(error) if has_state(&error, &[UNDEFINED_COLUMN]) => {
                Err(Failure::Rejected(format!(
                    "the key of offset {offset} of {topic}-{partition} is not its row's primary \
                     key, {NEEDS_UPGRADE}"
                )))
            }
            Err(error) => Err(error.into()),
            Ok(_) => {
                print_diagnostic(&format!(
                    "warning: the key of offset {offset} of {topic}-{partition} is not its row's \
                     primary key, so later tombstones need --trust-tombstones"
                ));
                Ok(())
            }
        }
    }

    /// The forms with which the table was applied last. Format 4 has that column.
    pub(super) async fn forms(self) -> Result<Vec<String>, Failure> {
        let sql = "SELECT DISTINCT form FROM fencepost_apply.positions p,
                jsonb_array_elements_text(nullif(to_jsonb(p.*) -> 'forms', 'null')) form
            WHERE relation = $1::oid AND topic = $2 ORDER BY 1";
        let rows = self.db.query(sql, &[&self.table.oid, &self.topic]).await?;
        Ok(rows.iter().map(|it| it.get(0)).collect())
    }

    pub(super) async fn remember_forms(self, forms: &[&str]) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions SET forms = $3 \
            WHERE relation = $1::oid AND topic = $2";
        let Self { db, table, topic } = self;
        match db.execute(sql, &[&table.oid, &topic, &forms]).await {
            Err(error) if has_state(&error, &[UNDEFINED_COLUMN]) => Err(Failure::Rejected(
                format!("a flag says what values mean, {NEEDS_UPGRADE}"),
            )),
            outcome => Ok(outcome.map(drop)?),
        }
    }

    /// Moves offsets in the open transaction, if the table of this name still has the `old` ones.
    pub(super) async fn advance(self, old: &Offsets, new: &Offsets) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions SET next_offset = m.later
            FROM unnest($3::integer[], $4::bigint[], $5::bigint[]) m (number, earlier, later)
            WHERE relation = $1::text::regclass AND topic = $2
                AND partition = m.number AND next_offset = m.earlier";
        let (partitions, later): (Vec<i32>, Vec<i64>) = new.iter().unzip();
        let earlier: Vec<_> = new.keys().map(|it| old.get(it)).collect();
        let (statement, name) = (self.db.prepare_cached(sql).await?, &self.table.name);
        let count = self
            .db
            .execute(
                &statement,
                &[name, &self.topic, &partitions, &earlier, &later],
            )
            .await?;
        if count == new.len() as u64 {
            return Ok(());
        }
        Err(Failure::Rejected(format!(
            "{name} was replaced, or its saved offsets were changed"
        )))
    }
}
