import java.nio.file.Files;
import java.time.Duration;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Times an exactly-once Kafka Streams application that repartitions and counts, and prints each
 * figure after its label and a tab. Arguments: BOOTSTRAP ROUNDS RECORDS. The topics "small", "large"
 * and "idle" must exist, with four partitions.
 */
public final class StreamsBench {
    private static final AtomicLong COUNTED = new AtomicLong();
    private static String bootstrap;

    private StreamsBench() {}

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        int rounds = Integer.parseInt(args[1]);
        int records = Integer.parseInt(args[2]);
        throughput("small", 100, records, rounds);
        throughput("large", 1000, records / 4, rounds);
        handover(2 * rounds + 1);
    }

    private static void throughput(String topic, int bytes, int records, int rounds)
            throws Exception {
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap), text, text)) {
            String value = "x".repeat(bytes);
            for (int n = 0; n < records; n++) {
                producer.send(new ProducerRecord<>(topic, Integer.toString(n % 1000), value));
            }
        }
        // Round 0 warms up the client and the broker.
        for (int round = 0; round <= rounds; round++) {
            for (int turn = 0; turn < 2; turn++) {
                String protocol = (round + turn) % 2 == 0 ? "classic" : "streams";
                COUNTED.set(0);
                try (var streams = start(UUID.randomUUID().toString(), topic, protocol)) {
                    await(() -> COUNTED.get() > 0);
                    long began = System.nanoTime();
                    await(() -> COUNTED.get() >= records);
                    if (round > 0) {
                        double rate = records * 1e9 / (System.nanoTime() - began);
                        System.out.printf("records of %d B per second, %s\t%.0f%n",
                                bytes, protocol, rate);
                    }
                }
            }
        }
    }

    private static void handover(int rounds) throws Exception {
        var random = new Random(1);
        try (var staying = start("handover", "idle", "streams")) {
            for (int round = 0; round < rounds; round++) {
                var leaving = start("handover", "idle", "streams");
                await(() -> tasks(leaving) == 4 && tasks(staying) == 4);
                Thread.sleep(random.nextInt(5000));
                long began = System.nanoTime();
                leaving.close(Duration.ofMinutes(1));
                await(() -> tasks(staying) == 8);
                double ms = (System.nanoTime() - began) / 1e6;
                System.out.printf("ms from a stop until its tasks run elsewhere\t%.0f%n", ms);
            }
        }
    }

    private static int tasks(KafkaStreams streams) {
        if (streams.state() != KafkaStreams.State.RUNNING) {
            return 0;
        }
        var threads = streams.metadataForLocalThreads().stream();
        return threads.mapToInt(it -> it.activeTasks().size()).sum();
    }

    private static KafkaStreams start(String id, String topic, String protocol) throws Exception {
        var settings = new Properties();
        settings.putAll(Map.of(
                "bootstrap.servers", bootstrap,
                "application.id", id,
                "state.dir", Files.createTempDirectory("state").toString(),
                "processing.guarantee", "exactly_once_v2",
                "group.protocol", protocol,
                "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class));
        var builder = new StreamsBuilder();
        builder.<String, String>stream(topic)
                .repartition()
                .peek((key, value) -> COUNTED.incrementAndGet())
                .groupByKey()
                .count();
        var streams = new KafkaStreams(builder.build(), settings);
        streams.start();
        return streams;
    }

    private static void await(BooleanSupplier condition) throws Exception {
        long deadline = System.nanoTime() + Duration.ofMinutes(5).toNanos();
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() > deadline) {
                System.err.println("timed out");
                Runtime.getRuntime().halt(1);
            }
            Thread.sleep(5);
        }
    }
}
