import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A share consumer that runs until it is killed. Takes BOOTSTRAP TOPIC GROUP; see ../README.md. */
public final class ShareMember {
    private ShareMember() {}

    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of(
                "bootstrap.servers", args[0],
                "group.id", args[2],
                "share.acknowledgement.mode", "explicit",
                "reconnect.backoff.max.ms", "200");
        var text = new StringDeserializer();
        try (var consumer = new KafkaShareConsumer<>(config, text, text)) {
            consumer.subscribe(List.of(args[1]));
            long idle = System.currentTimeMillis();
            while (true) {
                long began = System.currentTimeMillis();
                var records = consumer.poll(Duration.ofMillis(100));
                if (records.isEmpty()) {
                    idle = began;
                    continue;
                }
                for (var record : records) {
                    System.out.println("delivered\t" + record.value() + "\t" + idle);
                }
                Thread.sleep(30);
                acknowledge(consumer, records);
            }
        }
    }

    private static void acknowledge(
            KafkaShareConsumer<String, String> consumer, ConsumerRecords<String, String> records) {
        Map<String, Integer> accepted = new HashMap<>();
        for (var record : records) {
            if (record.offset() % 10 == 0 && record.deliveryCount().orElseThrow() == 1) {
                consumer.acknowledge(record, AcknowledgeType.RELEASE);
            } else {
                System.out.println("accepted\t" + record.value());
                consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                accepted.put(record.value(), record.partition());
            }
        }
        consumer.commitSync().forEach((acknowledged, error) -> {
            error.ifPresent(System.err::println);
            accepted.forEach((value, partition) -> {
                if (error.isEmpty() && partition == acknowledged.partition()) {
                    System.out.println("confirmed\t" + value + "\t" + System.currentTimeMillis());
                }
            });
        });
    }
}
