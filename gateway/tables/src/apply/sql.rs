//! The statements of `--upsert`. $1 and $3 are the JSON arrays of a run's keys to delete and rows
//! to upsert. $2 and $4 are the numbers of their records. No I/O.

use gateway_commands::output::joined;

use super::upsert::Column;
use crate::database::quote;

impl Column {
    fn is_hstore(&self) -> bool {
        self.sql_type.trim_end_matches("[]").rsplit('.').next() == Some("hstore")
    }

    /// The column's value, from field `number` of a record set.
    fn value(&self, number: usize) -> String {
        let (field, sql_type) = (format!("c{number}"), self.sql_type.as_str());
        let hstore = |sql_type: &str, json: &str| {
            format!(
                "(SELECT coalesce({sql_type}(array_agg(key), array_agg(value)), '') \
                 FROM json_each_text({json}) HAVING {json} IS NOT NULL)"
            )
        };
        if let Some(element) = sql_type.strip_suffix("[]").filter(|_| self.is_hstore()) {
            format!(
                "(SELECT ARRAY(SELECT {} FROM json_array_elements_text({field}) a (e)) \
                 WHERE {field} IS NOT NULL)",
                hstore(element, "e::json")
            )
        } else if self.is_hstore() {
            hstore(sql_type, &field)
        } else if self.is_required && ["json", "jsonb"].contains(&sql_type) {
            format!("coalesce({field}, 'null')")
        } else {
            field
        }
    }
}

/// Joins the results of `each`, which gets a column's number, its quoted name and the column.
fn list(columns: &[&Column], each: fn(usize, &str, &Column) -> String) -> String {
    let items = (columns.iter().enumerate()).map(|(n, it)| each(n, &quote(&it.name), it));
    items.collect::<Vec<_>>().join(", ")
}

fn record_set(parameter: u8, columns: &[&Column]) -> String {
    let definitions = list(columns, |_, name, it| {
        let sql_type = if it.is_hstore() { "json" } else { &it.sql_type };
        format!("{name} {sql_type}")
    });
    format!("json_to_recordset(${parameter}::json) AS ({definitions})")
}

/// Deletes the rows whose keys are in the JSON array $1.
pub(super) fn delete_sql(table: &str, columns: &[Column]) -> String {
    let key = key_columns(columns);
    let (names, keys) = (names(&key), record_set(1, &key));
    format!("DELETE FROM {table} WHERE ({names}) IN (SELECT * FROM {keys})")
}

/// Upserts the last row of each key in the JSON array $3, unless $1 has a later tombstone.
pub(super) fn upsert_sql(table: &str, columns: &[Column], fields: &[bool]) -> String {
    let key = key_columns(columns);
    let given = columns
        .iter()
        .zip(fields)
        .filter_map(|(it, has_field)| has_field.then_some(it));
    let mut others: Vec<_> = given.filter(|it| !it.is_key && !it.is_generated).collect();
    let all = [key.as_slice(), &others].concat();
    let stored = all.iter().enumerate().filter(|(_, it)| !it.is_generated);
    let (key_names, names) = (
        names(&key),
        joined(stored.clone().map(|(_, it)| quote(&it.name)), ", "),
    );
    let [key_aliases, aliases] = [&key, &all].map(|it| list(it, |n, _, _| format!("c{n}")));
    let values = joined(stored.map(|(n, it)| it.value(n)), ", ");
    let row_key = list(&key, |n, _, _| format!("r.c{n}"));
    others.retain(|it| !it.is_identity);
    let action = match list(&others, |_, name, _| format!("{name} = excluded.{name}")) {
        assignments if assignments.is_empty() => "NOTHING".to_owned(),
        assignments => format!("UPDATE SET {assignments}"),
    };
    let (tombstones, rows) = (record_set(1, &key), record_set(3, &all));
    format!(
        "INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE SELECT {values} FROM (
            SELECT DISTINCT ON ({key_aliases}) *
            FROM ROWS FROM ({rows}, unnest($4)) r ({aliases}, n)
            ORDER BY {key_aliases}, n DESC
        ) r WHERE NOT EXISTS (
            SELECT FROM ROWS FROM ({tombstones}, unnest($2)) d ({key_aliases}, n)
            WHERE ({key_aliases}) = ({row_key}) AND d.n > r.n
        ) ON CONFLICT ({key_names}) DO {action}"
    )
}

/// Updates rows to the last version of each in the JSON array $3. Selects one that is missing.
pub(super) fn update_sql(table: &str, columns: &[Column], fields: &[bool]) -> String {
    let key = key_columns(columns);
    let given = columns
        .iter()
        .zip(fields)
        .filter(|(it, has_field)| **has_field && !it.is_key && !it.is_generated && !it.is_identity);
    let all: Vec<_> = key.iter().copied().chain(given.map(|it| it.0)).collect();
    let [key_aliases, aliases] = [&key, &all].map(|it| list(it, |n, _, _| format!("c{n}")));
    let (row_key, own_key) = (
        list(&key, |n, _, _| format!("r.c{n}")),
        list(&key, |_, name, _| format!("t.{name}")),
    );
    let changed = all.iter().enumerate().skip(key.len());
    let update = match joined(
        changed.map(|(n, it)| format!("{} = r.c{n}", quote(&it.name))),
        ", ",
    ) {
        _ if all.len() == key.len() => "SELECT".to_owned(),
        set => format!(
            "UPDATE {table} t SET {set} FROM fencepost_rows r WHERE ({own_key}) = ({row_key})"
        ),
    };
    let (values, rows) = (list(&all, |n, _, it| it.value(n)), record_set(3, &all));
    format!(
        "WITH fencepost_rows ({aliases}) AS (
            SELECT DISTINCT ON ({key_aliases}) {values}
            FROM ROWS FROM ({rows}, unnest($4)) r ({aliases}, n) ORDER BY {key_aliases}, n DESC
        ), fencepost_update AS ({update})
        SELECT FROM fencepost_rows r
        WHERE NOT EXISTS (SELECT FROM {table} t WHERE ({own_key}) = ({row_key})) LIMIT 1"
    )
}

fn key_columns(columns: &[Column]) -> Vec<&Column> {
    columns.iter().filter(|it| it.is_key).collect()
}

fn names(columns: &[&Column]) -> String {
    list(columns, |_, name, _| name.to_owned())
}

/// The keys of all records of a run.
fn run_keys(key: &[&Column]) -> String {
    format!(
        "SELECT * FROM {} UNION ALL SELECT * FROM {}",
        record_set(1, key),
        record_set(3, key)
    )
}

/// Finds a key that has two spellings in the run and the table; `None` if its types have only one.
pub(super) fn respelled_sql(table: &str, columns: &[Column]) -> Option<String> {
    let key = key_columns(columns);
    let (names, keys) = (names(&key), run_keys(&key));
    let sql = format!(
        "SELECT string_agg(DISTINCT ROW({names})::text, ' and ') FROM (
            {keys} UNION ALL SELECT {names} FROM {table} WHERE ({names}) IN ({keys})
        ) t GROUP BY {names} HAVING count(DISTINCT ROW({names})::text) > 1 LIMIT 1"
    );
    key.iter()
        .any(|it| ["numeric", "interval", "jsonb"].contains(&&*it.sql_type))
        .then_some(sql)
}

/// Moves rows between two tables: those of a run, or else all.
pub(super) fn move_sql(from: &str, to: &str, columns: &[Column], of_run: bool) -> String {
    let (key, stored) = (
        key_columns(columns),
        names(
            &columns
                .iter()
                .filter(|it| !it.is_generated)
                .collect::<Vec<_>>(),
        ),
    );
    let condition = if of_run {
        format!("({}) IN ({})", names(&key), run_keys(&key))
    } else {
        "true".to_owned()
    };
    format!(
        "WITH moved AS (DELETE FROM {from} WHERE {condition} RETURNING {stored})
        INSERT INTO {to} ({stored}) OVERRIDING SYSTEM VALUE TABLE moved"
    )
}

/// Converts one column of the rows in $1.
pub(super) fn conversion_sql(column: &Column) -> String {
    format!(
        "SELECT {} IS NULL FROM ROWS FROM ({}) r (c0)",
        column.value(0),
        record_set(1, &[column])
    )
}

fn key_json(key: &[&Column]) -> String {
    format!(
        "(SELECT row_to_json(k.*)::text FROM (SELECT {}) k)",
        names(key)
    )
}

/// Selects a row's key, and a hash for each column. It is zero unless `fields` would set that.
pub(super) fn key_and_hashes(columns: &[Column], fields: &[bool]) -> String {
    let hashes = columns.iter().zip(fields).map(|(it, has_field)| {
        if *has_field && !it.is_generated && !it.is_identity {
            format!(
                "int8send(hashtextextended(ROW({})::text, 0))",
                quote(&it.name)
            )
        } else {
            "int8send(0)".to_owned()
        }
    });
    format!(
        "{}, {}",
        key_json(&key_columns(columns)),
        joined(hashes, " || ")
    )
}

/// The number, key and hashes of each record of a run.
pub(super) fn run_hashes_sql(columns: &[Column], fields: &[bool]) -> String {
    let key = key_columns(columns);
    let given: Vec<_> = columns
        .iter()
        .zip(fields)
        .filter(|(it, has_field)| it.is_key || **has_field)
        .map(|it| it.0)
        .collect();
    let select = |parameter: u8, columns: &[&Column], what: String| {
        let (aliases, values) = (
            list(columns, |n, _, _| format!("c{n}")),
            list(columns, |n, name, it| format!("{} AS {name}", it.value(n))),
        );
        let (rows, numbers) = (record_set(parameter, columns), parameter + 1);
        format!(
            "SELECT r.n, h.* FROM ROWS FROM ({rows}, unnest(${numbers})) r ({aliases}, n),
                LATERAL (SELECT {what} FROM (SELECT {values}) t) h"
        )
    };
    format!(
        "{} UNION ALL {} ORDER BY 1",
        select(1, &key, key_json(&key) + ", ''::bytea"),
        select(3, &given, key_and_hashes(columns, fields))
    )
}
