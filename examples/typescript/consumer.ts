// Creates one invoice per order, even if Kafka redelivers the event.  node --import tsx consumer.ts
import { setTimeout as sleep } from "node:timers/promises";
import kafkajs, { type EachMessagePayload } from "kafkajs";
import pg from "pg";

const name = "billing-typescript";
const topics = process.env.TOPIC!.split(",");
const maxTries = 5;
const retrySeconds = 10;
const pruneSeconds = 3600;
const keepIds = "30 days"; // longer than the topics' retention

type Event = { id: string; topic: string; key: string | null; payload: Buffer | null; headers: Record<string, string | null> };

const db = new pg.Client(process.env.DATABASE_URL);
await db.connect(); // a lost connection exits the process; after a restart, Kafka redelivers the event

// New events, retries and pruning share the connection, so they take turns. After an error, no further task runs.
let lastTask: Promise<unknown> = Promise.resolve();
function inTurn<T>(task: () => Promise<T>): Promise<T> {
  const result = lastTask.then(task);
  lastTask = result;
  return result;
}

// Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
const text = (raw?: Buffer | string | null) => raw?.toString().replaceAll("\0", "\ufffd") ?? null;

// Other types are skipped. Without a type header, the topic implies the type.
function wanted(headers: Event["headers"]) {
  const type = headers.event_type || headers.ce_type;
  return !type || type === "OrderCreated";
}

async function invoice({ key, payload, headers }: Event) {
  if (!wanted(headers) || payload === null) return; // a tombstone needs no invoice
  const order = JSON.parse(payload.toString());
  await db.query("insert into invoices values ($1, $2)", [order.id ?? key, order.total]);
}

// Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event.
async function setAside({ id, topic, key, payload, headers }: Event, reason: string) {
  console.log(`event ${id} is set aside: ${reason}`);
  await db.query("select inbox_set_aside($1, $2, $3, $4, $5, $6, $7)", [name, id, topic, key, payload, headers, text(reason)]);
}

async function processEvent(event: Event, tries: number) {
  for (let attempt = 1; ; attempt++) {
    try {
      await db.query("begin"); // the claim and the effect commit together
      const claim = await db.query("select inbox_claim($1, $2, $3, $4, $5) as new", [name, event.id, event.topic, event.key, event.headers.outbox_source]);
      if (claim.rows[0].new) await invoice(event);
      await db.query("commit");
      return;
    } catch (error) {
      await db.query("rollback");
      const blocked = (error as { code?: string }).code === "WR001"; // an earlier event of its key has failed
      if (blocked || attempt === tries) return setAside(event, String(error));
      await sleep(100 * attempt);
    }
  }
}

function receive({ topic, partition, message }: EachMessagePayload) {
  // A repeated header is an array. The first value wins.
  const headers = Object.fromEntries(Object.entries(message.headers ?? {}).map(([header, value]) => [header, text([value].flat()[0])]));
  const id = headers.event_id || headers.ce_id || headers.id;
  const event = { id: id || `${topic}/${partition}/${message.offset}`, topic, key: text(message.key), payload: message.value, headers };
  if (id) return processEvent(event, maxTries);
  if (wanted(headers)) return setAside(event, "the record has no event id");
}

const stop = new AbortController(); // the running event is finished first
process.on("SIGTERM", () => stop.abort());
process.on("SIGINT", () => stop.abort());
const pause = (seconds: number) => sleep(seconds * 1000, null, { signal: stop.signal }).catch(() => {});

// Retries the next failed event after a row. Returns its row, or 0 at the end.
async function retryNext(after: number) {
  if (stop.signal.aborted) return 0;
  const [row] = (await db.query("select *, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$') as lacks_id from inbox_next($1, $2)", [name, after])).rows;
  if (!row) return 0;
  // Another topic may have another handler. Without an id, the event may be a duplicate.
  if (topics.includes(row.topic) && !row.lacks_id) await processEvent({ ...row, id: row.event_id, headers: row.headers ?? {} }, 1);
  return Number(row.id);
}

async function keepRetrying() {
  for (let row = 0; !stop.signal.aborted; ) {
    // Two retries for each record: new events keep flowing, and a busy key still catches up.
    row = await inTurn(() => retryNext(row).then((next) => next && retryNext(next)));
    if (row === 0) await pause(retrySeconds);
  }
}

async function keepPruning() {
  while (!stop.signal.aborted) {
    const pruned = await inTurn(() => db.query("select inbox_prune_consumer($1, $2) as ids", [name, keepIds]));
    if (pruned.rows[0].ids === "0") await pause(pruneSeconds);
  }
}

async function consume() {
  const kafka = new kafkajs.Kafka({ brokers: process.env.KAFKA_BROKERS!.split(",") });
  const consumer = kafka.consumer({ groupId: name, readUncommitted: false, allowAutoTopicCreation: false, sessionTimeout: 6000, heartbeatInterval: 1000 });
  consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || process.exit(1));
  await consumer.connect();
  while (!stop.signal.aborted) {
    try {
      await consumer.subscribe({ topics, fromBeginning: true });
      await consumer.run({ eachMessage: (record) => inTurn(() => receive(record)) }); // kafkajs commits an offset only after that
      break;
    } catch (error) {
      if ((error as { type?: string }).type !== "UNKNOWN_TOPIC_OR_PARTITION") throw error;
      console.log(`waiting for topic ${topics}`);
      await pause(1);
    }
  }
  while (!stop.signal.aborted) await pause(3600);
  await consumer.disconnect(); // waits for the running event, and commits the offsets
}

await Promise.all([keepRetrying(), keepPruning(), consume()]);
await db.end();
