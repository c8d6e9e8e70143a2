"""Debezium on Kafka Connect and `table apply` keep a copy of a table equal to its source."""

import os

import kit
import pytest
from kit import CACHE, database, eventually, sql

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
COLUMNS = {kind: f"c{n}" for n, kind in enumerate(VALUES)}


def insert(table, first):
    for n in range(6):
        row = [f"'{it[n]}'" if n < len(it) else "NULL" for it in VALUES.values()]
        sql(f"INSERT INTO {table} VALUES ({first + n}, '2020-01-01', {', '.join(row)})")


def connect(directory, broker, name, converter):
    worker = f"""bootstrap.servers={broker.address}
        listeners=HTTP://127.0.0.1:0
        plugin.path={CACHE}/debezium,{CACHE}/converters
        offset.storage.file.filename={directory}/offsets\n"""
    worker += "\n".join(f"{side}.converter{it}" for side in ("key", "value") for it in converter)
    connector = """connector.class=io.debezium.connector.postgresql.PostgresConnector
        name={0}\ntopic.prefix=db\nslot.name={0}\ntable.include.list=public.{0}
        database.hostname=127.0.0.1\ndatabase.port={PGPORT}\ndatabase.dbname=postgres
        database.user={PGUSER}\ndatabase.password={PGPASSWORD}\nplugin.name=pgoutput
        interval.handling.mode=string""".format(name, **os.environ)
    (directory / "worker").write_text(worker)
    (directory / "connector").write_text(connector)
    main = ["org.apache.kafka.connect.cli.ConnectStandalone", "worker", "connector"]
    return kit.running([*kit.JAVA, "-cp", os.environ["CONNECT_CLASS_PATH"], *main], cwd=directory)


@pytest.mark.parametrize("form", ["json", "avro"])
def test_copy_equals_source(broker, registry, tmp_path, form):
    converter = {
        "json": ["=org.apache.kafka.connect.json.JsonConverter"],
        "avro": [
            "=io.apicurio.registry.utils.converter.AvroConverter",
            ".apicurio.registry.url=" + registry.replace("ccompat/v6", "registry/v2"),
            ".apicurio.registry.auto-register=true",
            ".apicurio.registry.as-confluent=true",
            ".apicurio.registry.use-id=contentId",
            ".apicurio.registry.headers.enabled=false",
        ],
    }[form]
    source, topic = f"all_{form}", f"db.public.all_{form}"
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
    with connect(tmp_path, broker, source, converter):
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
