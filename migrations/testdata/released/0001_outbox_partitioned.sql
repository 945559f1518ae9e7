-- makes: table {{.Table}}, partitioned by day
--
-- The outbox, a partition for each day (UTC) in which a transaction began. OUTBOX_RETENTION makes the days
-- to come and drops those that are past; without it, somebody else must.
--
-- A partitioned table cannot hold event_id unique across its partitions: it is unique within a day, and
-- "on conflict (event_id)" does not work. Consumers recognise events by it as before.

-- An identity column takes PostgreSQL 17 here. As with one, whoever may insert needs no right on the sequence.
create sequence {{.SequenceSQL}};
grant usage on sequence {{.SequenceSQL}} to public;

create table {{.TableSQL}} (
  -- Rows are settled by id and, where order by commit cannot be had, published in its order.
  {{.Col.ID}} bigint not null default nextval({{.SequenceLiteral}}),
  -- What consumers recognise an event by, also after it was published twice.
  {{.Col.EventID}} uuid not null default gen_random_uuid(),
  {{.Col.AggregateType}} text not null,
  -- The record key where partition_key is NULL: events of one aggregate keep their order.
  {{.Col.AggregateID}} text not null,
  {{.Col.EventType}} text not null,
  -- NULL is a tombstone. jsonb is normalised by PostgreSQL: choose json, text or bytea at
  -- "walrelay migrate up --payload" where the writer's bytes matter.
  {{.Col.Payload}} {{.Payload}},
  -- Each entry becomes a Kafka header.
  {{.Col.Headers}} jsonb check (jsonb_typeof({{.Col.Headers}}) = 'object'),
  -- The topic, when the writer wants to choose it.
  {{.Col.Topic}} text,
  {{.Col.PartitionKey}} text,
  -- The day: leave it to its default.
  {{.Col.CreatedAt}} timestamptz not null default now(),
  -- Set by walrelay (RELAY_AFTER_PUBLISH=mark). A writer that sets it says "do not publish".
  {{.Col.PublishedAt}} timestamptz,
  -- The key must hold the column of the partitions.
  primary key ({{.Col.ID}}, {{.Col.CreatedAt}})
) partition by range ({{.Col.CreatedAt}});

alter sequence {{.SequenceSQL}} owned by {{.TableSQL}}.{{.Col.ID}};

-- What is not published yet, in order; empty most of the time. Each partition has its own.
create index {{.UnpublishedIndex}} on {{.TableSQL}} ({{.Col.ID}})
  where {{.Col.PublishedAt}} is null;

-- Yesterday, for transactions that are open, and from today on. What vacuum is told to do belongs to each
-- partition: by the number of rows and not by a share of the table, and without giving pages back, which
-- takes an exclusive lock.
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

-- What no day is made for. An insert never fails for want of a partition.
create table {{.DefaultSQL}} partition of {{.TableSQL}} (unique ({{.Col.EventID}})) default with ({{.Storage}});
