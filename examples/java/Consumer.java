import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.sql.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Creates one invoice per order, even if Kafka redelivers the event.  java -cp 'lib/*' Consumer.java */
class Consumer {
    static final String NAME = "billing-java";
    static final List<String> TOPICS = List.of(System.getenv("TOPIC").split(","));
    static final int TRIES = 5;
    static final int RETRY_SECONDS = 10;
    static final int PRUNE_SECONDS = 3600;
    static final String KEEP_IDS = "30 days"; // longer than the topics' retention
    static final ObjectMapper JSON = new ObjectMapper();

    record Event(String id, String topic, String key, byte[] payload, Map<String, String> headers) {}

    static volatile boolean stopping;
    static long retriedRow;
    static Instant retryAt = Instant.MIN;
    static Instant pruneAt = Instant.MIN;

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

    /** Other types are skipped. Without a type header, the topic implies the type. */
    static boolean wanted(Event event) {
        var type = event.headers().getOrDefault("event_type", event.headers().get("ce_type"));
        return type == null || type.equals("OrderCreated");
    }

    static void invoice(Connection db, Event event) throws Exception {
        if (!wanted(event) || event.payload() == null) return; // a tombstone needs no invoice
        var order = JSON.readTree(event.payload());
        call(db, "insert into invoices values (?, ?::numeric)", order.path("id").asText(event.key()), order.required("total").asText());
    }

    /** Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event. */
    static void setAside(Connection db, Event event, String reason) throws Exception {
        System.out.printf("event %s is set aside: %s%n", event.id(), reason);
        call(db, "select inbox_set_aside(?, ?, ?, ?, ?, ?::jsonb, ?)",
            NAME, event.id(), event.topic(), event.key(), event.payload(), JSON.writeValueAsString(event.headers()), reason.replace('\0', ' '));
        db.commit();
    }

    static void process(Connection db, Event event, int tries) throws Exception {
        for (int attempt = 1; ; attempt++) {
            try {
                var claim = call(db, "select inbox_claim(?, ?, ?, ?, ?)::text", NAME, event.id(), event.topic(), event.key(), event.headers().get("outbox_source"));
                if (claim.equals("true")) invoice(db, event);
                db.commit(); // the claim and the effect commit together
                return;
            } catch (Exception error) {
                db.rollback();
                var blocked = error instanceof SQLException e && "WR001".equals(e.getSQLState()); // an earlier event of its key has failed
                if (blocked || attempt == tries) {
                    setAside(db, event, error.toString());
                    return;
                }
                Thread.sleep(100 * attempt);
            }
        }
    }

    static void receive(Connection db, ConsumerRecord<byte[], byte[]> record) throws Exception {
        var headers = new HashMap<String, String>();
        record.headers().forEach(h -> headers.putIfAbsent(h.key(), text(h.value()))); // the first value wins
        var id = Stream.of("event_id", "ce_id", "id").map(headers::get).filter(v -> v != null && !v.isEmpty()).findFirst();
        var event = new Event(id.orElse(record.topic() + "/" + record.partition() + "/" + record.offset()), record.topic(), text(record.key()), record.value(), headers);
        if (id.isPresent()) process(db, event, TRIES);
        else if (wanted(event)) setAside(db, event, "the record has no event id");
    }

    /** Retries the next failed event after a row. Returns its row, or 0 at the end. */
    static long retryNext(Connection db, long after) throws Exception {
        try (var statement = db.prepareStatement("select *, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$') as lacks_id from inbox_next(?, ?)")) {
            statement.setString(1, NAME);
            statement.setLong(2, after);
            var row = statement.executeQuery();
            db.commit();
            if (!row.next()) return 0;
            // Another topic may have another handler. Without an id, the event may be a duplicate.
            if (TOPICS.contains(row.getString("topic")) && !row.getBoolean("lacks_id")) {
                var headers = JSON.readValue(Objects.requireNonNullElse(row.getString("headers"), "{}"), new TypeReference<Map<String, String>>() {});
                process(db, new Event(row.getString("event_id"), row.getString("topic"), row.getString("key"), row.getBytes("payload"), headers), 1);
            }
            return row.getLong("id");
        }
    }

    static void pruneAndRetry(Connection db) throws Exception {
        if (Instant.now().isAfter(pruneAt)) {
            if (call(db, "select inbox_prune_consumer(?, ?::interval)", NAME, KEEP_IDS).equals("0")) pruneAt = Instant.now().plusSeconds(PRUNE_SECONDS);
            db.commit();
        }

        // Two retries for each record: new events keep flowing, and a busy key still catches up.
        for (int i = 0; i < 2 && Instant.now().isAfter(retryAt) && !stopping; i++) {
            retriedRow = retryNext(db, retriedRow);
            if (retriedRow == 0) retryAt = Instant.now().plusSeconds(RETRY_SECONDS);
        }
    }

    public static void main(String[] args) throws Exception {
        var settings = Map.<String, Object>of("bootstrap.servers", System.getenv("KAFKA_BROKERS"), "group.id", NAME, "enable.auto.commit", false,
            "auto.offset.reset", "earliest", "isolation.level", "read_committed", "session.timeout.ms", 6000,
            "allow.auto.create.topics", false, "metadata.max.age.ms", 5000, "max.poll.records", 100);
        var stopped = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> { // at SIGTERM, the running event is finished first
            stopping = true;
            stopped.join();
        }));

        try (var db = DriverManager.getConnection(System.getenv("JDBC_URL"));
             var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            db.setAutoCommit(false);
            consumer.subscribe(TOPICS);
            while (!stopping) {
                pruneAndRetry(db);
                var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                for (var record : consumer.poll(Duration.ofSeconds(retriedRow == 0 ? 1 : 0))) {
                    if (stopping) break;
                    receive(db, record);
                    offsets.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
                    pruneAndRetry(db);
                }
                if (!offsets.isEmpty()) consumer.commitAsync(offsets, null); // only of finished records; a failed commit only causes redelivery
            }
        } finally {
            stopped.complete(null);
        }
    }
}
