import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.sql.*;
import java.time.Duration;
import java.util.*;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Creates one invoice per order, even if Kafka redelivers the event.  java -cp 'lib/*' Consumer.java */
class Consumer {
    static final String NAME = "billing-java";
    static final int TRIES = 5;
    static final ObjectMapper JSON = new ObjectMapper();

    static String call(Connection db, String sql, Object... args) throws SQLException {
        try (var statement = db.prepareStatement(sql)) {
            for (int i = 0; i < args.length; i++) statement.setObject(i + 1, args[i]);
            return statement.execute() && statement.getResultSet().next() ? statement.getResultSet().getString(1) : null;
        }
    }

    /** Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL. */
    static String text(byte[] raw) {
        return raw == null ? null : new String(raw, StandardCharsets.UTF_8).replace('\0', '\ufffd');
    }

    static void invoice(Connection db, String key, byte[] payload) throws Exception {
        if (payload == null) return; // a tombstone needs no invoice
        var order = JSON.readTree(payload);
        call(db, "insert into invoices values (?, ?::numeric)", order.path("id").asText(key), order.required("total").asText());
    }

    static void process(Connection db, ConsumerRecord<byte[], byte[]> event) throws Exception {
        var headers = new HashMap<String, String>();
        event.headers().forEach(h -> headers.putIfAbsent(h.key(), text(h.value()))); // the first value wins
        var type = headers.getOrDefault("event_type", headers.get("ce_type"));
        if (type != null && !type.equals("OrderCreated")) return; // skip other types; without a type header, the topic implies the type
        var id = Stream.of("event_id", "ce_id", "id").map(headers::get).filter(v -> v != null && !v.isEmpty()).findFirst().orElse(null);
        var key = text(event.key());
        var reason = "";
        for (int attempt = 1; attempt <= TRIES; attempt++) {
            try {
                if (call(db, "select inbox_claim(?, ?, ?, ?, ?)::text", NAME, id, event.topic(), key, headers.get("outbox_source")).equals("true")) {
                    invoice(db, key, event.value());
                }
                db.commit(); // the claim and the effect commit together
                return;
            } catch (Exception error) {
                db.rollback(); // throws if the connection is lost; after a restart, Kafka redelivers this event
                reason = error.toString().replace('\0', ' ');
                System.out.printf("event %s, attempt %d: %s%n", id, attempt, reason);
                Thread.sleep(100 * attempt);
            }
        }
        // Dead-letter the event. Later events with its key then fail their claims and follow it.
        call(db, "select inbox_set_aside(?, ?, ?, ?, ?, ?::jsonb, ?)", NAME, id != null ? id : event.topic() + "/" + event.partition() + "/" + event.offset(),
            event.topic(), key, event.value(), JSON.writeValueAsString(headers), reason);
        db.commit();
    }

    public static void main(String[] args) throws Exception {
        var settings = Map.<String, Object>of("bootstrap.servers", System.getenv("KAFKA_BROKERS"), "group.id", NAME, "enable.auto.commit", false,
            "auto.offset.reset", "earliest", "isolation.level", "read_committed", "session.timeout.ms", 6000,
            "allow.auto.create.topics", false, "metadata.max.age.ms", 5000, "max.poll.records", 100);
        try (var db = DriverManager.getConnection(System.getenv("JDBC_URL"));
             var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            db.setAutoCommit(false);
            consumer.subscribe(List.of(System.getenv("TOPIC").split(",")));
            while (true) {
                for (var event : consumer.poll(Duration.ofSeconds(1))) process(db, event);
                consumer.commitAsync(); // after the transactions; a failed commit only causes redelivery
            }
        }
    }
}
