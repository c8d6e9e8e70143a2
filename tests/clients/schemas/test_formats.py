"""What Confluent's serializers write decodes to the same values, and they read what we write."""

import json
import os
from random import Random

import generated
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from kit import BY_TOPIC, context, exact, framed, protoc, record, register

SEEDS = range(int(os.environ.get("SCHEMA_SEEDS", 6)))


def client(url):
    return SchemaRegistryClient({"url": url})


def check(broker, url, topic, pairs, deserialize, flags=""):
    """The topic holds the first values of `pairs`, whose JSON is the second."""
    lines = broker.run(f"consume {topic} -e --schema-registry {url}")
    assert [exact(it) for it in lines.splitlines()] == [it[1] for it in pairs]
    broker.run(f"produce {topic} --schema-registry {url} {flags}", stdin=lines)
    ours = broker.read(topic, 2 * len(pairs))[len(pairs) :]
    assert [deserialize(it, context(topic)) for it in ours] == [it[0] for it in pairs]


def check_avro(broker, url, topic, schema, pairs):
    serialize = AvroSerializer(client(url), json.dumps(schema), conf=BY_TOPIC)
    broker.send(topic, [serialize(it[0], context(topic)) for it in pairs])
    check(broker, url, topic, pairs, AvroDeserializer(client(url), conf=BY_TOPIC))


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_avro(broker, registry, topic, seed):
    schema, make = generated.avro(Random(seed), kinds=["record"])
    check_avro(broker, registry, topic, schema, [make() for _ in range(20)])


def test_plain_avro_bytes_have_no_length(broker, mock, topic):
    check_avro(broker, mock.url, topic, "bytes", [(b"\xff\0", "/wA=")])


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_protobuf(broker, registry, mock, topic, tmp_path, seed):
    message, make = generated.protobuf(Random(seed), "Main")
    text = f'syntax = "proto3"; package p{seed}; message First {{}} {message}'
    kind = protoc(tmp_path, {topic: text})[0].Main
    pairs = [(kind(**value), expected) for value, expected in (make() for _ in range(20))]
    # Python registers a descriptor, and Apicurio takes only text. Both get the same ID.
    mock.last_id = register(registry, f"{topic}-value", text, "PROTOBUF") - 1
    serialize = ProtobufSerializer(kind, client(mock.url), BY_TOPIC)
    broker.send(topic, [serialize(it[0], context(topic)) for it in pairs])
    check(broker, registry, topic, pairs, ProtobufDeserializer(kind), "--value-schema #Main")
    check(broker, mock.url, topic, pairs * 2, ProtobufDeserializer(kind), "--value-schema #Main")


def test_json_schema(broker, registry, topic):
    schema = '{"title": "T", "type": "object", "properties": {"n": {"type": "integer"}}}'
    value = {"n": 2**63 - 1, "text": "a\nb"}
    serialize = JSONSerializer(schema, client(registry), conf=BY_TOPIC)
    broker.send(topic, [serialize(value, context(topic))])
    check(broker, registry, topic, [(value, value)], JSONDeserializer(schema))


def test_avro_references(broker, registry, topic):
    register(registry, "a.Part", record("a.Part", n="int"))
    whole = record("a.Whole", x="a.Part", y="Part")
    number = register(registry, f"{topic}-value", whole, references=["a.Part"])
    broker.send(topic, [framed(number, b"\x02\x04")])
    pair = generated.same({"x": {"n": 1}, "y": {"n": 2}})
    check(broker, registry, topic, [pair], AvroDeserializer(client(registry), conf=BY_TOPIC))


def test_protobuf_imports_and_guid_headers(broker, mock, topic, tmp_path):
    files = {
        "part": 'syntax = "proto3"; message Part { int32 n = 1; }',
        "whole": """syntax = "proto3"; import "part.proto"; import "google/type/money.proto";
            message Outer { map<string, int32> m = 1;
                message Inner { Part part = 1; google.type.Money money = 2; } }""",
    }
    kind = protoc(tmp_path, files)[1].Outer.Inner
    value = {"part": {"n": 0}, "money": {"currency_code": "EUR", "units": 3, "nanos": 5}}
    settings, ctx = {"schema.id.serializer": header_schema_id_serializer}, context(topic)
    payload = ProtobufSerializer(kind, client(mock.url), BY_TOPIC | settings)(kind(**value), ctx)
    broker.send(topic, [payload], headers=ctx.headers)
    # In text, Java does not count the entry type of the map.
    number = register(mock.url, "text", files["whole"], "PROTOBUF", ["part.proto"])
    broker.send(topic, [framed(number, b"\x04\0\0" + payload)])
    pairs, flags = [(kind(**value), value)] * 2, "--value-schema #Outer.Inner"
    check(broker, mock.url, topic, pairs, ProtobufDeserializer(kind), flags)


def test_undecodable_records_keep_their_bytes(broker, registry, topic):
    number = register(registry, f"{topic}-value", record("N", n="long"))
    values = [framed(number, b"\2"), framed(number, b"\2\2"), framed(99999, b""), b"\1" * 20]
    broker.send(topic, [*values, b"text", None], key=(-2).to_bytes(8, "big", signed=True))
    lines = broker.run(f"consume {topic} -eJ --key-format integer --schema-registry {registry}")
    rows = [json.loads(it) for it in lines.splitlines()]
    assert [it.pop("keyDecoded") for it in rows] == [-2] * 6
    assert rows[0].pop("payloadDecoded") == {"n": 1}
    for row, reason in zip(rows[1:], ["bytes remain", "has no schema 99999", "no GUIDs"]):
        assert reason in row.pop("payloadError")
    assert rows == [json.loads(it) for it in broker.run(f"consume {topic} -eJ").splitlines()]
    produce = f"produce {topic} --schema-registry {registry}"
    error = broker.run(produce, stdin='{"n":1}\r\n\r\n{"n":"x"}\n{"n":3}', code=2)
    assert "record 2" in error and "field n" in error and "acknowledged: 1" in error
