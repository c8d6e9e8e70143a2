//! The statements of `--upsert`. $1 and $3 are the JSON arrays of a run's keys to delete and rows
//! to upsert. $2 and $4 are the numbers of their records. No I/O.

use gateway_commands::output::joined;

use super::columns::Column;
use super::upsert::Run;
use super::values::Base;
use crate::database::quote;

/// PostgreSQL moves a row's largest value out of line while the row exceeds about twice this size.
const TOASTED_ROW_BYTES: usize = 1_000;

/// Joins the results of `each`, which gets a column's alias, its quoted name and the column.
fn list(columns: &[&Column], each: fn(&str, &str, &Column) -> String) -> String {
    joined(
        columns
            .iter()
            .map(|it| each(&it.alias, &quote(&it.name), it)),
        ", ",
    )
}

fn names(columns: &[&Column]) -> String {
    list(columns, |_, name, _| name.to_owned())
}

fn aliases(columns: &[&Column]) -> String {
    list(columns, |alias, _, _| alias.to_owned())
}

fn key_columns(columns: &[Column]) -> Vec<&Column> {
    columns.iter().filter(|it| it.is_key).collect()
}

/// The columns of a run's upserts.
fn given<'a>(columns: &'a [Column], fields: &[bool]) -> Vec<&'a Column> {
    let has_field = |index: usize| fields.get(index) == Some(&true);
    let all = columns.iter().enumerate();
    all.filter_map(|(index, it)| (it.is_key || has_field(index)).then_some(it))
        .collect()
}

/// The objects of a parameter, with the aliases of `columns`, and their numbers as `n`.
fn rows(parameter: u8, columns: &[&Column]) -> String {
    let fields = list(columns, |alias, _, it| match it.of.unrestricted() {
        Some(unrestricted) => format!("{alias} {unrestricted}"),
        // A field of type `json` would take a string as it is, and never be a JSON null.
        None if it.of.base == Base::Json => format!("{alias} text"),
        None => format!("{alias} {}", it.sql_type),
    });
    let values = list(columns, |alias, _, it| {
        let cast = format!("{alias}::{}", it.sql_type);
        match it.of.unrestricted().filter(|_| !it.allows_loss) {
            // Invalid input is the only way to raise an error here.
            Some(unrestricted) => format!(
                "CASE WHEN {cast}::{unrestricted} <> {alias} THEN concat({alias}, ' would lose \
                 digits; see --allow-loss')::{} ELSE {cast} END AS {alias}",
                it.sql_type
            ),
            None => format!("{cast} AS {alias}"),
        }
    });
    format!(
        "(SELECT {values}, unnest AS n FROM ROWS FROM (
            json_to_recordset(${parameter}::json) AS ({fields}), unnest(${})) r)",
        parameter + 1
    )
}

/// The last version of each row in $3.
fn last_rows(key: &[&Column], all: &[&Column]) -> String {
    let key = aliases(key);
    let rows = rows(3, all);
    format!("(SELECT DISTINCT ON ({key}) * FROM {rows} r ORDER BY {key}, n DESC)")
}

/// Deletes the rows whose keys are in $1.
pub(super) fn delete_sql(table: &str, columns: &[Column]) -> String {
    let key = key_columns(columns);
    let names = names(&key);
    let aliases = aliases(&key);
    let keys = rows(1, &key);
    format!("DELETE FROM {table} WHERE ({names}) IN (SELECT {aliases} FROM {keys} d)")
}

fn updatable<'a>(all: &[&'a Column]) -> Vec<&'a Column> {
    let updatable = all.iter().filter(|it| !it.is_key && !it.is_identity);
    updatable.copied().collect()
}

/// Upserts the last row of each key in $3, unless $1 has a later tombstone.
pub(super) fn upsert_sql(table: &str, columns: &[Column], fields: &[bool]) -> String {
    let key = key_columns(columns);
    let all = given(columns, fields);
    let stored: Vec<_> = all.iter().copied().filter(|it| !it.is_generated).collect();
    let action = match list(&updatable(&all), |_, name, _| {
        format!("{name} = excluded.{name}")
    }) {
        assignments if assignments.is_empty() => "NOTHING".to_owned(),
        assignments => format!("UPDATE SET {assignments}"),
    };
    let key_names = names(&key);
    let names = names(&stored);
    let values = aliases(&stored);
    let key_aliases = aliases(&key);
    let row_key = list(&key, |alias, _, _| format!("r.{alias}"));
    let tombstones = rows(1, &key);
    let rows = last_rows(&key, &all);
    format!(
        "INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE
        SELECT {values} FROM {rows} r WHERE NOT EXISTS (
            SELECT FROM {tombstones} d WHERE ({key_aliases}) = ({row_key}) AND d.n > r.n
        ) ON CONFLICT ({key_names}) DO {action}"
    )
}

/// Updates rows to the last version of each in $3. Selects one that is missing.
pub(super) fn update_sql(table: &str, columns: &[Column], fields: &[bool]) -> String {
    let key = key_columns(columns);
    let all = given(columns, fields);
    let is_same = format!(
        "({}) = ({})",
        list(&key, |_, name, _| format!("t.{name}")),
        list(&key, |alias, _, _| format!("r.{alias}"))
    );
    let update = match list(&updatable(&all), |alias, name, _| {
        format!("{name} = r.{alias}")
    }) {
        set if set.is_empty() => "SELECT".to_owned(),
        set => format!("UPDATE {table} t SET {set} FROM fencepost_rows r WHERE {is_same}"),
    };
    format!(
        "WITH fencepost_rows AS {}, fencepost_update AS ({update})
        SELECT FROM fencepost_rows r WHERE NOT EXISTS (SELECT FROM {table} t WHERE {is_same})
        LIMIT 1",
        last_rows(&key, &all)
    )
}

/// Selects the alias of a column whose change could leave a wrong value: a new identity, or a null
/// that may stand for the large value before it. `None` if the run can have no such change.
pub(super) fn unsafe_change_sql(table: &str, columns: &[Column], run: &Run) -> Option<String> {
    let key = key_columns(columns);
    let mut watched = given(columns, &run.fields);
    watched.retain(|it| {
        !it.is_key
            && ((it.is_identity && !it.allows_loss) || (run.has_doubtful_nulls && it.doubts_null()))
    });
    let large = TOASTED_ROW_BYTES / columns.len();
    let cases = watched.iter().map(
        |Column {
             alias, is_identity, ..
         }| {
            let condition = if *is_identity {
                format!("{alias} <> lag({alias}) OVER w")
            } else {
                format!("{alias} IS NULL AND lag(pg_column_size({alias})) OVER w > {large}")
            };
            format!("WHEN {condition} THEN '{alias}'")
        },
    );
    let cases = Some(joined(cases, " ")).filter(|it| !it.is_empty())?;
    let all = [&key[..], &watched].concat();
    let key_names = names(&key);
    let key_aliases = aliases(&key);
    let rows = rows(3, &all);
    Some(format!(
        "WITH fencepost_rows AS {rows} SELECT alias FROM (
            SELECT CASE {cases} END FROM (
                TABLE fencepost_rows UNION ALL SELECT {}, -1 FROM {table}
                WHERE ({key_names}) IN (SELECT {key_aliases} FROM fencepost_rows)
            ) versions WINDOW w AS (PARTITION BY {key_aliases} ORDER BY n)
        ) found (alias) WHERE alias IS NOT NULL LIMIT 1",
        names(&all)
    ))
}

/// The keys of all records of a run.
fn run_keys(key: &[&Column]) -> String {
    let named = list(key, |alias, name, _| format!("{alias} AS {name}"));
    let deletes = rows(1, key);
    let upserts = rows(3, key);
    format!("SELECT {named} FROM {deletes} d UNION ALL SELECT {named} FROM {upserts} r")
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
        "SELECT {} IS NULL FROM {} r",
        column.alias,
        rows(1, &[column])
    )
}

/// The same for all spellings that identify a row.
fn key_json(key: &[&Column]) -> String {
    let parts = key.iter().map(|it| match quote(&it.name) {
        name if it.ignores_case => format!(r#"lower({name}::text COLLATE "default") AS {name}"#),
        name => name,
    });
    format!(
        "(SELECT row_to_json(k.*)::text FROM (SELECT {}) k)",
        joined(parts, ", ")
    )
}

/// Selects a row's key, and a hash for each column. It is zero unless `fields` would set that.
pub(super) fn key_and_hashes(columns: &[Column], fields: &[bool]) -> String {
    let hashes = columns.iter().zip(fields).map(|(it, has_field)| {
        // An update keeps the first spelling of a key.
        let may_differ = (it.is_identity && it.allows_loss) || (it.is_key && it.ignores_case);
        if *has_field && !it.is_generated && !may_differ {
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
    let select = |parameter: u8, columns: &[&Column], what: String| {
        let values = list(columns, |alias, name, _| format!("r.{alias} AS {name}"));
        format!(
            "SELECT r.n, h.* FROM {} r, LATERAL (SELECT {what} FROM (SELECT {values}) t) h",
            rows(parameter, columns)
        )
    };
    format!(
        "{} UNION ALL {} ORDER BY 1",
        select(1, &key, key_json(&key) + ", ''::bytea"),
        select(3, &given(columns, fields), key_and_hashes(columns, fields))
    )
}
