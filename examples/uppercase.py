"""An exactly-once application: copies the topic `input` to `output` in upper case.

    pip install confluent-kafka
    fencepost drill -- python3 examples/uppercase.py

With one of MISTAKES as its argument, it has a typical bug that the drill finds.
"""

import os
import sys
import time
from typing import Any

from confluent_kafka import (  # type: ignore[import-not-found]
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
)

MISTAKES = (
    "offsets-outside-transaction",
    "no-rewind",
    "no-transaction",
    "read-uncommitted",
    "keep-revoked-records",
    "no-generation",
)
MISTAKE = sys.argv[1] if len(sys.argv) > 1 else None
# Each instance has its own name, which stays the same after a restart.
NAME = f"uppercase-{os.environ.get('DRILL_INSTANCE', '0')}"
COMMON = {
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    # By default, librdkafka 2.16 can hang after it loses the connection to a cluster's only broker.
    "metadata.recovery.strategy": "none",
}


def new_producer() -> Any:
    if MISTAKE == "no-transaction":
        return Producer(COMMON)
    # The id is the same after a restart, which aborts the transaction that was left open.
    producer = Producer({**COMMON, "transactional.id": NAME})
    producer.init_transactions()
    return producer


def read(consumer: Any) -> list[Any]:
    records = consumer.consume(500, 0.1)
    if MISTAKE == "keep-revoked-records" and records:
        # Any call can rebalance. The records that were collected before it are then read again.
        end = time.monotonic() + 2
        while time.monotonic() < end:
            records += consumer.consume(500, 0.1)
    for error in filter(None, (record.error() for record in records)):
        # After a fatal error, as when another instance has taken its id, it never reads again.
        if error.code() == KafkaError._FATAL:
            raise KafkaException(error)
    return [record for record in records if not record.error()]


def group_metadata(consumer: Any) -> Any:
    if MISTAKE == "no-generation":
        # With only the group id, the broker cannot tell that this instance has been replaced.
        consumer = Consumer({**COMMON, "group.id": "uppercase"})
    return consumer.consumer_group_metadata()


def process(consumer: Any, producer: Any, records: list[Any]) -> None:
    if MISTAKE != "no-transaction":
        producer.begin_transaction()
    for record in records:
        producer.produce("output", key=record.key(), value=record.value().upper())
    producer.flush()
    if MISTAKE == "no-transaction":
        consumer.commit(asynchronous=False)
    elif MISTAKE == "offsets-outside-transaction":
        producer.commit_transaction()
        consumer.commit(asynchronous=False)
    else:
        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, group_metadata(consumer))
        producer.commit_transaction()


def main() -> None:
    if MISTAKE not in (None, *MISTAKES):
        sys.exit(f"usage: uppercase.py [{' | '.join(MISTAKES)}]")
    isolation = "read_uncommitted" if MISTAKE == "read-uncommitted" else "read_committed"
    producer = new_producer()
    consumer = Consumer(
        {
            **COMMON,
            "group.id": "uppercase",
            # A static member rejoins at once after a crash.
            "group.instance.id": NAME,
            "heartbeat.interval.ms": 500,
            "isolation.level": isolation,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
        }
    )
    consumer.subscribe(["input"])
    while True:
        records = read(consumer)
        if not records:
            continue
        try:
            process(consumer, producer, records)
        except KafkaException:
            # Exiting is the simplest right reaction: the next start resumes at the committed offsets.
            if MISTAKE != "no-rewind":
                raise
            # The consumer is past the aborted records, so its next commit skips them.
            producer = new_producer()
            process(consumer, producer, [])


if __name__ == "__main__":
    main()
