import java.time.Duration;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Phaser;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of `bench share`; see ../README.md. Takes BOOTSTRAP SECONDS IS_KAFKA_WITH_FSYNC
 * OUTCOME, and prints a line of table cells for one group and another for ten.
 */
public final class ShareBench {
    private static final int PARTITIONS = 4;
    private static final int MEMBERS = 8;
    private static final int ROUNDS = 5;
    private static final byte[] VALUE = new byte[100];

    private static final String DEAD_LETTERS = "errors.deadletterqueue.";

    /** What happens to every hundredth record. */
    private enum Outcome { Accepted, Rejected, DeadLetter }

    private final Outcome outcome;
    private final String bootstrap;
    private final String topic;
    private final List<String> groups = new ArrayList<>();
    private final List<Thread> members = new ArrayList<>();
    private final AtomicLong delivered = new AtomicLong();
    private final AtomicLong rejected = new AtomicLong();
    private final AtomicLong confirmed = new AtomicLong();
    /** Holds the members between rounds, so that producing is not measured. */
    private final Phaser gate = new Phaser(1);
    private volatile boolean polling = true;
    private long expected;

    private ShareBench(String bootstrap, String topic, Outcome outcome) {
        this.outcome = outcome;
        this.bootstrap = bootstrap;
        this.topic = topic;
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        double seconds = Double.parseDouble(args[1]);
        try (var admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            for (int groups : new int[] {1, 10}) {
                var bench = new ShareBench(args[0], "bench-" + groups, Outcome.valueOf(args[3]));
                bench.join(admin, groups);
                // The first case also warms up the JVMs for the second.
                bench.measure(seconds, seconds * (groups == 1 ? 15 : 5));
                if (bench.outcome == Outcome.DeadLetter) {
                    bench.awaitDeadLetters(admin);
                }
            }
            if (Boolean.parseBoolean(args[2])) {
                var state = new ConfigResource(ConfigResource.Type.TOPIC, "__share_group_state");
                var config = admin.describeConfigs(List.of(state)).all().get().get(state);
                require(config.get("flush.messages").value().equals("1"), "state is not synced");
            }
        }
    }

    private void join(Admin admin, int count) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 1))).all().get();
        var change = new ArrayList<>(List.of(set("share.auto.offset.reset", "earliest")));
        if (outcome == Outcome.DeadLetter) {
            var target = new NewTopic("dlq." + topic, 1, (short) 1)
                    .configs(Map.of(DEAD_LETTERS + "group.enable", "true"));
            admin.createTopics(List.of(target)).all().get();
            change.add(set(DEAD_LETTERS + "topic.name", target.name()));
            change.add(set(DEAD_LETTERS + "copy.record.enable", "true"));
        }
        while (groups.size() < count) {
            String group = topic + "-" + groups.size();
            groups.add(group);
            var resource = new ConfigResource(ConfigResource.Type.GROUP, group);
            admin.incrementalAlterConfigs(Map.of(resource, change)).all().get();
            var offsets = new BitSet();
            for (int member = 0; member < MEMBERS; member++) {
                members.add(new Thread(() -> consume(group, offsets)));
            }
        }
        gate.bulkRegister(members.size());
        members.forEach(Thread::start);
        await("the groups", 500, () -> admin.listGroups().all().get().stream()
                .filter(it -> groups.contains(it.groupId())).count() == count);
        await("assignments", 500, () -> admin.describeShareGroups(groups).all().get().values()
                .stream().flatMap(it -> it.members().stream())
                .filter(it -> it.assignment().topicPartitions().size() == 1)
                .count() == members.size());
    }

    private static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
    }

    private void awaitDeadLetters(Admin admin) throws Exception {
        var target = new TopicPartition("dlq." + topic, 0);
        await("dead letters", 500, () -> admin.listOffsets(Map.of(target, OffsetSpec.latest()))
                .partitionResult(target).get().offset() == rejected.get());
    }

    private void poll(KafkaShareConsumer<byte[], byte[]> consumer) {
        var records = consumer.poll(Duration.ofMillis(100));
        delivered.addAndGet(records.count());
        if (outcome == Outcome.Accepted) {
            return;
        }
        for (var record : records) {
            if (record.offset() % 100 == 0) {
                rejected.incrementAndGet();
                consumer.acknowledge(record, AcknowledgeType.REJECT);
            } else {
                consumer.acknowledge(record);
            }
        }
    }

    private void consume(String group, BitSet confirmedOffsets) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", group,
                "share.acknowledgement.mode", outcome == Outcome.Accepted ? "implicit" : "explicit");
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaShareConsumer<>(config, bytes, bytes)) {
            consumer.setAcknowledgementCommitCallback((acknowledged, error) -> {
                if (error != null) {
                    fail(error);
                }
                acknowledged.forEach((partition, offsets) -> {
                    synchronized (confirmedOffsets) {
                        for (long offset : offsets) {
                            int bit = Math.toIntExact(offset * PARTITIONS + partition.partition());
                            require(!confirmedOffsets.get(bit), "a record was confirmed twice");
                            confirmedOffsets.set(bit);
                        }
                    }
                    confirmed.addAndGet(offsets.size());
                });
            });
            consumer.subscribe(List.of(topic));
            while (!gate.isTerminated()) {
                while (polling) {
                    poll(consumer);
                }
                gate.arriveAndAwaitAdvance();
            }
        }
    }

    /** Sizes each round to take `seconds` at the rate of the previous one. */
    private void measure(double seconds, double warmupSeconds) throws Exception {
        var rates = new ArrayList<Double>();
        var bytes = new ByteArraySerializer();
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap);
        try (var producer = new KafkaProducer<>(config, bytes, bytes)) {
            long began = System.nanoTime();
            for (double rate = 50_000; rates.size() < ROUNDS; ) {
                boolean isWarm = System.nanoTime() - began > warmupSeconds * 1e9;
                rate = round(producer, Math.max(40_000, (long) (rate * seconds / groups.size())));
                System.err.printf("%s%s: %.0f/s%n", topic, isWarm ? "" : " (warm-up)", rate);
                if (isWarm) {
                    rates.add(rate);
                }
            }
        }
        polling = false;
        gate.forceTermination();
        for (Thread member : members) {
            member.join();
        }
        require(delivered.get() == expected && confirmed.get() == expected, counts());
        rates.sort(null);
        System.out.printf("%d | %.0f | %.0f to %.0f | %d%n", groups.size(),
                rates.get(ROUNDS / 2), rates.get(0), rates.get(ROUNDS - 1), expected);
    }

    /** Produces a backlog, and returns the rate at which all groups together consume it. */
    private double round(KafkaProducer<byte[], byte[]> producer, long records) throws Exception {
        polling = false;
        await("the members to pause", 2, () -> gate.getUnarrivedParties() == 1);
        for (int index = 0; index < records; index++) {
            producer.send(new ProducerRecord<>(topic, index % PARTITIONS, null, VALUE));
        }
        producer.flush();
        long total = records * groups.size();
        expected += total;
        polling = true;
        gate.arrive();
        // Both ends of a round include fetches that wait for their timeout, so they are not timed.
        await("the first tenth", 2, () -> confirmed.get() >= expected - total * 9 / 10);
        long first = confirmed.get();
        long began = System.nanoTime();
        await("four fifths", 2, () -> confirmed.get() >= expected - total / 5);
        double rate = (confirmed.get() - first) * 1e9 / (System.nanoTime() - began);
        await("confirmations", 2, () -> confirmed.get() >= expected);
        return rate;
    }

    private void await(String event, long intervalMs, Callable<Boolean> isDone) throws Exception {
        for (long began = System.nanoTime(); !isDone.call(); Thread.sleep(intervalMs)) {
            if (System.nanoTime() - began > 120e9) {
                throw new IllegalStateException("timed out waiting for " + event + ": " + counts());
            }
        }
    }

    private String counts() {
        return expected + " expected, " + delivered + " delivered, " + confirmed + " confirmed";
    }

    private static void require(boolean condition, String failure) {
        if (!condition) {
            fail(new IllegalStateException(failure));
        }
    }

    /** Exits instead of throwing, because the client only logs a callback's exception. */
    private static void fail(Throwable error) {
        error.printStackTrace();
        System.exit(1);
    }
}
