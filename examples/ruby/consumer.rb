# Creates one invoice per order, even if Kafka redelivers the event. Needs the gems pg and rdkafka.
require "json"
require "pg"
require "rdkafka"

NAME = "billing-ruby"
TRIES = 5

# Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
def text(raw)
  raw && raw.dup.force_encoding("UTF-8").scrub.tr("\0", "\ufffd")
end

def invoice(db, key, payload)
  return if payload.nil? # a tombstone needs no invoice

  order = JSON.parse(payload)
  db.exec_params("insert into invoices values ($1, $2)", [order.fetch("id", key), order.fetch("total")])
end

def process(db, event)
  # A repeated header is an array. The first value wins.
  headers = event.headers.to_h { |name, value| [text(name.to_s), text(Array(value).first)] }
  type = headers["event_type"] || headers["ce_type"]
  return if type && type != "OrderCreated" # skip other types; without a type header, the topic implies the type

  id = headers.values_at("event_id", "ce_id", "id").find { |value| value && !value.empty? }
  key = text(event.key)
  attempt = 0
  begin
    attempt += 1
    db.transaction do # the claim and the effect commit together
      claim = db.exec_params("select inbox_claim($1, $2, $3, $4, $5)", [NAME, id, event.topic, key, headers["outbox_source"]])
      invoice(db, key, event.payload) if claim.getvalue(0, 0) == "t"
    end
  rescue PG::ConnectionBad, PG::UnableToSend
    raise # exit; after a restart, Kafka redelivers this event
  rescue StandardError => e
    warn "event #{id}, attempt #{attempt}: #{text(e.message)}"
    sleep 0.1 * attempt
    retry if attempt < TRIES
    # Dead-letter the event. Later events with its key then fail their claims and follow it.
    db.exec_params("select inbox_set_aside($1, $2, $3, $4, decode($5, 'hex'), $6, $7)",
                   [NAME, id || "#{event.topic}/#{event.partition}/#{event.offset}", event.topic, key,
                    event.payload&.unpack1("H*"), JSON.generate(headers), text(e.message)])
  end
end

db = PG.connect(ENV.fetch("DATABASE_URL"))
consumer = Rdkafka::Config.new("bootstrap.servers" => ENV.fetch("KAFKA_BROKERS"), "group.id" => NAME, "enable.auto.offset.store" => false,
                               "auto.offset.reset" => "earliest", "isolation.level" => "read_committed", "session.timeout.ms" => 6000,
                               "topic.metadata.refresh.interval.ms" => 5000).consumer
consumer.subscribe(*ENV.fetch("TOPIC").split(","))
begin
  consumer.each do |event|
    process(db, event)
    consumer.store_offset(event) # only now may the client commit the offset
  end
rescue Rdkafka::RdkafkaError => e
  raise unless e.code == :unknown_topic_or_part

  warn e.message # the topic does not exist yet
  retry
end
