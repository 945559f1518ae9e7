// Places an order and appends its event in one transaction.  node --import tsx service.ts ORDER TOTAL
import pg from "pg";

const [order, total] = process.argv.slice(2);
const db = new pg.Client(process.env.DATABASE_URL);
await db.connect();
try {
  await db.query("begin");
  await db.query("insert into orders values ($1, 'created')", [order]);
  await db.query("insert into outbox (aggregate_type, aggregate_id, event_type, payload) values ('Order', $1, 'OrderCreated', $2)",
    [order, JSON.stringify({ id: order, total })]);
  await db.query("commit");
} finally {
  await db.end(); // rolls back an uncommitted transaction
}
