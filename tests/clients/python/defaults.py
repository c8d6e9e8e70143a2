"""librdkafka with default settings. It takes the arguments of Defaults.java."""

import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

WARM_UP_SECONDS = 10


def produce(config, topic, rate, seconds, size):
    producer, latencies = Producer(config), []
    begin = time.monotonic()

    def delivered(error, message):
        if error:
            raise KafkaException(error)
        due = int(message.key()) / rate
        if due >= WARM_UP_SECONDS:
            latencies.append(time.monotonic() - begin - due)

    for number in range(rate * (WARM_UP_SECONDS + seconds)):
        while time.monotonic() < begin + number / rate:
            time.sleep(0.001)
            producer.poll(0)
        producer.produce(topic, bytes(size), str(number), on_delivery=delivered)
    producer.flush()
    latencies.sort()
    print(*(1000 * latencies[(len(latencies) - 1) * it // 100] for it in (50, 99, 100)))


def consume(config, topic, partitions, records):
    consumer = Consumer({**config, "group.id": "defaults"})
    consumer.assign([TopicPartition(topic, it, 0) for it in range(partitions)])
    begin, size = time.monotonic(), 0
    while records > 0:
        for message in consumer.consume(min(records, 500)):
            if message.error():
                raise KafkaException(message.error())
            records, size = records - 1, size + len(message)
    print(size, time.monotonic() - begin)
    consumer.close()


if __name__ == "__main__":
    command, bootstrap, topic, *numbers = sys.argv[1:]
    run = {"produce": produce, "consume": consume}[command]
    run({"bootstrap.servers": bootstrap}, topic, *map(int, numbers))
