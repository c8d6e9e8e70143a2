"""A share consumer and a transactional producer on librdkafka; see ../README.md.

share.py member BOOTSTRAP TOPIC GROUP
share.py produce BOOTSTRAP TOPIC PARTITIONS
"""

import select
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer


def report(*fields):
    print(*fields, sep="\t", flush=True)


def now():
    return time.time_ns() // 1_000_000


def member(config, topic, group):
    consumer = ShareConsumer(config | {"group.id": group, "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([topic])
    idle = now()
    while True:
        began = now()
        records = list(consumer.poll(0.1))
        if not records:
            idle = began
            continue
        for record in records:
            if record.error():
                raise KafkaException(record.error())
            report("delivered", record.value().decode(), idle)
        time.sleep(0.03)
        acknowledge(consumer, records)


def acknowledge(consumer, records):
    accepted = []
    for record in records:
        if record.offset() % 10 == 0 and record.delivery_count() == 1:
            consumer.acknowledge(record, AcknowledgeType.RELEASE)
        else:
            report("accepted", record.value().decode())
            consumer.acknowledge(record, AcknowledgeType.ACCEPT)
            accepted.append(record)
    for acknowledged, error in consumer.commit_sync().items():
        if error is not None:
            print(error, file=sys.stderr)
            continue
        for record in accepted:
            if record.partition() == acknowledged.partition:
                report("confirmed", record.value().decode(), now())


def retry(call):
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def produce(config, topic, partitions):
    producer = Producer(config | {"transactional.id": topic})
    retry(producer.init_transactions)
    number = 0
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        number += 1
        values = [f"{number}-{index}" for index in range(40)]
        outcome = "aborted"
        producer.begin_transaction()
        try:
            for index, value in enumerate(values):
                producer.produce(topic, value, partition=index % int(partitions))
            # An abort discards unsent records, which would never reach the log.
            producer.flush()
            if number % 4 != 2:
                retry(producer.commit_transaction)
                outcome = "committed"
        except KafkaException as error:
            print(error, file=sys.stderr)
        if outcome == "aborted":
            retry(producer.abort_transaction)
        for value in values:
            report(outcome, value)


if __name__ == "__main__":
    common = {"bootstrap.servers": sys.argv[2], "reconnect.backoff.max.ms": 200}
    {"member": member, "produce": produce}[sys.argv[1]](common, *sys.argv[3:])
