"""An exactly-once application: copies the topic `input` to `output` in upper case.

    pip install confluent-kafka
    fencepost drill -- python3 examples/uppercase.py

With one of MISTAKES as its argument, it has a typical bug that the drill finds.
"""

import os
import sys
from typing import Any

from confluent_kafka import (  # type: ignore[import-not-found]
    Consumer,
    KafkaException,
    Producer,
)

MISTAKES = ("offsets-outside-transaction", "no-rewind", "no-transaction")
MISTAKE = sys.argv[1] if len(sys.argv) > 1 else None
COMMON = {
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    # By default, librdkafka 2.16 can hang after it loses the connection to a cluster's only broker.
    "metadata.recovery.strategy": "none",
}


def new_producer() -> Any:
    if MISTAKE == "no-transaction":
        return Producer(COMMON)
    # The id is the same after a restart, which aborts the transaction that was left open.
    producer = Producer({**COMMON, "transactional.id": "uppercase"})
    producer.init_transactions()
    return producer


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
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata())
        producer.commit_transaction()


def main() -> None:
    if MISTAKE not in (None, *MISTAKES):
        sys.exit(f"usage: uppercase.py [{' | '.join(MISTAKES)}]")
    producer = new_producer()
    consumer = Consumer(
        {
            **COMMON,
            "group.id": "uppercase",
            # A static member rejoins at once after a crash.
            "group.instance.id": "uppercase-1",
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
        }
    )
    consumer.subscribe(["input"])
    while True:
        records = [record for record in consumer.consume(500, 0.1) if not record.error()]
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
