-- makes: table {{.Table}}, partitioned by day
--
-- The outbox. The application inserts an event in the same transaction as the change that it describes.
-- walrelay, a separate process, publishes the committed rows to Kafka.
--
-- The table has one partition for each day (UTC). If its setting OUTBOX_RETENTION is set, walrelay creates
-- future partitions and drops expired ones. Otherwise you must do that yourself.
--
-- The event id is unique only within a partition, so an INSERT cannot name it in ON CONFLICT.

-- Identity columns are not fully supported in partitioned tables before PostgreSQL 17. The grant lets any
-- role that can insert use the sequence, as an identity column would.
create sequence {{.SequenceSQL}};
grant usage on sequence {{.SequenceSQL}} to public;

create table {{.TableSQL}} (
  -- Identifies the row. If walrelay polls the table instead of reading the WAL, it publishes in this order.
  {{.Col.ID}} bigint not null default nextval({{.SequenceLiteral}}),
  -- Consumers use this id to detect duplicates, because an event can be delivered more than once.
  {{.Col.EventID}} uuid not null default gen_random_uuid(),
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
  -- Determines the partition. The application should not set it.
  -- Unlike now(), this time does not go back among the events of an entity that each writer locks first.
  {{.Col.CreatedAt}} timestamptz not null default clock_timestamp(),
[published_at]   -- By default, walrelay sets this once Kafka has acknowledged the event. Leave it NULL in an INSERT,
[published_at]   -- or the event is never published.
[published_at]   {{.Col.PublishedAt}} timestamptz,
  -- The primary key of a partitioned table must include the partitioning column.
  primary key ({{.Col.ID}}, {{.Col.CreatedAt}})
) partition by range ({{.Col.CreatedAt}});

alter sequence {{.SequenceSQL}} owned by {{.TableSQL}}.{{.Col.ID}};
[published_at]
[published_at] -- Finds the unpublished rows, of which there are normally few.
[published_at] create index {{.UnpublishedIndex}} on {{.TableSQL}} ({{.Col.ID}})
[published_at]   where {{.Col.PublishedAt}} is null;

-- Create the partitions from yesterday, for writers that supply an earlier time, to {{.DaysAhead}} days ahead.
-- Each is vacuumed after a fixed number of dead rows. Vacuum does not truncate its empty pages, because that
-- takes an ACCESS EXCLUSIVE lock.
do $walrelay$
declare
  day date := (now() at time zone 'UTC')::date - 1;
begin
  for n in 0 .. {{.DaysAhead}} + 1 loop
    execute format('create table %s.%I partition of %s (unique (%s)) for values from (%L) to (%L) with (%s)',
      {{.SchemaLiteral}}, {{.DayPrefixLiteral}} || to_char(day + n, 'YYYYMMDD'), {{.TableLiteral}}, {{.EventIDLiteral}},
      to_char(day + n, 'YYYY-MM-DD 00:00:00+00'), to_char(day + n + 1, 'YYYY-MM-DD 00:00:00+00'), {{.StorageLiteral}});
  end loop;
end
$walrelay$;

-- The default partition keeps an INSERT from failing if its day has no partition.
create table {{.DefaultSQL}} partition of {{.TableSQL}} (unique ({{.Col.EventID}})) default with ({{.Storage}});
