"""Every cell of the matrix ends equal to its source, or rejected. See also test_debezium.py."""

import base64
import functools
import io
import json
from decimal import Decimal

import fastavro
import matrix
import pytest
from kit import database, framed, protoc, record, register, sql

MICROS = "(extract(epoch FROM v) * 1000000)::bigint"
# How a program holds a value of each type, and the SQL that gives it. Other types are text.
KINDS = {
    "boolean": ("boolean", "v"),
    "smallint": ("long", "v"),
    "integer": ("long", "v"),
    "bigint": ("long", "v"),
    "real": ("float", "v::float8"),
    "double": ("double", "v"),
    "numeric": ("decimal", "v + 0 * 1 / (v <> 'NaN')::int"),
    "bytea": ("bytes", "encode(v, 'hex')"),
    "date": ("date", "v - '1970-01-01'"),
    "time": ("time", MICROS),
    "timestamp": ("local", MICROS),
    "timestamptz": ("instant", MICROS),
    "interval": ("duration", f"{MICROS} / (extract(year FROM v) + extract(day FROM v) = 0)::int"),
    "hstore": ("map", "v"),
}
LOGICAL = {
    "date": ("int32", "date", "org.apache.kafka.connect.data.Date"),
    "time": ("int64", "time-micros", "io.debezium.time.MicroTime"),
    "local": ("int64", "local-timestamp-micros", "io.debezium.time.MicroTimestamp"),
    "instant": ("int64", "timestamp-micros", None),
    "duration": ("int64", None, None),
}
WRAPS = ["", "array", "array of a domain", "domain", "narrower"]


def kind_of(cell):
    name = cell.base.split("(")[0].split(" ")[0]
    text = ("string", "concat(v)")
    return text if cell.base.endswith("[]") else KINDS.get(name, text)


def unscaled(value):
    sign, digits, exponent = value.as_tuple()
    number = int("".join(map(str, digits))) * (-1 if sign else 1) * 10 ** max(exponent, 0)
    return number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True), max(-exponent, 0)


def plain(kind, value):
    """As JSON libraries write it."""
    if kind == "bytes":
        return json.dumps(base64.b64encode(value).decode())
    is_finite = kind not in ("float", "double") or abs(value) < float("inf")
    return str(value) if kind == "decimal" else json.dumps(value if is_finite else str(value))


def connect(kind, value):
    """The schema and the JSON of Kafka Connect's converter."""
    schema = {"type": {"long": "int64"}.get(kind, kind)}
    if kind == "decimal":
        value, scale = unscaled(value)
        name = "org.apache.kafka.connect.data.Decimal"
        schema, kind = {"type": "bytes", "name": name, "parameters": {"scale": str(scale)}}, "bytes"
    elif kind == "map":
        schema |= {"keys": {"type": "string"}, "values": {"type": "string", "optional": True}}
    elif kind in LOGICAL:
        schema = {"type": LOGICAL[kind][0], "name": LOGICAL[kind][2]}
    text = plain(kind, value).replace("inf", "Infinity").replace("nan", "NaN")
    return schema, text if kind in ("float", "double") else plain(kind, value)


def avro(kind, value):
    """The schema, the same without its logical type, and the value."""
    if kind == "decimal":
        value, scale = unscaled(value)
        logical = {"logicalType": "decimal", "scale": scale, "precision": 99}
        return {"type": "bytes"} | logical, "bytes", value
    if kind in LOGICAL:
        layout = "int" if kind == "date" else "long"
        return {"type": layout, "logicalType": LOGICAL[kind][1]}, layout, value
    schema = {"type": "map", "values": ["null", "string"]} if kind == "map" else kind
    return schema, schema, value


class Writer:
    """Each method writes a record with the ID and one field."""

    def __init__(self, mock, directory):
        self.mock, self.directory = mock, directory

    def plain(self, n, field, kind, value, is_array):
        text = plain(kind, value)
        return f'{{"id": {n}, "{field}": {f"[{text}]" if is_array else text}}}'

    def connect(self, n, field, kind, value, is_array):
        schema, text = connect(kind, value)
        if is_array:
            schema, text = {"type": "array", "items": schema}, f"[{text}]"
        fields = [{"field": "id", "type": "int32"}, schema | {"field": field}]
        schema = json.dumps({"type": "struct", "fields": fields})
        return f'{{"schema": {schema}, "payload": {{"id": {n}, "{field}": {text}}}}}'

    def avro(self, n, field, kind, value, is_array):
        *schemas, value = avro(kind, value)
        schemas = [{"type": "array", "items": it} if is_array else it for it in schemas]
        schema, layout = (record("R", id="int", **{field: it}) for it in schemas)
        out = io.BytesIO()
        fastavro.schemaless_writer(out, layout, {"id": n, field: [value] if is_array else value})
        return framed(register(self.mock.url, "s", schema), out.getvalue())

    def protobuf(self, n, field, kind, value, is_array):
        if kind == "map":
            return None
        scalar = {"boolean": "bool", "long": "int64", "decimal": "string"}.get(kind, kind)
        scalar = LOGICAL[kind][0] if kind in LOGICAL else scalar
        value = f"{value:f}" if kind == "decimal" else value
        label = "repeated" if is_array else "optional"
        message = getattr(self.messages, f"{label}_{scalar}")
        payload = message(id=n, v=[value] if is_array else value).SerializeToString()
        text = f'syntax = "proto3"; message R {{ int32 id = 1; {label} {scalar} {field} = 2; }}'
        return framed(register(self.mock.url, "s", text, "PROTOBUF"), b"\0" + payload)

    @functools.cached_property
    def messages(self):
        scalars = ["bool", "int32", "int64", "float", "double", "string", "bytes"]
        text = "".join(
            f"message {label}_{it} {{ int32 id = 1; {label} {it} v = 2; }}"
            for label in ("optional", "repeated")
            for it in scalars
        )
        return protoc(self.directory, {"cells": f'syntax = "proto3"; {text}'})[0]


@pytest.fixture(scope="module")
def tables():
    sql(matrix.SET_UP)
    everything = [matrix.Table(f"m{n}", matrix.cells(it)) for n, it in enumerate(WRAPS)]
    for table in everything:
        table.insert()
    return everything


def held(kind, text):
    value = json.loads(text, parse_float=Decimal)
    convert = {"bytes": bytes.fromhex, "float": float, "double": float, "decimal": Decimal}
    return convert[kind](text.strip('"')) if kind in convert else value


@pytest.mark.parametrize("way", ["plain", "connect", "avro", "protobuf"])
def test_written_by_programs(broker, mock, tables, tmp_path, way):
    write, verdicts = getattr(Writer(mock, tmp_path), way), []
    for table in tables:
        records = {}
        for n, text in table.evaluate(lambda it: kind_of(it)[1]).items():
            cell = table.cells[n]
            kind = kind_of(cell)[0]
            records[n] = write(n, table.column(cell), kind, held(kind, text), "array" in cell.wrap)
        records = {n: it for n, it in records.items() if it}
        broker.send(f"{way}.{table.name}", records.values())
        flag = f"--schema-registry {mock.url}"
        found = table.judge(broker, f"{way}.{table.name}", flag, list(records))
        verdicts += [(table.cells[n], it) for n, it in found.items()]

    def excuse(cell):
        if cell.base in ("json", "jsonb") and (way == "plain" or cell.literal[0] not in "[{"):
            return "a string may be a JSON string"
        is_unmarked = way == "plain" and kind_of(cell)[0] in ("bytes", "duration", "local", "date")
        return "no schema or mark" if is_unmarked else None

    counts = matrix.assert_no_wrong_cell(way, verdicts, excuse)
    assert counts["exact"] > counts.get("rejected", 0)


def test_published(broker, tables):
    verdicts = []
    for table in tables:
        topic = f"published.{table.name}"
        broker.run(f"table publish --db {database()} --table {table.name} --topic {topic} --once")
        found = table.judge(broker, topic, "", list(table.cells))
        verdicts += [(table.cells[n], it) for n, it in found.items()]

    def excuse(cell):
        is_null = "null" in cell.literal and cell.base in ("json", "jsonb", "pair")
        is_nested_null = is_null and ("array" in cell.wrap or cell.base == "pair")
        return "lost before the topic" if is_nested_null or cell.literal[:5] == "[0:1]" else None

    counts = matrix.assert_no_wrong_cell("publish", verdicts, excuse)
    assert counts["exact"] > 4 * counts.get("rejected", 0)
