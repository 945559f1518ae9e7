-- makes: table {{.Inbox}} and functions {{.Claim}}, {{.SetAside}}, {{.Next}}, {{.Prune}}
--
-- For consumers: an event that comes twice is handled once. The claim is in the transaction of the event's effect, so
-- that both are there or neither. It belongs into the database that the consumer writes to. Who may execute the functions
-- needs no right to the tables:
--
--   grant execute on all functions in schema {{.InboxSchema}} to <role of the consumer>;   -- or each by its name
--
-- A table of this name that is there already is used as it is: event_id must be its key, alone or with consumer;
-- topic, consumer and processed_at are filled in where they are there. Without a column consumer it is one consumer's.

do $walrelay$
declare
  path constant text := current_setting('search_path');
  inbox constant text := {{.InboxLiteral}}; -- these names are quoted
  letters constant text := {{.InboxLettersLiteral}};
  claim constant text := {{.ClaimLiteral}};
  aside constant text := {{.SetAsideLiteral}};
  next constant text := {{.NextLiteral}};
  prune constant text := {{.PruneLiteral}};
  together constant text := {{.TogetherLiteral}};
  owner text;
  names text := '';
  vals text := '';
  value text;
  functions text[];
begin
  -- The functions run with this path, so types are written out as it needs them.
  perform set_config('search_path', 'pg_catalog, pg_temp', true);

  if to_regclass(inbox) is null then
    execute format('create table %s (
        consumer text collate "C" not null,
        event_id text collate "C" not null, -- not every outbox has uuids
        topic text,
        processed_at timestamptz not null,
        primary key (consumer, event_id))', inbox);
    execute format('create index on %s using brin (processed_at)', inbox);

    -- A claim that is committed alone would have the event forgotten if the consumer died before its effect. The claim
    -- notes when its statement began: where COMMIT is no statement of its own, it is the same moment still.
    execute format('create function %s() returns trigger language plpgsql as %L', together, format($body$
begin
  -- Names are written out, since to set a path would cost every claim.
  if new.processed_at operator(pg_catalog.<>) pg_catalog.statement_timestamp() then
    return null;
  end if;
  -- One statement, or several sent as one, may hold the effect as well, as far as its text tells. A role that has taken
  -- another one may not read the text that its driver has prepared.
  if (select text operator(pg_catalog.!~) '^(<insufficient privilege>)?$'
        and (text operator(pg_catalog.!~*) 'claim' or text operator(pg_catalog.~*) '\m(begin|start|insert|update|delete|merge|call|do)\M')
      from (select coalesce(pg_catalog.current_query(), query) as text from pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())) own) then
    return null;
  end if;
  raise exception using errcode = '25P01', message = %L,
    hint = 'Write: begin; select the claim; make the change if it says true; commit. Switch autocommit off.';
end
$body$, {{.ClaimText}} || ' was called outside of a transaction: the event would count as handled without its effect'));
    execute format('create constraint trigger walrelay_together after insert on %s deferrable initially deferred
      for each row execute function %s()', inbox, together);
  end if;
  if not exists (
    select from pg_index i
    where i.indrelid = inbox::regclass and i.indisunique and i.indisvalid and i.indimmediate and i.indpred is null and i.indexprs is null
      and (select array_agg(a.attname::text order by a.attname) from pg_attribute a where a.attrelid = i.indrelid and a.attnum = any (i.indkey[0:i.indnkeyatts - 1]))
        in (array['event_id'], array['consumer', 'event_id'])
  ) then
    raise exception '% has no unique key on event_id, or on consumer and event_id: alter table % add unique (event_id)', inbox, inbox;
  end if;

  select coalesce(string_agg(', ' || a.attname, '' order by w.place), ''),
    coalesce(string_agg(', ' || case when a.attname = 'event_id' and t.typcategory <> 'S' then format('$2::text::%s', format_type(a.atttypid, a.atttypmod)) else w.value end, '' order by w.place), '')
  into names, vals
  from (values (1, 'event_id', '$2::text'), (2, 'consumer', '$1'), (3, 'topic', 'coalesce($3, $1)'),
    (4, 'processed_at', 'statement_timestamp()')) w (place, name, value)
  join pg_attribute a on a.attrelid = inbox::regclass and a.attname = w.name and not a.attisdropped
  join pg_type t on t.oid = a.atttypid;
  select string_agg(quote_ident(attname), ', ') into value from pg_attribute
  where attrelid = inbox::regclass and attnum > 0 and not attisdropped and attnotnull and not atthasdef and attidentity = ''
    and attname not in ('event_id', 'consumer', 'topic', 'processed_at');
  if value is not null then
    raise exception '% must be filled in by the writer, which % cannot know: give it a default', value, claim;
  end if;

  -- Events that a consumer could not handle, in the order in which they came.
  execute format('create table if not exists %s (
      id bigint generated always as identity primary key,
      consumer text collate "C" not null,
      event_id text collate "C" not null,
      topic text not null,
      key text, -- later events of it wait behind this one
      payload bytea,
      headers jsonb,
      reason text not null,
      attempts integer not null default 1,
      set_aside_at timestamptz not null default now(),
      unique (consumer, event_id))', letters);
  execute format('create index if not exists %s on %s using hash (key)', {{.InboxLettersIndex}}, letters);

  select quote_ident(rolname) into owner from pg_class join pg_roles on pg_roles.oid = relowner where pg_class.oid = inbox::regclass;

  -- Drivers give an id as text or as uuid.
  foreach value in array array['text', 'uuid'] loop
    execute format('create or replace function %s(consumer text, event_id %s, topic text default null, key text default null)
      returns boolean language plpgsql security definer set search_path = pg_catalog, pg_temp as %L', claim, value, format($body$
declare
  letter bigint;
begin
  if ($1 <> '' and $2::text <> '' and octet_length($1) + octet_length($2::text) <= {{.InboxIDLimit}}) is not true then
    raise exception using errcode = '22023', message = %1$L || case
      when coalesce($1, '') = '' then ': the consumer has no name'
      when coalesce($2::text, '') = '' then ': the event has no id: pass the record''s header event_id'
      else ': the names of consumer and event are longer than {{.InboxIDLimit}} bytes' end;
  end if;
  insert into %2$s (%3$s) values (%4$s) on conflict do nothing;
  if not found then
    return false;
  end if;
  -- Most inboxes have never set anything aside, and their table has no page: that is cheaper to see than to query.
  if pg_relation_size(%5$L) > 0 then
    -- An event that was set aside is so no more, if this transaction is committed.
    delete from %5$s l where l.consumer = $1 and l.event_id = $2::text returning id into letter;
    if $4 is not null and exists (select from %5$s l where l.key = $4 and l.consumer = $1 and l.topic = $3 and (letter is null or l.id < letter)) then
      raise exception using errcode = 'WR001', message = format('event %%s waits: an earlier event of its key is set aside', $2),
        hint = %6$L;
    end if;
  end if;
  return true;
end
$body$, {{.ClaimText}}, inbox, substr(names, 3), substr(vals, 3), letters, 'Set this one aside, too. The earlier ones are in ' || letters || '.'));
  end loop;

  execute format('create or replace function %s(consumer text, event_id text, topic text, key text, payload bytea, headers jsonb, reason text)
    returns void language sql security definer set search_path = pg_catalog, pg_temp as %L', aside, format($body$
  insert into %s as l (consumer, event_id, topic, key, payload, headers, reason) values ($1, $2, $3, $4, $5, $6, $7)
  on conflict (consumer, event_id) do update set reason = excluded.reason, attempts = l.attempts + 1;
$body$, letters));

  execute format('create or replace function %s(consumer text, after bigint default 0)
    returns setof %s language sql stable security definer set search_path = pg_catalog, pg_temp as %L', next, letters, format($body$
  select * from %1$s l
  where l.consumer = $1 and l.id > $2 and not exists (
    select from %1$s e where e.key = l.key and e.consumer = l.consumer and e.topic = l.topic and e.id < l.id)
  order by l.id limit 1;
$body$, letters));

  functions := array[claim || '(text, text, text, text)', claim || '(text, uuid, text, text)', aside || '(text, text, text, text, bytea, jsonb, text)', next || '(text, bigint)'];
  if strpos(names || ',', ', processed_at,') > 0 then
    functions := functions || (prune || '(interval, integer)');
    execute format('create or replace function %s(older_than interval, most integer default 10000)
    returns bigint language sql security definer set search_path = pg_catalog, pg_temp as %L', prune, format($body$
  with gone as (
    delete from %1$s where ctid = any (array(select ctid from %1$s where processed_at < now() - older_than limit most)) returning 1)
  select count(*) from gone;
$body$, inbox));
  end if;

  foreach value in array functions loop
    execute format('revoke all on function %s from public', value);
    execute format('alter function %s owner to %s', value, owner);
  end loop;
  perform set_config('search_path', path, true);
end
$walrelay$;
