-- makes: table {{.Letters}}
--
-- Rows that are held back: those that cannot be published, and the later ones of their keys. walrelay
-- writes a row here in the transaction that settles it in the outbox, and publishes it from here once
-- nothing holds it any more. See walrelay dead-letter --help.

-- The outbox row as it is, whatever columns it has and whether the relay could read them or not.
create table {{.LettersSQL}} as table {{.TableSQL}} with no data;

alter table {{.LettersSQL}}
  -- The order in which rows were held, which is the order in which they are published.
  add letter bigint generated always as identity primary key,
  -- The record key: while a row of it is here, later ones wait behind it.
  add letter_key text,
  -- poison: cannot be published as it is. behind: waits for an earlier row of its key. paused: its topic is.
  add letter_reason text not null check (letter_reason in ('poison', 'behind', 'paused')),
  -- Where it was to go, as far as that is known.
  add letter_topic text,
  add letter_error text,
  add letter_code text,
  -- Its place in the stream (timeline/LSN/ordinal); NULL where it was read from the table.
  add letter_position text,
  add letter_attempts int not null default 1,
  add letter_held_at timestamptz not null default now(),
  add letter_tried_at timestamptz not null default now(),
  -- What an operator asks of the relay, which carries it out so that the order of the key holds.
  add letter_request text check (letter_request in ('retry', 'discard')),
  -- When it was published from here, or discarded. It stays for a day: the stream may bring the row again, which the
  -- outbox may not have any more.
  add letter_done_at timestamptz,
  -- Of when the copy is that RELAY_DEAD_LETTER_TOPIC has: the latest of letter_held_at and letter_tried_at, once it has
  -- the letter as it is.
  add letter_copied_at timestamptz,
  add unique ({{.Col.ID}}, {{.Col.EventID}});

create index on {{.LettersSQL}} (letter_key, letter) where letter_reason = 'poison' and letter_done_at is null;
create index on {{.LettersSQL}} (letter) where letter_done_at is null;
create index on {{.LettersSQL}} (letter) where letter_reason <> 'paused' and letter_copied_at is distinct from greatest(letter_held_at, letter_tried_at);
