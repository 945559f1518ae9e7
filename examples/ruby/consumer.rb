# Creates one invoice per order, even if Kafka redelivers the event. Needs the gems pg and rdkafka.
require "json"
require "pg"
require "rdkafka"

NAME = "billing-ruby"
TOPICS = ENV.fetch("TOPIC").split(",")
TRIES = 5
RETRY_SECONDS = 10
PRUNE_SECONDS = 3600
KEEP_IDS = "30 days" # longer than the topics' retention

Event = Struct.new(:id, :topic, :key, :payload, :headers)

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

# Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
def text(raw)
  raw && raw.dup.force_encoding("UTF-8").scrub.tr("\0", "\ufffd")
end

# Other types are skipped. Without a type header, the topic implies the type.
def wanted?(event)
  type = event.headers["event_type"] || event.headers["ce_type"]
  type.nil? || type == "OrderCreated"
end

def invoice(db, event)
  return if !wanted?(event) || event.payload.nil? # a tombstone needs no invoice

  order = JSON.parse(event.payload)
  db.exec_params("insert into invoices values ($1, $2)", [order.fetch("id", event.key), order.fetch("total")])
end

# Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event.
def set_aside(db, event, reason)
  warn "event #{event.id} is set aside: #{reason}"
  db.exec_params("select inbox_set_aside($1, $2, $3, $4, decode($5, 'hex'), $6, $7)",
                 [NAME, event.id, event.topic, event.key, event.payload&.unpack1("H*"), JSON.generate(event.headers), reason])
end

def process(db, event, tries)
  1.upto(tries) do |attempt|
    db.transaction do # the claim and the effect commit together
      claim = db.exec_params("select inbox_claim($1, $2, $3, $4, $5)", [NAME, event.id, event.topic, event.key, event.headers["outbox_source"]])
      invoice(db, event) if claim.getvalue(0, 0) == "t"
    end
    break
  rescue StandardError => e
    blocked = e.is_a?(PG::Error) && e.result&.error_field(PG::PG_DIAG_SQLSTATE) == "WR001" # an earlier event of its key has failed
    break set_aside(db, event, text(e.message)) if blocked || attempt == tries

    sleep 0.1 * attempt
  end
end

def receive(db, record)
  # A repeated header is an array. The first value wins.
  headers = record.headers.to_h { |name, value| [text(name.to_s), text(Array(value).first)] }
  id = headers.values_at("event_id", "ce_id", "id").find { |value| value && !value.empty? }
  event = Event.new(id || "#{record.topic}/#{record.partition}/#{record.offset}", record.topic, text(record.key), record.payload, headers)
  if id
    process(db, event, TRIES)
  elsif wanted?(event)
    set_aside(db, event, "the record has no event id")
  end
end

# Retries the next failed event after a row. Returns its row, or 0 at the end.
def retry_next(db, after)
  row = db.exec_params("select *, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$') as lacks_id from inbox_next($1, $2)", [NAME, after]).first
  return 0 if row.nil?

  # Another topic may have another handler. Without an id, the event may be a duplicate.
  if TOPICS.include?(row["topic"]) && row["lacks_id"] == "f"
    payload = row["payload"] && db.unescape_bytea(row["payload"])
    process(db, Event.new(row["event_id"], row["topic"], row["key"], payload, JSON.parse(row["headers"] || "{}")), 1)
  end
  row["id"].to_i
end

def poll(consumer, milliseconds)
  consumer.poll(milliseconds)
rescue Rdkafka::RdkafkaError => e
  raise unless e.code == :unknown_topic_or_part

  warn e.message # the topic does not exist yet
  nil
end

stopping = false # the running event is finished first
%w[TERM INT].each { |signal| trap(signal) { stopping = true } }

db = PG.connect(ENV.fetch("DATABASE_URL"))
consumer = Rdkafka::Config.new("bootstrap.servers" => ENV.fetch("KAFKA_BROKERS"), "group.id" => NAME, "enable.auto.offset.store" => false,
                               "auto.offset.reset" => "earliest", "isolation.level" => "read_committed", "session.timeout.ms" => 6000,
                               "topic.metadata.refresh.interval.ms" => 5000).consumer
consumer.subscribe(*TOPICS)
retried_row = 0
retry_at = prune_at = now
until stopping
  if now >= prune_at && db.exec_params("select inbox_prune_consumer($1, $2)", [NAME, KEEP_IDS]).getvalue(0, 0) == "0"
    prune_at = now + PRUNE_SECONDS
  end

  # Two retries for each record: new events keep flowing, and a busy key still catches up.
  2.times do
    next if now < retry_at || stopping

    retried_row = retry_next(db, retried_row)
    retry_at = now + RETRY_SECONDS if retried_row.zero?
  end

  record = poll(consumer, retried_row.zero? ? 1000 : 0)
  next if record.nil? || stopping

  receive(db, record)
  consumer.store_offset(record) # only now may the client commit the offset
end
consumer.close # commits the offsets
