"""Debezium on Kafka Connect and `table apply` keep a copy of a table equal to its source."""

import json
import os

import kit
import matrix
import pytest
from kit import CACHE, database, eventually, sql
from matrix import VALUES

LARGE = {
    "text": "string_agg(hash, '')",
    "bytea": "decode(string_agg(hash, ''), 'hex')",
    "jsonb": "jsonb_agg(hash)",
    "hstore": "hstore(array_agg(hash))",
    "text[]": "array_agg(hash)",
    "integer[]": "array_agg(hashtext(hash))",
    "date[]": "array_agg(date '2000-01-01' + hashtext(hash) % 90000)",
    "uuid[]": "array_agg(hash::uuid)",
}
# Debezium sends the same for other values. Where it sends nothing, the test finds that itself.
LOST = {
    ("integer[]", "[0:1]={1,2}"),
    ("integer[]", "{{1,2},{3,4}}"),
    ("interval", "1 month"),
    ("interval", VALUES["interval"][0]),
    ("timetz", "01:02:03+02"),
    ("timetz", "01:02:03+05:30"),
}
COLUMNS = {kind: f"c{n}" for n, kind in enumerate(VALUES)}


def insert(table, first):
    for n in range(6):
        row = [f"'{it[n]}'" if n < len(it) else "NULL" for it in VALUES.values()]
        sql(f"INSERT INTO {table} VALUES ({first + n}, '2020-01-01', {', '.join(row)})")


def converter(form, registry):
    settings = {
        "json": ["=org.apache.kafka.connect.json.JsonConverter"],
        "bare": ["=org.apache.kafka.connect.json.JsonConverter", ".schemas.enable=false"],
        "avro": [
            "=io.apicurio.registry.utils.converter.AvroConverter",
            ".apicurio.registry.url=" + registry.replace("ccompat/v6", "registry/v2"),
            ".apicurio.registry.auto-register=true",
            ".apicurio.registry.as-confluent=true",
            ".apicurio.registry.use-id=contentId",
            ".apicurio.registry.headers.enabled=false",
        ],
    }[form]
    return "".join(f"{side}.converter{it}\n" for side in ("key", "value") for it in settings)


def connect(directory, broker, connectors):
    """`connectors` has the further settings for each topic prefix."""
    worker = f"""bootstrap.servers={broker.address}
        listeners=HTTP://127.0.0.1:0
        plugin.path={CACHE}/debezium,{CACHE}/converters
        offset.storage.file.filename={directory}/offsets\n"""
    (directory / "worker").write_text(worker + converter("json", ""))
    for name, settings in connectors.items():
        common = """connector.class=io.debezium.connector.postgresql.PostgresConnector
            name={0}\ntopic.prefix={0}\nslot.name={0}\nplugin.name=pgoutput
            database.hostname=127.0.0.1\ndatabase.port={PGPORT}\ndatabase.dbname=postgres
            database.user={PGUSER}\ndatabase.password={PGPASSWORD}\n""".format(name, **os.environ)
        (directory / name).write_text(common + settings)
    main = ["org.apache.kafka.connect.cli.ConnectStandalone", "worker", *connectors]
    return kit.running([*kit.JAVA, "-cp", os.environ["CONNECT_CLASS_PATH"], *main], cwd=directory)


@pytest.mark.parametrize("form", ["json", "avro"])
def test_copy_equals_source(broker, registry, tmp_path, form):
    source, topic = f"all_{form}", f"{form}.public.all_{form}"
    settings = f"table.include.list=public.{source}\ninterval.handling.mode=string\n"
    columns = ", ".join(f"{name} {kind}" for kind, name in COLUMNS.items())
    sql(f"""DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE EXTENSION hstore;
        CREATE TYPE mood AS ENUM ('glad', 'sad');
        CREATE TABLE {source} (id numeric(9,2), day date, {columns}, PRIMARY KEY (id, day));
        CREATE TABLE copy (LIKE {source} INCLUDING ALL)""")
    broker.run(f"topic create {topic} -p 3")
    flags = f"--db {database()} --table copy --topic {topic} --schema-registry {registry}"

    def check(records):
        eventually(lambda: len(broker.run(f"consume {topic} -e -f %p")) >= records)
        broker.run(f"table apply --upsert --once {flags}")
        select = "SELECT id, key, value FROM {} t, each(hstore(t)) WHERE value IS NOT NULL"
        left, right = (select.format(it) for it in (source, "copy"))
        assert sql(f"({left} EXCEPT {right}) UNION ALL ({right} EXCEPT {left})") == ""
        broker.run(f"table check {flags}")

    insert(source, 0)
    with connect(tmp_path, broker, {form: settings + converter(form, registry)}):
        check(6)
        insert(source, 10)
        sql(f"""UPDATE {source} SET ({", ".join(COLUMNS[it] for it in LARGE)}) = (
            SELECT {", ".join(LARGE.values())}
            FROM generate_series(1, 2000) n, md5(n::text) hash) WHERE id = 5""")
        sql(f"UPDATE {source} SET c2 = 7 WHERE id = 5; DELETE FROM {source} WHERE id = 1")
        sql(f"UPDATE {source} SET id = 0.5, c0 = NULL WHERE id = 0")
        check(19)
    assert "__debezium_unavailable_value" in broker.run(
        f"consume {topic} -e --schema-registry {registry}"
    )


def test_matrix(broker, registry, tmp_path):
    sql(f"{matrix.SET_UP} CREATE EXTENSION postgis")
    # It omits every array of a domain.
    wraps = ["", "array", "domain", "narrower"]
    tables = [matrix.Table(f"m{n}", matrix.cells(it, True)) for n, it in enumerate(wraps)]
    common = """table.include.list=public.m[0-9]\npublication.autocreate.mode=filtered
        publication.name=matrix\nevent.processing.failure.handling.mode=warn\n"""
    flat = "transforms=t\ntransforms.t.type=io.debezium.transforms.ExtractNewRecordState\n"
    connectors = {
        f"{shape}_{form}": common + converter(form, registry) + more
        for shape, more in [("whole", ""), ("flat", flat)]
        for form in ("json", "bare", "avro")
    }
    names = ", ".join(it.name for it in tables)
    sql(f"DROP PUBLICATION IF EXISTS matrix; CREATE PUBLICATION matrix FOR TABLE {names}")
    flag = f"--schema-registry {registry}"

    def read(way, table):
        """The row of each record, as Debezium has sent it."""
        lines = broker.run(f"consume {way}.public.{table.name} -e {flag}").splitlines()
        values = [it.get("payload", it) for it in map(json.loads, lines)]
        return [it.get("after", it) for it in values]

    def await_row(number):
        last = tables[-1]
        sql(f"INSERT INTO {last.name} VALUES ({number}) ON CONFLICT DO NOTHING")
        for way in connectors:
            eventually(lambda way=way: number in [it["id"] for it in read(way, last)])

    for table in tables:
        table.insert()
        for way in connectors:
            broker.run(f"topic create {way}.public.{table.name} -p 1")
    # A snapshot and the stream have their own conversions.
    with connect(tmp_path, broker, connectors):
        await_row(-1)
        for table in tables:
            table.insert(1000)
        await_row(-2)
    for way in connectors:
        verdicts, unsent = [], set()
        for table in tables:
            rows = read(way, table)
            ids = [it["id"] for it in rows]
            found = table.judge(broker, f"{way}.public.{table.name}", flag, ids)
            verdicts += [(table.cells[n], it) for n, it in found.items()]
            for row in rows:
                cell = table.cells.get(row["id"])
                if cell and row.get(table.column(cell)) in (None, [None]):
                    unsent.add(cell)

        def excuse(cell, unsent=unsent):
            is_lost = (cell in unsent and cell.literal != "null") or cell[:2] in LOST
            return "lost before the topic" if is_lost else None

        print(way, matrix.assert_no_wrong_cell(way, verdicts, excuse))
