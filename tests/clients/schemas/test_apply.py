"""`table apply` with schemas and envelopes."""

import json
import subprocess

import kit
import pytest
from kit import database, eventually, framed, record, register, sql

DEBEZIUM = {"__debezium.context.taskId": "0"}


def apply(topic, flags=""):
    return f"table apply --db {database()} --topic {topic} --table {topic} --once {flags}"


@pytest.mark.parametrize(
    ("kind", "schema"),
    [
        ("AVRO", record("R", id="int", n="long", note=["null", "string"])),
        ("PROTOBUF", 'syntax="proto3"; message R {int32 id=1; int64 n=2; optional string note=3;}'),
        ("JSON", {"title": "R", "type": "object", "properties": {}}),
    ],
    ids=["avro", "protobuf", "json"],
)
def test_zero_null_and_tombstone_are_applied(broker, registry, topic, kind, schema):
    register(registry, f"{topic}-value", schema, kind)
    register(registry, f"{topic}-key", record("K", id="int"))
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, n bigint, note text)")
    flag, large = f"--schema-registry {registry}", 2**63 - 1
    for rows in [[(1, 5, "a"), (2, large, "b"), (3, 1, "c")], [(1, 0, None), (3,)]]:
        values = [json.dumps(dict(zip(["id", "n", "note"], it))) * (len(it) > 1) for it in rows]
        lines = "\n".join(f'{{"id":{it[0]}}}={value}' for it, value in zip(rows, values))
        broker.run(f"produce {topic} -Z --key-delimiter== {flag}", stdin=lines)
        broker.run(apply(topic, f"--upsert --forget-forms {flag}"))
    assert sql(f"TABLE {topic} ORDER BY id") == f"1|0|\n2|{large}|b"
    check = f"table check --db {database()} --table {topic} {flag}"
    broker.run(check)
    sql(f"UPDATE {topic} SET n = 1 WHERE id = 2")
    assert '{"id":2}' in broker.run(check, code=1)


@pytest.mark.parametrize("status", [503, 404, 200, "lag"])
def test_an_outage_makes_no_dead_letter(broker, mock, topic, status):
    number = register(mock.url, "s", record("R", n="int"))
    broker.send(topic, [framed(number, b"\2"), framed(number, b"\2\2")])
    flags = f"--schema-registry {mock.url} --value-type jsonb --dead-letter {topic}_dead"
    command = [kit.BINARY, *apply(topic, f"{flags} -b {broker.address}").split()]
    documents, mock.documents = mock.documents, {}
    mock.outage = None if status == "lag" else status
    with kit.running(command, stdout=subprocess.DEVNULL) as process:
        eventually(lambda: mock.requests)
        mock.documents, mock.outage = documents, None
        assert process.wait(60) == 0
    assert sql(f"SELECT value FROM {topic}") == '{"n": 1}'
    assert sql(f"SELECT value FROM {topic}_dead ORDER BY 1") == "\\x00000000010202"


def test_change_events_without_a_schema(broker, topic):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, n int, big text NOT NULL, span interval)")
    unchanged = "__debezium_unavailable_value"

    def send(op, **row):
        event = {"before": row, "after": None if op == "d" else row, "op": op}
        broker.send(topic, [json.dumps(event)])

    send("c", id=1, n=1, big="kept")
    send("r", id=2, n=1, big="")
    send("u", id=1, n=2, big=unchanged)
    send("d", id=2)
    for row, reason in [({"big": unchanged}, "has no row"), ({"span": 5}, "how Debezium encoded")]:
        send("c", id=3, **row)
        assert reason in broker.run(apply(topic, "--upsert"), code=1)
        broker.run(apply(topic, "--upsert --dead-letter dead"))
    assert sql(f"TABLE {topic}") == "1|2|kept|"


@pytest.mark.parametrize(("kind", "reason"), [("varbit", "its length"), ("bytea", "how Debezium")])
def test_a_value_that_would_be_misread_stops_it(broker, topic, kind, reason):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, v {kind})")
    broker.send(topic, ['{"op":"c","after":{"id":1,"v":"1010"}}'])
    assert reason in broker.run(apply(topic, "--upsert"), code=1)


def test_the_short_key_of_a_tombstone_waits_for_its_schema(broker, mock, topic):
    sql(f"CREATE TABLE {topic} (id text PRIMARY KEY); INSERT INTO {topic} VALUES ('ab'), ('c')")
    number = register(mock.url, "k", record("K", id="string"))
    broker.send(topic, [None], key=framed(number, b"\4ab"))
    flags = f"--upsert --schema-registry {mock.url} -b {broker.address}"
    documents, mock.documents = mock.documents, {}
    with kit.running([kit.BINARY, *apply(topic, flags).split()]) as process:
        eventually(lambda: len(mock.requests) > 1)
        mock.documents = documents
        assert process.wait(60) == 0
    assert sql(f"TABLE {topic}") == "c"


def test_a_placeholder_needs_a_sign_of_debezium(broker, topic):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, big text)")
    flat = '{"id": 1, "big": "__debezium_unavailable_value"}'
    broker.send(topic, ['{"id": 1, "big": "kept"}', flat], headers=DEBEZIUM)
    for flag, big in [("--debezium", "kept"), ("--source-form big=text", flat[18:-2])]:
        broker.send(topic, [flat])
        assert flag in broker.run(apply(topic, "--upsert --forget-forms"), code=1)
        broker.run(apply(topic, f"--upsert --forget-forms {flag}"))
        assert sql(f"SELECT big FROM {topic}") == big


def test_a_null_of_debezium_replaces_no_large_value(broker, topic):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, many real[])")

    def send(op, key, many, before=None):
        event = {"op": op, "before": before, "after": {"id": key, "many": many}}
        broker.send(topic, [json.dumps(event)])

    large = list(range(999))
    for key, many in enumerate([[1], large, large]):
        send("c", key, many)
        send("u", key, None, {"id": 1} if key == 1 else None)
    for _ in range(2):
        error = broker.run(apply(topic, "--upsert"), code=1)
        assert "offset 5" in error and "REPLICA IDENTITY FULL" in error
    assert sql(f"SELECT id FROM {topic} WHERE many IS NOT NULL") == "2"
    broker.run(apply(topic, "--upsert --allow-loss many"))
    assert sql(f"SELECT id FROM {topic} WHERE many IS NOT NULL") == ""


def test_an_envelope_after_a_byte_order_mark_is_opened(broker, topic):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, v text, source text)")
    broker.send(topic, ['\ufeff{"op":"c","after":{"id":1,"v":"a"},"source":{}}'], key="1")
    broker.run(apply(topic, "--upsert --ignore-unknown-fields"))
    assert sql(f"TABLE {topic}") == "1|a|"


def test_it_starts_at_the_offsets_of_a_group_once(broker, topic):
    broker.send(topic, ["a", "b", "c"])
    command = apply(topic, "--from-group sink --value-type text")
    assert "sink" in broker.run(command, code=1)
    for offset in (2, 0):
        broker.run(f"group reset-offsets sink --topic {topic} --to-offset {offset} --execute")
        broker.run(command)
        assert sql(f"SELECT value FROM {topic}") == "c"
