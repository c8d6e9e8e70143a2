"""Measures `consume` beside Confluent's Python deserializers, and the console's record pages."""

import json
import statistics
import subprocess
import tempfile
import time
from decimal import Decimal
from pathlib import Path

import kit
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

RECORDS = 200_000
AVRO = kit.record(
    "Order",
    id="long",
    customer="string",
    note=["null", "string"],
    total={"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2},
    created={"type": "long", "logicalType": "timestamp-millis"},
    lines={"type": "array", "items": kit.record("Line", sku="string", count="int")},
)
PROTOBUF = """syntax = "proto3"; message Order { int64 id = 1; string customer = 2;
    optional string note = 3; double total = 4; int64 created = 5; repeated Line lines = 6; }
    message Line { string sku = 1; int32 count = 2; }"""


def order(n):
    lines = [{"sku": f"sku-{n + it}", "count": it} for it in range(3)]
    head = {"id": n, "customer": f"customer-{n}", "note": "leave it at the door"}
    return head | {"total": Decimal(n) / 100, "created": 17 * 10**11 + n, "lines": lines}


def seconds(work):
    """The median of three runs after a warm-up."""
    times = []
    for _ in range(4):
        began = time.perf_counter()
        work()
        times.append(time.perf_counter() - began)
    return statistics.median(times[1:])


def measure(broker, url, topic, serialize, deserialize):
    context = kit.context(topic)
    broker.send(topic, [serialize(order(n), context) for n in range(2000)] * (RECORDS // 2000))
    command = f"{kit.BINARY} consume {topic} -e -b {broker.address} --schema-registry {url}"

    def ours():
        assert subprocess.check_output(command.split()).count(b'{"id":') == RECORDS

    def theirs():
        for value in values:
            deserialize(value, context)

    values = broker.read(topic, RECORDS)
    rates = [RECORDS / seconds(it) for it in (ours, theirs)]
    page = f"{broker.admin}/ui/topics/{topic}/records"
    pages = [1000 * seconds(lambda: kit.http(page + it)) for it in ("", "?value=absent")]
    print(f"{topic}: {rates[0]:.0f} records/s, Python {rates[1]:.0f}", end="; ")
    print(f"page {pages[0]:.0f} ms, search {pages[1]:.0f} ms")


def main(directory):
    url = kit.Mock().url
    client = SchemaRegistryClient({"url": url})
    kind = kit.protoc(directory, {"order": PROTOBUF})[0].Order
    protobuf = ProtobufSerializer(kind, client, kit.BY_TOPIC)
    with kit.serve(directory / "data", f"--schema-registry {url}") as broker:
        avro = AvroSerializer(client, json.dumps(AVRO), conf=kit.BY_TOPIC)
        measure(broker, url, "avro", avro, AvroDeserializer(client, conf=kit.BY_TOPIC))
        read = ProtobufDeserializer(kind)
        measure(broker, url, "protobuf", lambda it, at: protobuf(kind(**it), at), read)


with tempfile.TemporaryDirectory() as scratch:
    main(Path(scratch))
