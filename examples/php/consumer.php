<?php // Creates one invoice per order, even if Kafka redelivers the event. Needs the PECL extension rdkafka.
const NAME = 'billing-php';
const TRIES = 5;

// Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
function text(?string $raw): ?string
{
    return $raw === null ? null : str_replace("\0", "\u{fffd}", json_decode(json_encode($raw, JSON_INVALID_UTF8_SUBSTITUTE)));
}

function invoice(PDO $db, ?string $key, ?string $payload): void
{
    if ($payload !== null) { // a tombstone needs no invoice
        $order = json_decode($payload, true, flags: JSON_THROW_ON_ERROR);
        $db->prepare('insert into invoices values (?, ?)')->execute([$order['id'] ?? $key, $order['total']]);
    }
}

function process(PDO $db, RdKafka\Message $event): void
{
    // The extension exposes only the last value of a repeated header. walrelay never repeats the id.
    $headers = array_map('text', $event->headers ?? []);
    if (($headers['event_type'] ?? $headers['ce_type'] ?? 'OrderCreated') !== 'OrderCreated') {
        return; // skip other types; without a type header, the topic implies the type
    }
    $id = $headers['event_id'] ?? $headers['ce_id'] ?? $headers['id'] ?? '';
    $key = text($event->key);
    for ($attempt = 1; $attempt <= TRIES; $attempt++) {
        try {
            $db->beginTransaction(); // the claim and the effect commit together
            $claim = $db->prepare('select inbox_claim(?, ?, ?, ?, ?)');
            $claim->execute([NAME, $id, $event->topic_name, $key, $headers['outbox_source'] ?? null]);
            if ($claim->fetchColumn()) {
                invoice($db, $key, $event->payload);
            }
            $db->commit();
            return;
        } catch (Throwable $error) {
            if ($db->inTransaction()) {
                $db->rollBack(); // throws if the connection is lost; after a restart, Kafka redelivers this event
            }
            echo "event $id, attempt $attempt: {$error->getMessage()}\n";
            usleep(100_000 * $attempt);
        }
    }
    // Dead-letter the event. Later events with its key then fail their claims and follow it.
    $db->prepare("select inbox_set_aside(?, ?, ?, ?, decode(?, 'hex'), ?, ?)")->execute([
        NAME, $id !== '' ? $id : "$event->topic_name/$event->partition/$event->offset", $event->topic_name, $key,
        $event->payload === null ? null : bin2hex($event->payload), json_encode((object) $headers), text($error->getMessage())]);
}

$settings = new RdKafka\Conf();
foreach (['bootstrap.servers' => getenv('KAFKA_BROKERS'), 'group.id' => NAME, 'enable.auto.commit' => 'false', 'auto.offset.reset' => 'earliest',
    'isolation.level' => 'read_committed', 'session.timeout.ms' => '6000', 'topic.metadata.refresh.interval.ms' => '5000'] as $name => $value) {
    $settings->set($name, $value);
}
$consumer = new RdKafka\KafkaConsumer($settings);
$consumer->subscribe(explode(',', getenv('TOPIC')));
$db = new PDO(getenv('PDO_DSN'), options: [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION]);
while (true) {
    $event = $consumer->consume(1000);
    if ($event === null || $event->err === RD_KAFKA_RESP_ERR__TIMED_OUT) {
        continue;
    } elseif ($event->err === RD_KAFKA_RESP_ERR_NO_ERROR) {
        process($db, $event);
        $consumer->commitAsync($event); // after the transaction; a failed commit only causes redelivery
    } elseif ($event->err === RD_KAFKA_RESP_ERR__FATAL) {
        throw new RuntimeException($event->errstr());
    } else { // for example, the topic does not exist yet
        echo $event->errstr(), "\n";
    }
}
