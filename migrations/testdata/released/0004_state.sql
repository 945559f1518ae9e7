-- makes: table {{.State}}
--
-- How far the relays of this schema's outbox tables have got in changing from one way of reading to the
-- other, a row for each table. Without it a relay cannot change between the WAL and polling: the next
-- one would not know what the last one had published.

create table {{.StateSQL}} (
  -- The outbox table, by name and by OID: a table that was dropped and made again starts anew.
  outbox text not null,
  shard int not null default 0,
  table_oid oid not null,
  -- The database cluster (pg_control_system): a row that came with a dump is another's.
  system_id bigint not null,
  -- polling: rows are found by asking the table.
  -- copying: what is visible in a snapshot is being published from the table, the rest comes from the slot.
  -- streaming: rows come from the slot, but for transactions that the snapshot sees.
  -- Empty: no relay has led the table yet.
  phase text not null default '' check (phase in ('', 'polling', 'copying', 'streaming')),
  snapshot text,
  -- No transaction that the snapshot sees has its commit record behind this position.
  until_lsn pg_lsn,
  -- What operators have asked for (walrelay pause): while paused_at is set nothing is published, and nothing to
  -- these topics, each of which has the time since when. pause_asked is set with every change, until a relay has heard.
  paused_at timestamptz,
  paused_topics jsonb not null default '{}',
  pause_asked boolean not null default false,
  updated_at timestamptz not null default now(),
  primary key (outbox, shard)
);
