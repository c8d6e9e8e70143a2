"""Measures moves of partitions with librdkafka.

Usage: bench_moves.py BROKER [pause] [growth]
BROKER is Fencepost's binary, or a directory with Apache Kafka's jars.
"""

import contextlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from confluent_kafka import OFFSET_END, Consumer, Producer
from confluent_kafka import TopicPartition as Position
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaAdminClient, TopicPartition

BROKER = sys.argv[1]
VALUE = os.urandom(1000)
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as it:
        return f"127.0.0.1:{it.getsockname()[1]}"


class Cluster(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.dir, self.size = self.enter_context(tempfile.TemporaryDirectory()), 0
        # The clients stop before any broker does.
        self.brokers, self.controller = self.enter_context(contextlib.ExitStack()), free_address()
        self.grow(1)

    def fencepost(self, n):
        flags = f"--data-dir {self.dir} --broker-id {n} --admin-listen {self.admin}"
        flags += f" --override listeners=PLAINTEXT://{self.address}"
        return [BROKER, "serve", *flags.split()]

    def kafka(self, n):
        file = Path(self.dir, f"{n}.properties")
        roles, extra = ("", "") if n else (",controller", f",CONTROLLER://{self.controller}")
        file.write_text(f"""node.id={n}
            process.roles=broker{roles}
            listeners=PLAINTEXT://{self.address}{extra}
            controller.listener.names=CONTROLLER
            controller.quorum.voters=0@{self.controller}
            offsets.topic.replication.factor=1
            log.dirs={self.dir}/{n}""")
        java = ["java", "-Xmx1g", "-cp", f"{BROKER}/*"]
        storage = ["kafka.tools.StorageTool", "format", "-t", "moves-benchmark-000001", "-c", file]
        subprocess.run([*java, *storage], check=True, **QUIET)
        return [*java, "kafka.Kafka", file]

    def grow(self, size):
        for n in range(self.size, size):
            self.address, self.admin = free_address(), free_address()
            command = self.kafka(n) if Path(BROKER).is_dir() else self.fencepost(n)
            broker = self.brokers.enter_context(subprocess.Popen(command, **QUIET))
            self.brokers.callback(broker.kill)
            client = AdminClient({"bootstrap.servers": self.address, "log_level": 0})
            while n not in client.list_topics(timeout=60).brokers:
                time.sleep(0.1)
        self.size = size

    def create(self, topic, partitions):
        client = AdminClient({"bootstrap.servers": self.address})
        client.create_topics([NewTopic(topic, partitions, 1)])[topic].result()

    def repeat(self, step):
        stop = threading.Event()

        def run():
            while not stop.is_set():
                step()

        thread = threading.Thread(target=run)
        thread.start()
        self.callback(lambda: (stop.set(), thread.join()))

    def producer(self):
        return Producer({"bootstrap.servers": self.address, "enable.idempotence": True})

    def load(self, records):
        """Sends (topic, partition, value) every 10 ms. Returns the growing list of latencies."""
        producer, latencies = self.producer(), []

        def delivered(error, message):
            latencies.append(float("inf") if error else message.latency() * 1000)

        def send():
            due = time.monotonic() + 0.01
            for topic, partition, value in records:
                producer.produce(topic, value, partition=partition, on_delivery=delivered)
            while (rest := due - time.monotonic()) > 0:
                producer.poll(max(rest, 0.001))

        self.callback(producer.flush)
        self.repeat(send)
        return latencies

    def follow(self, topic, partitions):
        """Returns the growing list of the ages at which new records are read."""
        consumer, ages = Consumer({"bootstrap.servers": self.address, "group.id": "moves"}), []
        consumer.assign([Position(topic, it, OFFSET_END) for it in range(partitions)])

        def read():
            if (record := consumer.poll(0.1)) is not None:
                age = time.time() * 1000 - record.timestamp()[1]
                ages.append(float("inf") if record.error() else age)

        self.callback(consumer.close)
        self.repeat(read)
        return ages


def p99(latencies):
    return statistics.quantiles(latencies, n=100)[-1]


def pause(cluster, megabytes):
    """Three partitions, one by one, leave the shard of another."""
    cluster.create("moved", 3)
    cluster.create("other", 1)
    producer = cluster.producer()
    for n in range(30 * megabytes):
        producer.produce("moved", VALUE * 100, partition=n % 3)
        if n % 500 == 0:
            producer.flush()
    producer.flush()
    cluster.grow(2)
    moved = cluster.load([("moved", it, VALUE) for it in range(3)])
    other = cluster.load([("other", 0, VALUE)])
    ages = cluster.follow("moved", 3)
    admin, calm, during = KafkaAdminClient(bootstrap_servers=cluster.address), [], []
    time.sleep(30)
    other.clear()
    time.sleep(15)
    calm += other
    for partition in range(3):
        for it in (moved, ages, other):
            it.clear()
        began = time.monotonic()
        errors = admin.alter_partition_reassignments({TopicPartition("moved", partition): [1]})
        assert not any(errors.values()), errors
        while admin.list_partition_reassignments():
            time.sleep(0.1)
        seconds = time.monotonic() - began
        during += other
        time.sleep(3)
        slowest = f"slowest write {max(moved):.0f} ms, oldest read {max(ages):.0f} ms"
        print(f"{megabytes} MB: {seconds:.1f} s, {slowest}")
    print(f"p99 of the other partition: {p99(calm):.1f} ms, and {p99(during):.1f} during the moves")
    admin.close()


def growth(cluster):
    sizes = {"busy": 2000, "light": 300, "idle": 0}
    for topic in sizes:
        cluster.create(topic, 24)
    records = [(it, n, bytes(sizes[it] * (1 + n % 3) // 2)) for it in sizes for n in range(24)]
    cluster.load([it for it in records if it[2]])
    cluster.grow(6)
    time.sleep(20)
    rebalance = [BROKER, "cluster", "rebalance", "--execute", "--admin", cluster.admin]
    subprocess.run(rebalance, check=True, capture_output=True)
    time.sleep(20)
    topics, totals = cluster.producer().list_topics().topics, [0] * 6
    for topic, partition, value in records:
        totals[topics[topic].partitions[partition].leader] += len(value)
    print(f"the busiest of six has {max(totals) / statistics.mean(totals):.2f} times the mean")


for part, *arguments in [(pause, 100), (pause, 1000), (growth,)]:
    if part.__name__ in (sys.argv[2:] or [part.__name__]):
        with Cluster() as running:
            part(running, *arguments)
