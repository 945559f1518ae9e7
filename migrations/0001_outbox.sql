-- makes: table {{.Table}}
--
-- The outbox. The application inserts an event in the same transaction as the change that it describes.
-- walrelay, a separate process, publishes the committed rows to Kafka.

create table {{.TableSQL}} (
  -- Identifies the row. If walrelay polls the table instead of reading the WAL, it publishes in this order.
  {{.Col.ID}} bigint generated always as identity,
  -- Consumers use this id to detect duplicates, because an event can be delivered more than once.
  {{.Col.EventID}} uuid not null default gen_random_uuid() unique,
[aggregate_type]   -- The kind of entity that the event is about, such as Order.
[aggregate_type]   {{.Col.AggregateType}} text not null,
[aggregate_id]   -- The id of that entity. It is the default Kafka record key.
[aggregate_id]   {{.Col.AggregateID}} text not null,
[event_type]   -- What happened, such as OrderCreated.
[event_type]   {{.Col.EventType}} text not null,
[payload]   -- The Kafka record value. NULL produces a tombstone, a record without a value.
[payload]   {{.Col.Payload}} {{.Payload}},
[headers]   -- Each field becomes a Kafka header. Some libraries write null or [] for no headers.
[headers]   {{.Col.Headers}} jsonb check (jsonb_typeof({{.Col.Headers}}) = 'object' or {{.Col.Headers}} in ('null', '[]')),
[topic]   -- If set, it overrides the Kafka topic.
[topic]   {{.Col.Topic}} text,
[partition_key]   -- If set, it overrides the Kafka record key.
[partition_key]   {{.Col.PartitionKey}} text,
[created_at]   -- Unlike now(), this time does not go back among the events of an entity that each writer locks first.
[created_at]   {{.Col.CreatedAt}} timestamptz not null default clock_timestamp(),
[published_at]   -- By default, walrelay sets this once Kafka has acknowledged the event. Leave it NULL in an INSERT,
[published_at]   -- or the event is never published.
[published_at]   {{.Col.PublishedAt}} timestamptz,
  primary key ({{.Col.ID}})
) with (
  -- Publishing normally updates or deletes each row. Vacuum after a fixed number of dead rows, so that
  -- it does not run less often as published rows accumulate.
  autovacuum_vacuum_scale_factor = 0,
  autovacuum_vacuum_threshold = 10000,
  autovacuum_vacuum_insert_scale_factor = 0.05,
  autovacuum_analyze_scale_factor = 0.02,
  -- Truncating empty pages takes an ACCESS EXCLUSIVE lock, and new events soon reuse them.
  vacuum_truncate = false,
  toast.autovacuum_vacuum_scale_factor = 0,
  toast.autovacuum_vacuum_threshold = 10000,
  toast.vacuum_truncate = false
);
[published_at]
[published_at] -- Finds the unpublished rows, of which there are normally few.
[published_at] create index {{.UnpublishedIndex}} on {{.TableSQL}} ({{.Col.ID}})
[published_at]   where {{.Col.PublishedAt}} is null;
