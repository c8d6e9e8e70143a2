import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The Java clients with default settings.
 *
 * <p>{@code produce BOOTSTRAP TOPIC RATE SECONDS BYTES} sends keyed records. It prints the median,
 * the 99th percentile and the maximum of the milliseconds from a record's scheduled time to its
 * acknowledgement. {@code consume BOOTSTRAP TOPIC PARTITIONS RECORDS} reads from offset 0, and
 * prints the bytes and the seconds.
 */
public final class Defaults {
    private static final int WARM_UP_SECONDS = 10;

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> config = Map.of("bootstrap.servers", args[1]);
        if (args[0].equals("produce")) {
            produce(config, args[2], Integer.parseInt(args[3]), Integer.parseInt(args[4]),
                    new byte[Integer.parseInt(args[5])]);
        } else {
            consume(config, args[2], Integer.parseInt(args[3]), Integer.parseInt(args[4]));
        }
    }

    private static void produce(Map<String, Object> config, String topic, int rate, int seconds,
            byte[] value) throws InterruptedException {
        var all = new double[rate * (WARM_UP_SECONDS + seconds)];
        var values = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), values)) {
            long begin = System.nanoTime();
            for (int next = 0; next < all.length; next++) {
                int number = next;
                long due = begin + number * 1_000_000_000L / rate;
                while (System.nanoTime() < due) {
                    Thread.sleep(1);
                }
                var record = new ProducerRecord<>(topic, Integer.toString(number), value);
                producer.send(record, (metadata, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    all[number] = (System.nanoTime() - due) / 1e6;
                });
            }
        }
        var sorted = Arrays.stream(all).skip((long) rate * WARM_UP_SECONDS).sorted().toArray();
        System.out.print(sorted[sorted.length / 2] + " ");
        System.out.println(sorted[sorted.length / 100 * 99] + " " + sorted[sorted.length - 1]);
    }

    private static void consume(Map<String, Object> config, String topic, int count, int records) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
            var all = IntStream.range(0, count).mapToObj(it -> new TopicPartition(topic, it));
            consumer.assign(all.toList());
            consumer.assignment().forEach(it -> consumer.seek(it, 0));
            consumer.endOffsets(consumer.assignment());
            long begin = System.nanoTime();
            long size = 0;
            while (records > 0) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    size += record.serializedValueSize();
                    records--;
                }
            }
            System.out.println(size + " " + (System.nanoTime() - begin) / 1e9);
        }
    }
}
