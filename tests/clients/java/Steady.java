import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A steady load of keyed 1 KiB records from clients with default settings: 70 % go to the topic
 * "expiring", which a consumer follows, 20 % to "compacted" and 10 % to "lasting".
 *
 * <p>Each input line is {@code RECORDS_PER_SECOND PIPELINE}. With PIPELINE 1, a transactional
 * producer also copies "lasting" to "copied", and latency is measured there. The answer has the records
 * sent and the transactions committed so far, the records still to be received, and then pairs of
 * microseconds and count for the latencies since the last line. They run from a record's scheduled
 * time. An error, a gap or a duplicate ends the process.
 */
public final class Steady {
    private static final int KEYS = 20_000;
    private static final double BUCKET_WIDTH = Math.log(1.03);
    private static final Duration POLL = Duration.ofMillis(100);
    /** A value begins with its scheduled time, followed by its number among those of its key. */
    private static final int SEQUENCE_AT = 8;

    private final String bootstrap;
    private final AtomicLongArray latencies = new AtomicLongArray(1000);
    private final AtomicLong sent = new AtomicLong();
    private final AtomicLong transactions = new AtomicLong();
    private final AtomicLong awaited = new AtomicLong();
    private volatile int rate;
    private volatile boolean copies;

    private Steady(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    public static void main(String[] args) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> check(null, error));
        new Steady(args[0]).run();
        System.exit(0);
    }

    private static void check(RecordMetadata unused, Throwable error) {
        if (error != null) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private void run() {
        new Thread(this::produce).start();
        new Thread(() -> follow("expiring", false)).start();
        for (var input = new Scanner(System.in); input.hasNext();) {
            rate = input.nextInt();
            boolean copied = copies;
            copies = input.nextInt() == 1;
            if (copies && !copied) {
                new Thread(this::copy).start();
                new Thread(() -> follow("copied", true)).start();
            }
            var line = new StringBuilder(sent + " " + transactions + " " + awaited);
            for (int bucket = 0; bucket < latencies.length(); bucket++) {
                long count = latencies.getAndSet(bucket, 0);
                if (count > 0) {
                    line.append(" " + Math.round(Math.exp(bucket * BUCKET_WIDTH)) + " " + count);
                }
            }
            System.out.println(line);
        }
    }

    private KafkaProducer<byte[], byte[]> producer(Map<String, Object> more) {
        var config = new HashMap<>(more);
        config.put("bootstrap.servers", bootstrap);
        return new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> consumer(String topic, boolean inPipeline) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", topic,
                "auto.offset.reset", "earliest", "enable.auto.commit", !inPipeline,
                "isolation.level", inPipeline ? "read_committed" : "read_uncommitted");
        var bytes = new ByteArrayDeserializer();
        var consumer = new KafkaConsumer<>(config, bytes, bytes);
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    private void produce() {
        var producer = producer(Map.of());
        var random = new Random(1);
        var value = new byte[1024];
        random.nextBytes(value);
        String[] topics = {"expiring", "compacted", "lasting"};
        var sequences = new int[topics.length][KEYS];
        for (long due = System.nanoTime();;) {
            int perSecond = rate;
            if (perSecond == 0 || System.nanoTime() < due) {
                LockSupport.parkNanos(1_000_000);
                due = perSecond == 0 ? System.nanoTime() : due;
                continue;
            }
            long tenth = sent.getAndIncrement() % 10;
            int topic = tenth < 7 ? 0 : tenth < 9 ? 1 : 2;
            int key = random.nextInt(KEYS);
            awaited.addAndGet(topic == 0 ? 1 : 0);
            ByteBuffer.wrap(value).putLong(due).putInt(sequences[topic][key]++);
            byte[] keyBytes = ByteBuffer.allocate(4).putInt(key).array();
            producer.send(new ProducerRecord<>(topics[topic], keyBytes, value), Steady::check);
            due += 1_000_000_000L / perSecond;
        }
    }

    private void follow(String topic, boolean inPipeline) {
        var sequences = new int[KEYS];
        try (var consumer = consumer(topic, inPipeline)) {
            while (copies || !inPipeline) {
                for (var record : consumer.poll(POLL)) {
                    var value = ByteBuffer.wrap(record.value());
                    int key = ByteBuffer.wrap(record.key()).getInt();
                    if (value.getInt(SEQUENCE_AT) != sequences[key]++) {
                        throw new IllegalStateException("a gap or a duplicate at " + record);
                    }
                    awaited.addAndGet(inPipeline ? 0 : -1);
                    if (inPipeline == copies) {
                        double micros = (System.nanoTime() - value.getLong(0)) / 1e3;
                        latencies.incrementAndGet((int) Math.round(Math.log(micros) / BUCKET_WIDTH));
                    }
                }
            }
        }
    }

    /** One transaction for each poll. */
    private void copy() {
        try (var consumer = consumer("lasting", true);
                var producer = producer(Map.of("transactional.id", "copy"))) {
            producer.initTransactions();
            while (copies) {
                var records = consumer.poll(POLL);
                if (records.isEmpty()) {
                    continue;
                }
                producer.beginTransaction();
                for (var record : records) {
                    producer.send(new ProducerRecord<>("copied", record.key(), record.value()));
                }
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
                transactions.incrementAndGet();
            }
        }
    }
}
