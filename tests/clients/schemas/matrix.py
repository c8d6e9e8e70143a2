"""PostgreSQL's types and their edge values, and a judge that uses only SQL."""

import json
import os
from random import Random
from typing import NamedTuple

from kit import database, sql

# Debezium carries these exactly.
VALUES = {
    "boolean": ["t", "f"],
    "smallint": ["-32768"],
    "integer": ["0", "2147483647"],
    "bigint": ["-9223372036854775808"],
    "real": ["0.1", "NaN", "3.4028235e38"],
    "double precision": ["0.30000000000000004", "-Infinity", "5e-324"],
    "numeric(38,10)": ["-1234567890123456789012345678.0123456789", "0"],
    "numeric": ["1.5", "-0.000000000000000000000000000001", "1e30"],
    "money": ["-12.34"],
    "text": ["", 'é "\\ \n \U0001f980', "null"],
    "varchar(5)": ["abc"],
    "char(5)": ["ab"],
    "bytea": ["\\x00ff", ""],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "date": ["2024-02-29", "1969-12-31", "9999-12-31", "infinity", "-infinity"],
    "time": ["23:59:59.999999", "24:00", "00:00"],
    "time(3)": ["01:02:03.004"],
    "timetz": ["01:02:03.000004+00"],
    "timestamp": ["1969-12-31 23:59:59.999999", "9999-12-31 23:59:59", "infinity", "-infinity"],
    "timestamp(3)": ["2024-01-02 03:04:05.006", "infinity"],
    "timestamptz": ["2024-01-02 03:04:05.000006+02", "infinity"],
    "interval": ["1 year 2 months 3 days 04:05:06.000007", "-1 second"],
    "json": ['{"a": 1,\n "a": 1e400}', '"text"'],
    "jsonb": ['{"n": 12345678901234567890.10}', "[]", '"{}"'],
    "xml": ["<a/>"],
    "inet": ["10.0.0.1/8"],
    "bit(10)": ["1000000011", "0000000001"],
    "point": ["(1.5,-2)"],
    "int4range": ["[1,5)"],
    "mood": ["sad"],
    "hstore": ["a=>1,b=>NULL"],
    "integer[]": ["{1,NULL}", "{}"],
    "text[]": ['{"a,b",""}'],
    "uuid[]": ["{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}"],
    "date[]": ["{2024-02-29}"],
    "numeric(5,2)[]": ["{1.50}"],
}
EDGES = {
    "real": ["1e-45", "-0"],
    "double precision": ["9007199254740992", "1.7976931348623157e308"],
    "numeric(9,0)": ["14118392"],
    "numeric": ["NaN"],
    "money": ["92233720368547758.07"],
    "text": ['{"a": 1}', "NULL"],
    "bytea": ["\\x00ff10", "\\xd76df8"],
    "date": ["0044-03-15 BC", "55000-01-01"],
    "timetz": ["01:02:03+05:30"],
    "timestamp": ["1970-01-01 00:00:20.240229", "0044-03-15 12:00 BC", "20000-01-01"],
    "timestamptz": ["0044-03-15 12:00+00 BC", "20000-01-01 00:00+00"],
    "interval": ["90 seconds", "1 month"],
    "interval day": ["3 days"],
    "json": ["null"],
    "jsonb": ["null", "[1]", "5", '"1234"'],
    "bit(1)": ["1"],
    "varbit": ["0010", ""],
    "varbit(9)": ["01"],
    "citext": ["MiXed"],
    "cidr": ["10.0.0.0/8"],
    "macaddr": ["08:00:2b:01:02:03"],
    "oid": ["4294967295"],
    "box": ["(2,2),(0,0)"],
    "tsvector": ["a:1 b"],
    "tstzrange": ["[2024-01-01 00:00+02,)"],
    "pair": ['(1.5,"\\\\x00","null")', "(,,)"],
    "geometry": ["SRID=4326;POINT(0.1234567890123456 1)"],
    "integer[]": ["{{1,2},{3,4}}", "[0:1]={1,2}"],
}
# A source type, its values, and a column type that holds only some of them.
NARROWER = [
    ("numeric", ["1.005", "1.50"], "numeric(9,2)"),
    ("numeric", ["1.005", "1.50"], "money"),
    ("numeric", ["1.5", "2"], "integer"),
    ("numeric", ["0.1234567890123456789", "0.25"], "double precision"),
    ("bigint", ["9007199254740993", "5"], "double precision"),
    ("integer", ["16777217", "16777216"], "real"),
    ("integer", ["10", "1"], "bit(2)"),
    ("double precision", ["0.30000000000000004", "0.5"], "real"),
    ("text", ["abcde ", "abcde"], "varchar(5)"),
    ("text", ["a" * 64, "a"], "name"),
    ("text", ["ab", "a"], '"char"'),
    ("timestamp", ["2024-01-02 03:04:05", "2024-01-02"], "date"),
    ("timestamp", ["2024-01-02 03:04:05.0064", "2024-01-02 03:04:05.006"], "timestamp(3)"),
    ("timestamp", ["2024-01-02 03:04:05"], "time"),
    ("timetz", ["01:02:03+02"], "time"),
    ("time", ["01:02:03.5", "01:02:03"], "time(0)"),
    ("interval", ["1 day 1 hour", "1 day"], "interval day"),
    ("interval", ["1.25 s", "1.5 s"], "interval(1)"),
    ("numeric[]", ["{1.005}", "{1.5}"], "numeric(5,2)[]"),
]
SET_UP = """DROP SCHEMA public CASCADE; CREATE SCHEMA public;
    DROP SCHEMA IF EXISTS fencepost_tables CASCADE;
    CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('glad', 'sad');
    CREATE TYPE pair AS (n numeric(3,1), b bytea, j jsonb);
    CREATE FUNCTION try(query text, OUT result text) LANGUAGE plpgsql AS $$
    BEGIN EXECUTE query INTO result; EXCEPTION WHEN OTHERS THEN NULL; END $$;"""


class Cell(NamedTuple):
    base: str
    literal: str
    # "", "array", "domain" or "array of a domain"
    wrap: str = ""
    target: str = ""

    def __str__(self):
        return f"{self.base} {self.literal!r} {self.wrap} {self.target}".strip()


def quoted(text):
    return "'" + text.replace("'", "''") + "'"


def try_all(queries):
    listed = ", ".join(f"try({quoted(it)})" for it in queries)
    return json.loads(sql(f"SELECT to_json(ARRAY[{listed}])"))


def drawn(random):
    """Numbers and times with random digits, for narrower columns."""
    digits = "".join(random.choices("0000159", k=random.randint(1, 6)))
    number = f"{random.randint(-99, 99)}.{digits}e{random.randint(-3, 3)}"
    places = random.randint(0, 4)
    return [
        Cell("numeric", number, target=random.choice([f"numeric(12,{places})", "real", "money"])),
        Cell("timestamp", f"2024-01-02 03:04:05.{digits}", target=f"timestamp({places})"),
    ]


def cells(wrap, has_postgis=False):
    """`wrap` may also be "narrower"."""
    random = Random(f"{os.environ.get('MATRIX_SEED', 0)}{wrap}")
    if wrap == "narrower":
        found = [Cell(base, it, target=to) for base, some, to in NARROWER for it in some]
        found += [it for _ in range(10) for it in drawn(random)]
    else:
        pairs = [(base, it) for part in (VALUES, EDGES) for base in part for it in part[base]]
        found = [
            Cell(base, it, wrap)
            for base, it in pairs
            if (has_postgis or base != "geometry") and not ("array" in wrap and "[]" in base)
        ]
    return random.sample(found, len(found) * int(os.environ.get("MATRIX_PERCENT", 100)) // 100)


class Table:
    """A source with one row for each cell. The other columns of that row are NULL."""

    def __init__(self, name, some):
        self.name, self.cells = name, dict(enumerate(some))
        kinds = dict.fromkeys((it.base, it.wrap, it.target) for it in some)
        self.columns = {kind: f"c{n}" for n, kind in enumerate(kinds)}
        self.types, statements = {}, []
        for (base, wrap, _), column in self.columns.items():
            if "domain" in wrap:
                statements.append(f"CREATE DOMAIN {name}_{column} AS {base};")
            kind = f"{name}_{column}" if "domain" in wrap else base
            self.types[column] = kind + "[]" * ("array" in wrap)
        listed = ", ".join(f"{column} {kind}" for column, kind in self.types.items())
        sql(f"{''.join(statements)} CREATE TABLE {name} (id int PRIMARY KEY, {listed})")

    def column(self, cell):
        return self.columns[cell.base, cell.wrap, cell.target]

    def insert(self, first=0):
        """With `first`, all cells are inserted once more."""
        some = {first + n: it for n, it in self.cells.items()}
        self.cells |= some
        statements = []
        for n, cell in some.items():
            value, column = f"{quoted(cell.literal)}::{cell.base}", self.column(cell)
            value = f"ARRAY[{value}]::{self.types[column]}" if "array" in cell.wrap else value
            statements.append(f"INSERT INTO {self.name} (id, {column}) VALUES ({n}, {value})")
        sql(";".join(statements))

    def evaluate(self, expression_of):
        """The JSON of an expression of `v` for each cell, unless it fails."""
        queries = [
            f"SELECT to_json({expression_of(it)}) "
            f"FROM (SELECT {quoted(it.literal)}::{it.base}) t (v)"
            for it in self.cells.values()
        ]
        return {n: it for n, it in zip(self.cells, try_all(queries)) if it is not None}

    def is_equal(self, cell):
        """A narrower column must give the source's value again."""
        source, copy = (f"{it}.{self.column(cell)}" for it in "sc")
        if not cell.target:
            return f"{source}::text = {copy}::text"
        if cell.base in ("numeric", "bigint", "integer", "double precision"):
            cast = "" if cell.target == "money" else "::text"
            return f"{source}::text::numeric = {copy}{cast}::numeric"
        return f"{source} = {copy}::text::{cell.base}"

    def judge(self, broker, topic, flags, offsets):
        """Applies a topic, and `offsets` has the ID of each record. Returns each one's verdict."""
        copy = f"{self.name}_{len(sql('SELECT tablename FROM pg_tables').splitlines())}"
        targets = {it: kind[2] or self.types[it] for kind, it in self.columns.items()}
        listed = ", ".join(f"{column} {kind}" for column, kind in targets.items())
        sql(f"CREATE TABLE {copy} (id int PRIMARY KEY, {listed})")
        broker.run(
            f"table apply --db {database()} --topic {topic} --table {copy} --upsert --once "
            f"--dead-letter {copy}_dead {flags}"
        )
        errors = sql(f"SELECT json_object_agg(\"offset\", error) FROM {copy}_dead")
        errors = {offsets[int(at)]: it for at, it in json.loads(errors or "{}").items()}
        ids = [it for it in offsets if it in self.cells]
        queries = [
            f"SELECT {self.is_equal(self.cells[n])} "
            f"FROM {self.name} s JOIN {copy} c USING (id) WHERE id = {n}"
            for n in ids
        ]
        return {
            n: "rejected" if n in errors else "exact" if is_equal == "true" else "wrong"
            for n, is_equal in zip(ids, try_all(queries))
        }


def assert_no_wrong_cell(way, verdicts, excuse_of):
    """`verdicts` pairs cells with theirs. An excuse says why no reader could be right."""
    counts, wrong = {}, []
    for cell, verdict in verdicts:
        if verdict == "wrong":
            verdict = excuse_of(cell) or wrong.append(str(cell)) or verdict
        counts[verdict] = counts.get(verdict, 0) + 1
        if os.environ.get("MATRIX_REPORT"):
            with open(os.environ["MATRIX_REPORT"], "a") as report:
                print(way, verdict, cell, sep="\t", file=report)
    assert not wrong, "\n".join(wrong)
    return counts
