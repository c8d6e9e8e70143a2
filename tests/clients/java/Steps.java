import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Runs the steps of transactions that standard input names. Argument: BOOTSTRAP; see ../README.md.
 * An exception ends it.
 */
public final class Steps {
    private Steps() {}

    /**
     * Aborts after the batch has expired, which a failed commit reports. If it expires during the
     * abort, the client never leaves the state INITIALIZING under transaction.version 1.
     */
    private static void abort(KafkaProducer<?, ?> producer) {
        try {
            producer.commitTransaction();
        } catch (KafkaException expired) {
            producer.abortTransaction();
            return;
        }
        throw new IllegalStateException("the batch was acknowledged");
    }

    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of(
                "bootstrap.servers", args[0],
                "transactional.id", "steps",
                "request.timeout.ms", 7_000,
                "delivery.timeout.ms", 8_000);
        var input = new BufferedReader(new InputStreamReader(System.in));
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(config, text, text)) {
            producer.initTransactions();
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                switch (words[0]) {
                    case "send" -> {
                        producer.beginTransaction();
                        producer.send(new ProducerRecord<>("t", words[1]));
                    }
                    case "abort" -> abort(producer);
                    default -> producer.commitTransaction();
                }
                System.out.println("ok");
            }
        }
    }
}
