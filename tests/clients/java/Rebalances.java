import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLongArray;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A fourth consumer joins and leaves a group with the consumer protocol, while each of 12 partitions
 * gets a record every 20 ms. Arguments: BOOTSTRAP TOPIC GROUP ROUNDS PAUSE_MS. For each change it
 * prints "join" or "leave", the time until the group is even again, and the longest time without a
 * record on a partition that did not move, both in ms. "quiet" is a time without a change.
 */
public final class Rebalances {
    private static final int PARTITIONS = 12;
    private static final AtomicLongArray SEEN_AT = new AtomicLongArray(PARTITIONS);
    private static final AtomicLongArray LONGEST_GAP = new AtomicLongArray(PARTITIONS);
    private static final List<Reader> READERS = new ArrayList<>();

    private Rebalances() {}

    private static final class Reader extends Thread {
        private final String[] args;
        volatile List<Integer> owned = List.of();
        volatile boolean leaves;

        Reader(String[] args) {
            this.args = args;
            setDaemon(true);
            READERS.add(this);
            start();
        }

        @Override
        public void run() {
            Map<String, Object> config = Map.of(
                    "bootstrap.servers", args[0], "group.id", args[2], "group.protocol", "consumer");
            var text = new StringDeserializer();
            try (var consumer = new KafkaConsumer<>(config, text, text)) {
                consumer.subscribe(List.of(args[1]));
                while (!leaves) {
                    for (var place : consumer.poll(Duration.ofMillis(20)).partitions()) {
                        long gap = now() - SEEN_AT.getAndSet(place.partition(), now());
                        LONGEST_GAP.accumulateAndGet(place.partition(), gap, Math::max);
                    }
                    owned = consumer.assignment().stream().map(it -> it.partition()).toList();
                }
            }
        }
    }

    public static void main(String[] args) throws Exception {
        Thread feed = new Thread(() -> feed(args[0], args[1]));
        feed.setDaemon(true);
        feed.start();
        for (int i = 0; i < 3; i++) {
            new Reader(args);
        }
        awaitBalance();
        Random random = new Random(1);
        int pause = Integer.parseInt(args[4]);
        for (int round = Integer.parseInt(args[3]); round > 0; round--) {
            // So that the change falls anywhere between two heartbeats.
            Thread.sleep(pause / 5 + random.nextInt(pause));
            measure("join", 0, () -> new Reader(args));
            Thread.sleep(pause / 5 + random.nextInt(pause));
            measure("quiet", pause, () -> {});
            measure("leave", 0, () -> READERS.remove(3).leaves = true);
        }
        Runtime.getRuntime().halt(0);
    }

    private static void measure(String name, int leastMs, Runnable change) throws Exception {
        var before = READERS.stream().map(it -> it.owned).toList();
        for (int partition = 0; partition < PARTITIONS; partition++) {
            LONGEST_GAP.set(partition, 0);
        }
        long began = now();
        change.run();
        Thread.sleep(leastMs);
        awaitBalance();
        long gap = 0;
        for (int i = 0; i < 3; i++) {
            for (int partition : READERS.get(i).owned) {
                if (before.get(i).contains(partition)) {
                    gap = Math.max(gap, LONGEST_GAP.get(partition));
                    gap = Math.max(gap, now() - SEEN_AT.get(partition));
                }
            }
        }
        System.out.println(name + " " + (now() - began) + " " + gap);
    }

    private static void awaitBalance() throws Exception {
        long end = now() + 120_000;
        while (READERS.stream().anyMatch(it -> it.owned.size() != PARTITIONS / READERS.size())) {
            if (now() > end) {
                throw new IllegalStateException("the group does not settle");
            }
            Thread.sleep(5);
        }
    }

    private static void feed(String bootstrap, String topic) {
        var text = new StringSerializer();
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap);
        try (var producer = new KafkaProducer<>(config, text, text)) {
            while (true) {
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, "v"));
                }
                Thread.sleep(20);
            }
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static long now() {
        return System.nanoTime() / 1_000_000;
    }
}
