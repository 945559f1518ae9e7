-- makes: table {{.Letters}}
--
-- The dead-letter table holds events that walrelay cannot publish, and later events with the same key, which
-- must wait to stay in order. walrelay publishes them from here once the cause is fixed. The table can hold
-- the only copy of an event, so do not drop or truncate it. See "walrelay dead-letter --help".

-- Each dead letter is a copy of its outbox row, with the additional columns below.
create table {{.LettersSQL}} as table {{.TableSQL}} with no data;

alter table {{.LettersSQL}}
  -- The order in which the events were dead-lettered, and in which they will be published.
  add letter bigint generated always as identity primary key,
  -- The Kafka record key.
  add letter_key text,
  -- poison: the event cannot be published. behind: an earlier event with its key blocks it.
  -- paused: an operator has paused its topic.
  add letter_reason text not null check (letter_reason in ('poison', 'behind', 'paused')),
  -- The destination topic, if it is known.
  add letter_topic text,
  add letter_error text,
  add letter_code text,
  -- The position in the WAL (timeline/LSN/ordinal), or NULL if the row was read from the table.
  add letter_position text,
  add letter_attempts int not null default 1,
  add letter_held_at timestamptz not null default now(),
  add letter_tried_at timestamptz not null default now(),
  -- A request from an operator. walrelay carries it out, so that the events of the key stay in order.
  add letter_request text check (letter_request in ('retry', 'discard')),
  -- When the event was published or discarded. The row is kept for another day, so that walrelay recognises
  -- the event if it reads it from the WAL again.
  add letter_done_at timestamptz,
  -- The value of greatest(letter_held_at, letter_tried_at) when the row was last copied to the optional
  -- Kafka topic for dead letters (RELAY_DEAD_LETTER_TOPIC).
  add letter_copied_at timestamptz,
  add unique ({{.Col.ID}}, {{.Col.EventID}});

create index on {{.LettersSQL}} (letter_key, letter) where letter_reason = 'poison' and letter_done_at is null;
create index on {{.LettersSQL}} (letter) where letter_done_at is null;
create index on {{.LettersSQL}} (letter) where letter_reason <> 'paused' and letter_copied_at is distinct from greatest(letter_held_at, letter_tried_at);
