"""What `table apply` rejects, and how it continues with a flag."""

import json

import pytest
from kit import database, framed, record, register, sql
from test_apply import DEBEZIUM, apply


def check(topic, flags=""):
    return f"table check --db {database()} --table {topic} {flags}"


def table(topic, columns):
    sql(f"CREATE TABLE {topic} (id int PRIMARY KEY, {columns})")


@pytest.mark.parametrize(
    ("kind", "value", "form", "text"),
    [
        ("interval", 90000000, "microseconds", "00:01:30"),
        ("interval[]", [-1.5], "days", "{-36:00:00}"),
        ("date", 19782, "days", "2024-02-29"),
        ("time", 86400000, "milliseconds", "24:00:00"),
        ("timestamp", -1, "microseconds", "1969-12-31 23:59:59.999999"),
        ("timestamptz", 1700000000.25, "seconds", "2023-11-14 22:13:20.25+00"),
        ("bytea", "AP8Q", "base64", "\\x00ff10"),
        ("bytea", "00ff", "hex", "\\x00ff"),
        ("numeric(9,2)", "/2o=", "decimal:2", "-1.50"),
        ("numeric", "1234", "text", "1234"),
        ("jsonb", "null", "json-text", "null"),
        ("jsonb", "{}", "json", '"{}"'),
    ],
    ids=range(12),
)
def test_flattened_rows_need_a_form(broker, topic, kind, value, form, text):
    table(topic, f"v {kind}")
    broker.send(topic, ['{"id": 1}', json.dumps({"id": 2, "v": value})], headers=DEBEZIUM)
    error = broker.run(apply(topic, "--upsert"), code=1)
    assert "--source-form v=FORM" in error and form.split(":")[0] in error and "offset 1" in error
    broker.run(apply(topic, f"--upsert --source-form v={form}"))
    assert sql(f"SET timezone = UTC; SELECT v::text FROM {topic} WHERE id = 2") == text
    broker.run(check(topic, f"--source-form v={form}"))
    assert "--source-form" in broker.run(check(topic), code=1)


def test_a_restart_needs_the_forms_of_the_last_start(broker, topic):
    table(topic, "v interval, w bytea")
    broker.send(topic, ['{"id": 1, "v": 90}'])
    broker.run(apply(topic, "--upsert --source-form v=milliseconds --source-form w=hex"))
    broker.send(topic, ['{"id": 2, "v": 90}'])
    sql(f"ALTER TABLE {topic} DROP w")
    assert "with --source-form v=milliseconds;" in broker.run(apply(topic, "--upsert"), code=1)
    broker.run(apply(topic, "--upsert --source-form v=days"))
    assert "v=days" in broker.run(apply(topic, "--upsert"), code=1)
    broker.run(apply(topic, "--upsert --forget-forms"))
    broker.send(topic, ['{"id": 3, "v": 90}'])
    broker.run(apply(topic, "--upsert"))
    assert sql(f"SELECT v FROM {topic} ORDER BY id") == "00:00:00.09\n2160:00:00\n00:01:30"


def test_flags_must_suit_the_table(broker, topic):
    table(topic, "v timestamptz")
    broker.send(topic, ['{"id": 1, "v": 1700000000000}'])
    for flags in ["v=base64", "w=days", "v=weeks", "v=days --source-form v=utc"]:
        broker.run(apply(topic, f"--upsert --source-form {flags}"), code=2)
    broker.run(apply(topic, "--debezium"), code=2)
    assert "out of range" in broker.run(apply(topic, "--upsert --source-form v=seconds"), code=1)
    assert topic not in sql("TABLE fencepost_apply.positions")


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        ("numeric(3,1)", 1.25, "1.3"),
        ("timestamp", "2024-01-02T03:04:05+02:00", "2024-01-02 03:04:05"),
        ("date", "20240102T030405", "2024-01-02"),
        ("interval day", "P1DT1H", "1 day"),
        ("int GENERATED ALWAYS AS IDENTITY", 7, "1"),
    ],
    ids=range(5),
)
def test_a_loss_must_be_allowed(broker, topic, kind, value, text):
    table(topic, f"v {kind}")
    broker.send(topic, ['{"id": 1}'])
    broker.run(apply(topic, "--upsert"))
    broker.send(topic, [json.dumps({"id": 1, "v": value})])
    error = broker.run(apply(topic, "--upsert"), code=1)
    assert 'column "v"' in error and "--allow-loss" in error
    broker.run(apply(topic, "--upsert --allow-loss v"))
    assert sql(f"SELECT v FROM {topic}") == text
    broker.run(check(topic, "--allow-loss v"))


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        ("interval minute to second", "01:30", "00:01:30"),
        ("interval minute", 120, "02:00:00"),
        ("interval day to hour[]", ["1 2"], '{"1 day 02:00:00"}'),
        ("interval year to month", "14", "1 year 2 mons"),
        ("interval minute[]", "{120}", None),
        ("jsonb[]", [[1], 2], "{[1],2}"),
        ("int[]", [[[1]], [2]], None),
        ("bytea", "-_8=", None),
        ("timestamp", "2024-01-02+02:00", None),
        ("date", "2024-01-02T0304Z", None),
        ("timestamp[]", "{now}", None),
        ("oid", -1, None),
        ("interval", "P1.1Y", None),
        ("interval", "P11e-1Y", None),
        ("interval", "P1.1-2-3", None),
        ("interval", "1 day 0.01 Decades", None),
        ("interval year", 1.01, None),
        ("interval[]", '{"1.5 us"}', None),
        ("interval", "0.0001 ms", None),
        ("interval", "1.25 years 0.5 mon 0.001 ms", "1 year 3 mons 15 days 00:00:00.000001"),
    ],
    ids=range(20),
)
def test_unusual_spellings_are_exact_or_rejected(broker, topic, kind, value, text):
    table(topic, f"v {kind}")
    broker.send(topic, [json.dumps({"id": 1, "v": value})])
    output = broker.run(apply(topic, "--upsert"), code=0 if text else 1)
    assert sql(f"SELECT v FROM {topic}") == text if text else 'column "v"' in output


def test_a_float_is_widened_exactly(broker, topic):
    table(topic, "v numeric")
    broker.send(topic, [wrapped({"v": {"type": "float"}}, id=1, v=123456792)])
    broker.run(apply(topic, "--upsert"))
    assert sql(f"SELECT v FROM {topic}") == "123456792"


def test_no_omitted_value_is_taken_from_before_a_dead_letter(broker, topic):
    table(topic, "doc text, n smallint, v real[]")
    rows = [("old", 1), ("new", 99999), ("__debezium_unavailable_value", 2)]
    rows = [json.dumps({"id": 1, "doc": doc, "n": n}) for doc, n in rows]
    broker.send(topic, rows, key="1", headers=DEBEZIUM)
    broker.send(topic, ['{"id": 2, "v": null}'], key="2", headers={"__debezium.oldkey": "3"})
    broker.run(apply(topic, f"--upsert --dead-letter {topic}_dead"))
    assert sql(f"TABLE {topic}") == "1|old|1|"
    assert sql(f"SELECT count(*) FROM {topic}_dead") == "3"
    broker.run(check(topic), code=1)


def test_a_tombstone_needs_keys_that_were_primary_keys(broker, topic):
    table(topic, "customer int")
    for key, value in [("03", '{"id": 3}'), ("", '{"id": 4}'), ('{"id": 3}', None)]:
        broker.send(topic, [value], key=key)
    broker.send(topic, ['{"id": 2, "customer": 5}'], key="5")
    broker.run(apply(topic, "--upsert"))
    broker.send(topic, [None], key="2")
    assert "key of offset 3" in broker.run(apply(topic, "--upsert"), code=1)
    assert sql(f"SELECT id FROM {topic} ORDER BY id") == "2\n4"
    broker.run(apply(topic, "--upsert --trust-tombstones"))
    assert sql(f"SELECT id FROM {topic}") == "4"
    assert "only-in-topic" in broker.run(check(topic), code=1)
    broker.run(check(topic, "--trust-tombstones"))


def test_binary_keys_delete_once_they_have_a_format(broker, topic):
    table(topic, "v text")
    broker.send(topic, ['{"id": 7}', None], key=(7).to_bytes(4, "big"))
    assert "--key-format" in broker.run(apply(topic, "--upsert"), code=1)
    broker.run(apply(topic, "--upsert --key-format integer"))
    assert sql(f"TABLE {topic}") == ""


def test_only_objects_and_arrays_in_avro_strings_are_parsed(broker, mock, topic):
    table(topic, "v jsonb")
    register(mock.url, f"{topic}-value", record("R", id="int", v="string"))
    rows = [json.dumps({"id": n, "v": it}) for n, it in enumerate(['{"a":1}', "5", "{"])]
    broker.run(f"produce {topic} --schema-registry {mock.url}", stdin="\n".join(rows))
    broker.run(apply(topic, f"--upsert --schema-registry {mock.url}"))
    assert sql(f"SELECT v FROM {topic} ORDER BY id") == '{"a": 1}\n"5"\n"{"'


def wrapped(fields, **payload):
    listed = [{"field": key} | it for key, it in ({"id": {"type": "int32"}} | fields).items()]
    return json.dumps({"schema": {"type": "struct", "fields": listed}, "payload": payload})


def test_the_wrapper_is_read_as_by_kafka_connect(broker, topic):
    table(topic, "n int, b bytea, j jsonb, day int")
    fields = {
        "n": {"type": "int32", "optional": True, "default": 5},
        "b": {"type": "bytes", "default": "AP8="},
        "j": {"type": "string", "name": "io.debezium.data.Json", "optional": True},
        "day": {"type": "int32", "name": "io.debezium.time.Date"},
    }
    broker.send(topic, [wrapped(fields, id=1, j="null", day=19782)])
    broker.send(topic, [wrapped(fields, id=2, n=None, b=None, day=0, more=1)])
    broker.send(topic, ['{"id": 3, "ignored": "\\u0000"}', wrapped(fields, id=1)])
    assert "--ignore-unknown-fields" in broker.run(apply(topic, "--upsert"), code=1)
    error = broker.run(apply(topic, "--upsert --ignore-unknown-fields"), code=1)
    assert "field day: it is missing" in error
    assert sql(f"TABLE {topic} ORDER BY id") == "1|5|\\x00ff|null|19782\n2||\\x00ff||0\n3||||"


def test_local_times_do_not_take_the_zone_of_the_session(broker, topic):
    table(topic, "v timestamptz")
    local = {"type": "int64", "name": "io.debezium.time.MicroTimestamp"}
    broker.send(topic, [wrapped({"v": local}, id=1, v=0)])
    sql("ALTER DATABASE postgres SET timezone = 'Europe/Oslo'")
    try:
        assert "FORM is utc" in broker.run(apply(topic, "--upsert"), code=1)
        broker.run(apply(topic, "--upsert --source-form v=utc"))
    finally:
        sql("ALTER DATABASE postgres RESET timezone")
    assert sql(f"SELECT v = 'epoch' FROM {topic}") == "t"


def test_an_id_is_looked_up_with_its_subject(broker, mock, topic):
    table(topic, "payer text, payee text")
    register(mock.url, "other", record("P", id="int", payee="string", payer="string"))
    subject = f":.prod:{topic}-value"
    reference = {"name": "N", "subject": "name", "version": 1}
    own = record("P", id="int", payer="N", payee="string")
    own = {"id": 1, "subject": subject, "schema": json.dumps(own), "references": [reference]}
    name = {"schema": json.dumps({"type": "enum", "name": "N", "symbols": ["x", "ann"]})}
    mock.documents |= {
        f"/schemas/ids/1?subject={subject}": own,
        f"/schemas/ids/1?subject={topic}-value": own,
        f"/subjects/{subject}/versions/latest": own,
        "/subjects/:.prod:name/versions/1": name,
    }
    row, flag = '{"id":1,"payer":"ann","payee":"bob"}', f"--schema-registry {mock.url}"
    broker.run(f"produce {topic} {flag} --value-schema {subject}", stdin=row)
    assert broker.read(topic, 1) == [framed(1, b"\2\2\6bob")]
    assert broker.run(f"consume {topic} -e {flag}") == row + "\n"
    broker.run(apply(topic, f"--upsert {flag}"))
    assert sql(f"TABLE {topic}") == "1|ann|bob"


def test_a_huge_schema_is_no_outage(broker, mock, topic):
    mock.documents["/schemas/ids/1"] = {"schema": " " * (9 << 20)}
    broker.send(topic, [framed(1, b"")])
    flags = f"--schema-registry {mock.url} --value-type jsonb"
    assert "more than 2 MiB" in broker.run(apply(topic, flags), code=1)


def test_a_log_of_bytes_says_that_it_does_not_decode(broker, mock, topic):
    sql(f"""CREATE TABLE {topic} (partition int, "offset" bigint CHECK (false),
        timestamp timestamptz, key bytea, value bytea, headers jsonb)""")
    broker.send(topic, ["a"])
    assert "not decoded" in broker.run(apply(topic, f"--schema-registry {mock.url}"), code=1)
