//! Reads a table's columns and their types from the catalog.

use store_adapter::postgres::Session;
use tokio_postgres::Error;

use super::values::{Node, SourceForm, Type};
use crate::database::Table;

/// Each column, followed by the types that its type is made of. A domain has its base type.
const TYPES: &str = "WITH RECURSIVE node (path, name, type, modifier) AS (
        SELECT ARRAY[attnum::integer], attname, atttypid, atttypmod FROM pg_attribute
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT path || part.number, part.name, part.type, part.modifier
        FROM node JOIN pg_type t ON t.oid = node.type, LATERAL (
            SELECT 0, node.name, typbasetype, typtypmod WHERE typtype = 'd'
            UNION ALL
            SELECT 0, node.name, typelem, node.modifier WHERE typinput = 'array_in'::regproc
            UNION ALL
            SELECT attnum, attname, atttypid, atttypmod FROM pg_attribute
            WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped
        ) part (number, name, type, modifier))
    SELECT cardinality(path) AS depth, name::text, format_type(type, modifier) AS sql_type,
        (SELECT proname::text FROM pg_proc WHERE oid = typinput) AS input, typdelim,
        CASE type WHEN 'money'::regtype THEN scale(0::money::numeric) ELSE modifier END AS modifier,
        CASE type WHEN 'money'::regtype THEN 0.5::money::text ~ ',5'
            ELSE current_setting('timezone') !~* '^(etc/)?(utc|uct|gmt|zulu)$' END AS is_regional,
        attnotnull, coalesce(attnum = ANY (conkey), false) AS is_key,
        typoutput::text ~ 'citextout$' AS ignores_case,
        attgenerated <> '' AS is_generated, attidentity = 'a' AS is_identity
    FROM node JOIN pg_type t ON t.oid = type
    JOIN pg_attribute ON attrelid = $1 AND attnum = path[1]
    LEFT JOIN pg_constraint ON conrelid = $1 AND contype = 'p' ORDER BY path";

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "a row of the catalog")]
pub(super) struct Column {
    pub(super) name: String,
    /// Its name in the statements and in their JSON.
    pub(super) alias: String,
    pub(super) sql_type: String,
    pub(super) of: Type,
    pub(super) is_key: bool,
    /// Its type is `citext`.
    pub(super) ignores_case: bool,
    pub(super) is_generated: bool,
    /// `GENERATED ALWAYS AS IDENTITY`, which can be inserted but not updated.
    pub(super) is_identity: bool,
    pub(super) is_required: bool,
    pub(super) source_form: Option<SourceForm>,
    pub(super) allows_loss: bool,
}

impl Column {
    /// Whether Debezium's null is rejected where it would replace a large value.
    pub(super) fn doubts_null(&self) -> bool {
        !self.allows_loss && self.of.lacks_placeholder()
    }

    /// A flag for this column, as a shell takes it.
    pub(super) fn flag(&self, flag: &str, suffix: &str) -> String {
        let name = &self.name;
        if name.chars().all(|it| it.is_alphanumeric() || it == '_') {
            return format!("{flag} {name}{suffix}");
        }
        format!("{flag}='{}{suffix}'", name.replace('\'', r"'\''"))
    }
}

/// They may change between transactions.
pub(super) async fn columns(db: &Session, table: &Table) -> Result<Vec<Column>, Error> {
    let statement = db.prepare_cached(TYPES).await?;
    let rows = db.query(&statement, &[&table.oid]).await?;
    let nodes = rows.iter().rev().map(|row| Node {
        depth: row.get("depth"),
        name: row.get("name"),
        sql_type: row.get("sql_type"),
        input: row.get("input"),
        modifier: row.get("modifier"),
        delimiter: row.get::<_, i8>("typdelim").cast_unsigned(),
        is_regional: row.get("is_regional"),
    });
    let types = Type::take_all(&mut nodes.collect(), 1);
    let rows = rows.iter().filter(|it| it.get::<_, i32>("depth") == 1);
    let columns = rows.zip(types).enumerate().map(|(n, (row, of))| Column {
        name: row.get("name"),
        alias: format!("c{n}"),
        sql_type: row.get("sql_type"),
        of,
        is_required: row.get("attnotnull"),
        is_key: row.get("is_key"),
        ignores_case: row.get("ignores_case"),
        is_generated: row.get("is_generated"),
        is_identity: row.get("is_identity"),
        source_form: None,
        allows_loss: false,
    });
    Ok(columns.collect())
}
