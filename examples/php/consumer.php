<?php // Creates one invoice per order, even if Kafka redelivers the event. Needs the extensions rdkafka and pcntl.
const NAME = 'billing-php';
define('TOPICS', explode(',', getenv('TOPIC')));
const TRIES = 5;
const RETRY_SECONDS = 10;
const PRUNE_SECONDS = 3600;
const KEEP_IDS = '30 days'; // longer than the topics' retention

class Event
{
    public function __construct(public string $id, public string $topic, public ?string $key, public ?string $payload, public array $headers) {}
}

function query(PDO $db, string $sql, mixed ...$values): PDOStatement
{
    $statement = $db->prepare($sql);
    $statement->execute($values);
    return $statement;
}

// Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
function text(?string $raw): ?string
{
    return $raw === null ? null : str_replace("\0", "\u{fffd}", json_decode(json_encode($raw, JSON_INVALID_UTF8_SUBSTITUTE)));
}

// Other types are skipped. Without a type header, the topic implies the type.
function wanted(Event $event): bool
{
    return ($event->headers['event_type'] ?? $event->headers['ce_type'] ?? 'OrderCreated') === 'OrderCreated';
}

function invoice(PDO $db, Event $event): void
{
    if (wanted($event) && $event->payload !== null) { // a tombstone needs no invoice
        $order = json_decode($event->payload, true, flags: JSON_THROW_ON_ERROR);
        query($db, 'insert into invoices values (?, ?)', $order['id'] ?? $event->key, $order['total']);
    }
}

// Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event.
function setAside(PDO $db, Event $event, string $reason): void
{
    echo "event $event->id is set aside: $reason\n";
    query($db, "select inbox_set_aside(?, ?, ?, ?, decode(?, 'hex'), ?, ?)", NAME, $event->id, $event->topic, $event->key,
        $event->payload === null ? null : bin2hex($event->payload), json_encode((object) $event->headers), $reason);
}

function process(PDO $db, Event $event, int $tries): void
{
    for ($attempt = 1; ; $attempt++) {
        try {
            $db->beginTransaction(); // the claim and the effect commit together
            $source = $event->headers['outbox_source'] ?? null;
            if (query($db, 'select inbox_claim(?, ?, ?, ?, ?)', NAME, $event->id, $event->topic, $event->key, $source)->fetchColumn()) {
                invoice($db, $event);
            }
            $db->commit();
            return;
        } catch (Throwable $error) {
            if ($db->inTransaction()) {
                $db->rollBack();
            }
            $blocked = $error->getCode() === 'WR001'; // an earlier event of its key has failed
            if ($blocked || $attempt === $tries) {
                setAside($db, $event, text($error->getMessage()));
                return;
            }
            usleep(100_000 * $attempt);
        }
    }
}

function receive(PDO $db, RdKafka\Message $record): void
{
    // The extension exposes only the last value of a repeated header. walrelay never repeats the id.
    $headers = array_map('text', $record->headers ?? []);
    $event = new Event($headers['event_id'] ?? $headers['ce_id'] ?? $headers['id'] ?? '', $record->topic_name, text($record->key), $record->payload, $headers);
    if ($event->id !== '') {
        process($db, $event, TRIES);
    } elseif (wanted($event)) {
        $event->id = "$record->topic_name/$record->partition/$record->offset";
        setAside($db, $event, 'the record has no event id');
    }
}

// Retries the next failed event after a row. Returns its row, or 0 at the end.
function retryNext(PDO $db, int $after): int
{
    $row = query($db, "select *, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$') as lacks_id from inbox_next(?, ?)", NAME, $after)->fetchObject();
    if (!$row) {
        return 0;
    }
    // Another topic may have another handler. Without an id, the event may be a duplicate.
    if (in_array($row->topic, TOPICS, true) && !$row->lacks_id) {
        $payload = $row->payload === null ? null : stream_get_contents($row->payload);
        process($db, new Event($row->event_id, $row->topic, $row->key, $payload, json_decode($row->headers ?? '{}', true)), 1);
    }
    return $row->id;
}

$stopping = false; // the running event is finished first
pcntl_async_signals(true);
foreach ([SIGTERM, SIGINT] as $signal) {
    pcntl_signal($signal, function () use (&$stopping) { $stopping = true; });
}

$settings = new RdKafka\Conf();
foreach (['bootstrap.servers' => getenv('KAFKA_BROKERS'), 'group.id' => NAME, 'enable.auto.commit' => 'false', 'auto.offset.reset' => 'earliest',
    'isolation.level' => 'read_committed', 'session.timeout.ms' => '6000', 'topic.metadata.refresh.interval.ms' => '5000'] as $name => $value) {
    $settings->set($name, $value);
}
$consumer = new RdKafka\KafkaConsumer($settings);
$consumer->subscribe(TOPICS);
$db = new PDO(getenv('PDO_DSN'), options: [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION]);
$retriedRow = 0;
$retryAt = $pruneAt = time();
while (!$stopping) {
    if (time() >= $pruneAt && query($db, 'select inbox_prune_consumer(?, ?)', NAME, KEEP_IDS)->fetchColumn() === 0) {
        $pruneAt = time() + PRUNE_SECONDS;
    }

    // Two retries for each record: new events keep flowing, and a busy key still catches up.
    for ($i = 0; $i < 2 && time() >= $retryAt && !$stopping; $i++) {
        $retriedRow = retryNext($db, $retriedRow);
        if ($retriedRow === 0) {
            $retryAt = time() + RETRY_SECONDS;
        }
    }

    $record = $consumer->consume($retriedRow === 0 ? 1000 : 0);
    if ($record === null || $record->err === RD_KAFKA_RESP_ERR__TIMED_OUT || $stopping) {
        continue;
    } elseif ($record->err === RD_KAFKA_RESP_ERR_NO_ERROR) {
        receive($db, $record);
        $consumer->commitAsync($record); // after the transaction; a failed commit only causes redelivery
    } elseif ($record->err === RD_KAFKA_RESP_ERR__FATAL) {
        throw new RuntimeException($record->errstr());
    } else { // for example, the topic does not exist yet
        echo $record->errstr(), "\n";
    }
}
unset($consumer); // waits for the commits. close() would leave the client's threads running, which crashes PHP at its exit.
