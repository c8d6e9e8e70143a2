//! Sends the sealed batch, and deals with the records that the broker rejects. It reads a page at a
//! time, so that the database never waits for the broker.

use gateway_client::batch_builder::Header;
use gateway_commands::output::{Failure, print_diagnostic};
use store_adapter::postgres::Session;
use tokio_postgres::Row;

use super::producer::{Defect, DeliveryError};
use super::relay::Relay;

/// A larger value is not read into memory.
const VALUE_LEN_MAX: i32 = 32 << 20;

/// The ID of a row of a first copy, which is not in the outbox.
const COPY_ID: i64 = 0;

fn records_sql(from: &str) -> String {
    format!(
        "SELECT id, topic, key, CASE WHEN length(value) <= {VALUE_LEN_MAX} THEN value END,
            length(value) > {VALUE_LEN_MAX} OR value = fencepost_tables.too_large(),
            fencepost_tables.header_bytes(headers),
            floor(date_part('epoch', created_at) * 1000)::bigint
        FROM {from}"
    )
}

pub(super) const LIFT_HOLDS: &str = "UPDATE fencepost_tables.holds SET is_lifted = true";
const PAGE: &str = "unnest($1::bigint[], $2::bigint[], $3::bigint[])
    WITH ORDINALITY r (number, low, high, rank),
    LATERAL (
        SELECT * FROM ONLY fencepost_tables.outbox
        WHERE xact = number::text::xid8 AND id BETWEEN low AND high ORDER BY id
    ) o ORDER BY rank, id";
const CHUNK: &str = "fencepost_tables.chunk(),
    (VALUES (0::bigint, NULL::jsonb, now())) t (id, headers, created_at)";

impl Relay<'_> {
    pub(super) async fn send(
        &mut self,
        db: &Session,
        position: &str,
        has_chunk: bool,
    ) -> Result<(), DeliveryError> {
        let pages = db
            .prepare_cached("TABLE fencepost_tables.sealed_pages")
            .await?;
        let (read, mut count) = (db.prepare_cached(&records_sql(PAGE)).await?, 0);
        for page in db.query(&pages, &[]).await? {
            let [xacts, lows, highs]: [Vec<i64>; 3] = [0, 1, 2].map(|it| page.get(it));
            count += self
                .push(&db.query(&read, &[&xacts, &lows, &highs]).await?)
                .await?;
        }
        if has_chunk {
            count += self
                .push(&db.query(&records_sql(CHUNK), &[]).await?)
                .await?;
        }
        let topic = self.position_topic.clone();
        self.producer()?.commit(&topic, position).await?;
        (self.records, self.restamps) = (self.records + count, false);
        Ok(())
    }

    async fn push(&mut self, rows: &[Row]) -> Result<u64, DeliveryError> {
        let (restamps, producer) = (self.restamps, self.producer()?);
        let copy_headers = [(b"fencepost.copy".to_vec(), Some(b"true".to_vec()))];
        let mut headers = Vec::<Header>::new();
        for row in rows {
            let id = row.get(0);
            if row.get::<_, Option<bool>>(4) == Some(true) {
                let reason = Failure::Rejected("its value exceeds 32 MiB".to_owned());
                return Err(DeliveryError::Record(id, Defect::Size, reason));
            }
            let mut fields = row
                .get::<_, Option<Vec<Option<Vec<u8>>>>>(5)
                .into_iter()
                .flatten();
            headers.clear();
            headers.extend(std::iter::from_fn(|| {
                Some((fields.next()??, fields.next()?))
            }));
            let headers: &[Header] = if id == COPY_ID {
                &copy_headers
            } else {
                &headers
            };
            producer
                .push(
                    (id, row.get(1)),
                    (row.get(2), row.get(3)),
                    headers,
                    (!restamps).then(|| row.get(6)),
                )
                .await?;
        }
        Ok(rows.len() as u64)
    }

    /// Lifts the holds whose records the broker now accepts, or that were deleted. It aborts those
    /// attempts, which spares it from moving the whole backlog for each.
    pub(super) async fn retry_holds(&mut self, db: &Session) -> Result<(), Failure> {
        let sql = "SELECT rejected FROM fencepost_tables.holds WHERE rejected IS NOT NULL";
        for id in db.query_scalar::<i64, _>(sql, &[]).await? {
            let record = db
                .query(&records_sql("fencepost_tables.held WHERE id = $1"), &[&id])
                .await?;
            let sent = async {
                self.push(&record).await?;
                self.producer()?.flush().await
            };
            if let Ok(()) | Err(DeliveryError::Record(_, Defect::Timestamp, _)) = sent.await {
                db.batch_execute(LIFT_HOLDS).await?;
            }
            self.begin(db).await?;
        }
        Ok(())
    }

    /// Takes an undeliverable record out of the sealed batch, with those that share its defect.
    pub(super) async fn set_aside(
        &mut self,
        db: &Session,
        id: i64,
        defect: Defect,
        cause: &str,
    ) -> Result<(), Failure> {
        if matches!(defect, Defect::Timestamp) && !std::mem::replace(&mut self.restamps, true) {
            print_diagnostic(&format!(
                "warning: {cause}; this batch gets the present time"
            ));
            return Ok(());
        }
        if id == COPY_ID {
            return Ok(db
                .batch_execute("SELECT fencepost_tables.move_chunk_to_outbox()")
                .await?);
        }
        let record = format!("failed to deliver id {id} of fencepost_tables.outbox: {cause}");
        let is_final = !matches!(defect, Defect::Unavailable);
        let Some(table) = self.dead_letters.as_ref().filter(|_| is_final) else {
            let advice = if is_final {
                ". Remove the cause, or restart with --dead-letter TABLE"
            } else {
                ""
            };
            return Ok(db
                .execute(
                    "SELECT fencepost_tables.hold($1, $2)",
                    &[&id, &(record + advice)],
                )
                .await
                .map(drop)?);
        };
        let is_alike = match defect {
            Defect::Topic => "true",
            Defect::Timestamp | Defect::Unavailable => "false",
            Defect::Size => {
                "o.value <> fencepost_tables.too_large() AND length(s.value) >= length(o.value) \
                 AND s.headers IS NOT DISTINCT FROM o.headers \
                 AND coalesce(length(s.key), 0) >= coalesce(length(o.key), 0)"
            }
            // A compacted topic needs keys.
            Defect::Content => "s.key IS NULL AND o.key IS NULL",
        };
        let insert = table.insert_dead_letters(
            "SELECT topic, NULL, NULL, created_at, key, value, headers, $2 FROM moved ORDER BY id",
        );
        let sql = format!(
            "WITH moved AS (
                DELETE FROM fencepost_tables.sealed_records s USING fencepost_tables.outbox o
                WHERE o.id = $1 AND s.topic = o.topic AND (s.id = o.id OR {is_alike}) RETURNING s.*
            ), gap AS (
                INSERT INTO fencepost_tables.gaps (topic, reason)
                SELECT DISTINCT topic, 'had a change moved to the dead letters'
                FROM moved JOIN fencepost_tables.publications USING (topic)
            ) {insert}"
        );
        let count = db.execute(&sql, &[&id, &cause]).await?;
        print_diagnostic(&format!(
            "warning: {record}; records moved to {}: {count}",
            table.name
        ));
        Ok(())
    }
}
