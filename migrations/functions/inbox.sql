-- makes: table {{.Inbox}} and functions {{.Claim}}, {{.SetAside}}, {{.Next}}, {{.Prune}}
--
-- The inbox lets a Kafka consumer skip duplicate events. The consumer records each event's id, called a claim,
-- in the transaction in which it handles the event. Events that it fails to handle are stored as dead letters.
--
-- Run this in the database that the consumer writes to. It installs or upgrades the inbox, and preserves
-- claims, dead letters and grants. The consumer's role needs only this privilege:
--
--   grant execute on function {{.ClaimSQL}}(text, text, text, text, text), {{.ClaimSQL}}(text, uuid, text, text, text),
--     {{.ClaimSQL}}(text, text, text, text), {{.ClaimSQL}}(text, uuid, text, text),
--     {{.SetAsideSQL}}, {{.NextSQL}}, {{.PruneConsumerSQL}}, {{.PositionsSQL}}, {{.BacklogSQL}} to <role>;
--
-- To run "walrelay inbox", it also needs SELECT on {{.DeadLettersSQL}}.
--
-- An existing table is not altered. It needs a unique key on (event_id) or (consumer, event_id).
-- The columns consumer, topic and processed_at are filled in if it has them.

do $walrelay$
declare
  installer_path constant pg_catalog.text := pg_catalog.current_setting('search_path');
  installer_schemas constant pg_catalog.name[] := pg_catalog.current_schemas(false);
  -- Quoted names.
  inbox constant pg_catalog.text := {{.InboxLiteral}};
  dead_letters constant pg_catalog.text := {{.DeadLettersLiteral}};
  origins constant pg_catalog.text := {{.OriginsLiteral}};
  position_table constant pg_catalog.text := {{.PositionTableLiteral}};
  positions constant pg_catalog.text := {{.PositionsLiteral}};
  backlog constant pg_catalog.text := {{.BacklogLiteral}};
  claim constant pg_catalog.text := {{.ClaimLiteral}};
  set_aside constant pg_catalog.text := {{.SetAsideLiteral}};
  next constant pg_catalog.text := {{.NextLiteral}};
  prune constant pg_catalog.text := {{.PruneLiteral}};
  prune_consumer constant pg_catalog.text := {{.PruneConsumerLiteral}};
  together constant pg_catalog.text := {{.TogetherLiteral}};
  same_origin constant pg_catalog.text := {{.SameOriginLiteral}};
  is_claimed constant pg_catalog.text := {{.IsClaimedLiteral}};
  original_id constant pg_catalog.text := {{.OriginalIDLiteral}};
  first_of_key constant pg_catalog.text := {{.FirstOfKeyLiteral}};
  main_function constant pg_catalog.name := {{.ClaimText}};
  -- Whether event_ref is a UUID: bare, quoted, or in the envelope of Kafka Connect's JsonConverter.
  is_uuid constant pg_catalog.text := $sql$(event_ref ~* '^(|"|\{.*"payload":")[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(|"|"\})$')$sql$;
  -- A format for the hash of a key, a topic and a consumer. The key itself can be too long for a B-tree.
  key_hash constant pg_catalog.text :=
    'pg_catalog.hashtextextended(%s collate "C", pg_catalog.hashtextextended(%s collate "C", pg_catalog.hashtextextended(%s collate "C", 0::bigint)))';
  -- When an incident begins, sessions cache plans for a few dead letters, and later the statistics can describe a single
  -- key. The first settings make a query use an index anyway, and the second the one that matches its ORDER BY.
  -- JIT is off because the cost of a disabled plan would trigger it.
  by_index constant pg_catalog.text := ' set enable_seqscan = off set jit = off';
  in_index_order constant pg_catalog.text := 'set enable_sort = off set plan_cache_mode = force_generic_plan set jit = off';

  target pg_catalog.regclass;
  created boolean := false;
  definer pg_catalog.text; -- the attributes of a SECURITY DEFINER function
  owner pg_catalog.regrole;
  columns pg_catalog.text[];
  unique_key pg_catalog.text;
  missing pg_catalog.text;
  added pg_catalog.text[]; -- signatures that this run introduces
  functions pg_catalog.text[];
  item pg_catalog.text;
  f pg_catalog.record;
  -- SQL fragments. $1 is the consumer, event_ref the event id, i a claim and l a dead letter.
  typed_id pg_catalog.text;
  insert_columns pg_catalog.text;
  insert_values pg_catalog.text;
  claim_matches pg_catalog.text;
  claim_topic pg_catalog.text;
  origin_consumer pg_catalog.text;
  letter_matches pg_catalog.text;
  consumer_check pg_catalog.text := '';
begin
  -- With this path, the installer finds only built-in objects, and names of types and tables are printed with their schema.
  perform pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);

  if to_regclass(inbox) is null then
    created := true;
    execute format('create table %s (
        consumer text collate "C" not null,
        event_id text collate "C" not null,
        topic text,
        processed_at timestamptz not null,
        primary key (consumer, event_id))', inbox);
    execute format('create index on %s using brin (processed_at)', inbox);
  end if;
  target := inbox::regclass;
  select relowner into owner from pg_class where oid = target;

  select array_to_string(names, ', ') into unique_key
  from pg_index i, lateral (
    select array_agg(a.attname::text order by a.attname) from pg_attribute a
    where a.attrelid = i.indrelid and a.attnum = any (i.indkey[0:i.indnkeyatts - 1])) k (names)
  where i.indrelid = target and i.indisunique and i.indisvalid and i.indimmediate and i.indpred is null and i.indexprs is null
    and names in (array['event_id'], array['consumer', 'event_id'])
  order by cardinality(names) limit 1;

  select array_agg(attname), string_agg(quote_ident(attname), ', ') filter (
      where attnotnull and not atthasdef and attidentity = '' and attname not in ('event_id', 'consumer', 'topic', 'processed_at')),
    max('event_ref::' || format_type(atttypid, -1)) filter (where attname = 'event_id')
  into columns, missing, typed_id
  from pg_attribute where attrelid = target and attnum > 0 and not attisdropped;

  -- Any other column may tell consumers apart. A key without it would let one consumer skip the events of another.
  declare
    new_table constant pg_catalog.text := 'install the inbox under a new name, with walrelay migrate inbox --table, and copy the handled ids to it';
    other_columns pg_catalog.text;
    other_key pg_catalog.text;
    renamable pg_catalog.name; -- the text column that forms a unique key with event_id
  begin
    select string_agg(quote_ident(a.attname), ', ' order by a.attnum), min(a.attname) filter (where t.typcategory = 'S' and exists (
        select from pg_index i
        where i.indrelid = target and i.indisunique and i.indisvalid and i.indimmediate and i.indpred is null
          and i.indnkeyatts = 2 and array[i.indkey[0], i.indkey[1]] @> array[a.attnum, e.attnum]))
    into other_columns, renamable
    from pg_attribute a join pg_type t on t.oid = a.atttypid, pg_attribute e
    where (e.attrelid, e.attname) = (target, 'event_id') and 'consumer' <> all (columns)
      and a.attrelid = target and a.attnum > 0 and not a.attisdropped and a.attname not in ('event_id', 'topic') and t.typcategory <> 'D';

    select min(indexrelid::regclass::text) into other_key from pg_index
    where indrelid = target and (indisunique or indisexclusion) and pg_get_indexdef(indexrelid) ~ ' USING .*[( ]event_id[^[:alnum:]_]';

    if unique_key is null then
      raise exception '% has no unique key on event_id, or on consumer and event_id: %', inbox, case
        when typed_id is null then 'rename the column that has the id of the event to event_id'
        when renamable is not null then format('if %1$I does not name the consumer, %2$s; if it does, keep using the names in it, '
          'and rename it, also in the programs that use it: alter table %3$s rename column %1$I to consumer', renamable, new_table, inbox)
        when other_key is not null then format('the inbox cannot use the key %s, and a narrower one could skip events: %s', other_key, new_table)
        when 'consumer' = any (columns) then format('alter table %s add unique (consumer, event_id)', inbox)
        when other_columns is not null then format('if one of its other columns (%s) names the consumer, rename that to consumer; '
          'only if a single consumer uses the table, add a unique key on event_id', other_columns)
        else format('alter table %s add unique (event_id)', inbox) end;
    end if;

    if missing is not null then
      raise exception 'cannot install %: it has no value for % of %: %', {{.ClaimText}}, missing, target, case
        when 'consumer' = any (columns) then 'give each such column a default'
        else 'if such a column names the consumer, rename it to consumer; give the others a default' end;
    end if;

    if renamable is not null then
      raise warning 'if % of % names the consumer, each consumer skips the events of the others: rename it to consumer, '
        'drop the unique key on event_id alone, and run walrelay migrate inbox again', quote_ident(renamable), target;
    end if;
  end;

{{.SearchPath}}

  declare
    written_tables constant pg_catalog.regclass[] := array[target, to_regclass(dead_letters), to_regclass(origins), to_regclass(position_table)];
    written_events constant integer := -1; -- all
{{.CheckTriggers}}

  -- The triggers of a table that another role has created under one of these names would run as the inbox's owner.
  select oid::regclass::text into item from pg_class
  where oid in (to_regclass(dead_letters), to_regclass(origins), to_regclass(position_table)) and not pg_has_role(relowner, owner, 'member');
  if found then
    raise exception 'cannot install %: % belongs to another role than %: if it is part of this inbox, run ALTER TABLE % OWNER TO %',
      {{.ClaimText}}, item, target, item, owner;
  end if;

  -- Events that a consumer failed to handle, in arrival order. If two outboxes use the same id, the
  -- second event is stored as <id>#from:<source or topic>.
  if to_regclass(dead_letters) is null then
    execute format('create table %s (
        id bigint generated always as identity primary key,
        consumer text collate "C" not null,
        event_id text collate "C" not null,
        topic text not null,
        key text,
        payload bytea,
        headers jsonb,
        reason text not null,
        attempts integer not null default 1,
        set_aside_at timestamptz not null default now(),
        unique (consumer, event_id))', dead_letters);
    execute format('alter table %s owner to %s', dead_letters, owner);
  end if;
  -- Earlier releases had a hash index, in which each insert reads all entries of its key. It is dropped first,
  -- because that takes the stronger lock, and upgrading a lock could deadlock with a running consumer.
  if exists (select from pg_index where indrelid = dead_letters::regclass and indexrelid = to_regclass({{.HashIndexLiteral}})) then
    execute format('drop index %s', {{.HashIndexLiteral}});
  end if;
  if not exists (select from pg_index where indrelid = dead_letters::regclass and indexrelid = to_regclass({{.OrderIndexLiteral}})) then
    -- The predicate also keeps a lookup by id alone from scanning this whole index.
    execute format('create index %I on %s (%s, id) where key is not null', {{.OrderIndexText}}, dead_letters, format(key_hash, 'key', 'topic', 'consumer'));
  end if;

  -- An id that is not a UUID can stand for one event per outbox. The inbox has one row per id, which
  -- earlier versions of the functions understand; this table lists the events behind that row.
  if to_regclass(origins) is null then
    execute format('create table %s (
        consumer text collate "C" not null,
        event_id text collate "C" not null,
        topics text[] not null, -- parallel arrays; NULL elements are unknown
        sources text[] not null,
        processed_at timestamptz not null,
        primary key (consumer, event_id))', origins);
    execute format('alter table %s owner to %s', origins, owner);
  end if;

  -- How far the Go consumer has handled each partition. A restore takes these rows back together with the effects.
  -- The row without a consumer has the database's random id in topic_id.
  if to_regclass(position_table) is null then
    execute format('create table %s (
        consumer text collate "C" not null,
        consumer_group text collate "C" not null,
        topic text collate "C" not null,
        topic_id text collate "C" not null,
        partition integer not null,
        next_offset bigint not null,
        stored_at timestamptz not null)', position_table);
    execute format('alter table %s owner to %s', position_table, owner);
  end if;
  if not exists (select from pg_attribute where attrelid = position_table::regclass and attname = 'pruned') then
    -- Consumers queue behind a waiting ALTER TABLE. Two seconds suffice for PostgreSQL to cancel an autovacuum.
    declare
      previous_timeout constant pg_catalog.text := current_setting('lock_timeout');
    begin
      set local lock_timeout = '2s';
      -- Whether claims of the consumer have been pruned, so that it must not read the partition from its start again.
      execute format('alter table %s add pruned boolean not null default false', position_table);
      perform set_config('lock_timeout', previous_timeout, true);
    exception when lock_not_available then
      raise exception using errcode = '55P03',
        message = format('cannot upgrade the inbox while %s is in use, as by pg_dump: try again later; the consumers can keep running', position_table);
    end;
  end if;
  -- A failed restore leaves the table without its indexes, and possibly with a second id. The offsets in Kafka have the older one.
  if not exists (select from pg_index where indrelid = position_table::regclass and indisprimary) then
    execute format('alter table %s add primary key (consumer, consumer_group, topic, topic_id, partition)', position_table);
  end if;
  if not exists (select from pg_index where indrelid = position_table::regclass and indisunique and indpred is not null) then
    execute format('lock table %1$s; delete from %1$s where ctid in (select ctid from %1$s where consumer = %2$L order by stored_at offset 1);
      create unique index on %1$s (consumer) where consumer = %2$L', position_table, '');
  end if;

  -- A claim that commits by itself loses the event if the consumer crashes before the effect. In
  -- autocommit mode this deferred trigger fires within the claim's own statement.
  if created or exists (select from pg_trigger where tgrelid = target and tgname = 'walrelay_together') then
    execute format('create or replace function %s() returns trigger language plpgsql as %L', together, format($body$
declare
  statement pg_catalog.text;
begin
  -- Names are qualified because setting search_path would slow down every claim.
  if new.processed_at operator(pg_catalog.<>) pg_catalog.statement_timestamp() then
    return null;
  end if;
  -- The statement may contain the effect too: look for keywords outside literals and comments.
  -- After SET ROLE, the text of a prepared statement may be unreadable.
  select coalesce(pg_catalog.current_query(), query) into statement from pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid());
  if statement operator(pg_catalog.!~) '^(|<insufficient privilege>)$' and (statement operator(pg_catalog.!~*) 'claim'
    or pg_catalog.regexp_replace(statement, $re$\m[eE]'([^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|--[^\n]*|/\*([^*]|\*+[^*/])*\*+/|\$\w*\$[^$]*\$\w*\$$re$, ' ', 'g')
      operator(pg_catalog.~*) '\m(begin|start|insert|update|delete|merge|call|do)\M') then
    return null;
  end if;
  raise exception using errcode = '25P01', message = %L,
    hint = 'Turn autocommit off. Claim the event and apply its effect between BEGIN and COMMIT.';
end
$body$, {{.ClaimText}} || ' was called outside of a transaction: the event would count as handled without its effect'));
    for f in values (inbox, 'insert'), (origins, 'insert or update') loop
      continue when exists (select from pg_trigger where tgrelid = f.column1::regclass and tgname = 'walrelay_together');
      execute format('create constraint trigger walrelay_together after %s on %s deferrable initially deferred
        for each row execute function %s()', f.column2, f.column1, together);
    end loop;
  end if;

  select string_agg(name, ', ' order by name), string_agg(value, ', ' order by name) into insert_columns, insert_values
  from (values ('event_id', typed_id), ('consumer', '$1'), ('topic', 'coalesce(from_topic, $1)'), ('processed_at', 'pg_catalog.statement_timestamp()'))
    c (name, value)
  where name = any (columns);
  -- A type of an extension, such as citext, has its own equality, which the unique key uses.
  select format('i.event_id operator(%s.=) %s', coalesce(o.oprnamespace::regnamespace, 'pg_catalog'), typed_id) into claim_matches
  from pg_attribute a join pg_type t on t.oid = a.atttypid
  left join pg_operator o on (o.oprname, o.oprnamespace, o.oprleft, o.oprright) = ('=', t.typnamespace, t.oid, t.oid) and t.typtype = 'b'
  where a.attrelid = target and a.attname = 'event_id';
  -- A claim without a topic stores the consumer's name, because the column may be NOT NULL.
  claim_topic := case when 'topic' = any (columns) then 'nullif(i.topic::text, $1)' else 'null::text' end;
  origin_consumer := case when 'consumer' = any (columns) then '$1' else '''''' end;
  if unique_key <> 'event_id' then
    claim_matches := claim_matches || ' and i.consumer operator(pg_catalog.=) $1';
  elsif 'consumer' = any (columns) then
    consumer_check := format($sql$if exists (select from %s i where %s and i.consumer operator(pg_catalog.<>) $1) then
      raise exception using errcode = 'WR002', message = pg_catalog.format('event %%s was claimed by another consumer, and ', event_ref) || %L;
    end if;$sql$, inbox, claim_matches,
      format('%s allows one claim per event: change its unique key to (consumer, event_id) and run walrelay migrate inbox again', target));
    claim_matches := claim_matches || ' and coalesce(i.consumer, $1) operator(pg_catalog.=) $1';
  end if;
  -- The range covers id and id#from:..., and lets the lookup use the index.
  letter_matches := format($sql$l.consumer = $1 and l.event_id >= event_ref and l.event_id < event_ref || '$'
      and (l.event_id = event_ref or coalesce(from_source, from_topic) is not null and %s(l.event_id, l.topic, l.headers) = event_ref)
      and (%s or %s(l.topic, l.headers->>'outbox_source'::text, from_topic, from_source))$sql$, original_id, is_uuid, same_origin);

  functions := array[same_origin || '(text, text, text, text)', original_id || '(text, text, jsonb)', is_claimed || '(text, text, text, text)',
    claim || '(text, text, text, text)', claim || '(text, uuid, text, text)', claim || '(text, text, text, text, text)',
    claim || '(text, uuid, text, text, text)', set_aside || '(text, text, text, text, bytea, jsonb, text)', next || '(text, bigint)',
    first_of_key || '(text, text, text)', positions || '(text, text, jsonb)', backlog || '(text)'];
  if 'processed_at' = any (columns) then
    functions := functions || array[prune || '(interval, integer)', prune_consumer || '(text, interval, integer)'];
  end if;
  added := array(select s from unnest(functions) s where to_regprocedure(s) is null);

  -- Four helpers, which only the functions below call.
  execute format('create or replace function %s(topic1 text, source1 text, topic2 text, source2 text)
    returns boolean language sql immutable as %L', same_origin, 'select coalesce(source1 = source2, topic1 = topic2, true)');

  execute format('create or replace function %s(stored text, topic text, headers jsonb) returns text language plpgsql immutable as %L', original_id, $body$
declare
  suffix constant pg_catalog.text := '#from:' || coalesce(headers->>'outbox_source'::text, topic);
begin
  return case when pg_catalog.right(stored, pg_catalog.length(suffix)) = suffix then pg_catalog.left(stored, -pg_catalog.length(suffix)) else stored end;
end
$body$);

  execute format('create or replace function %s(consumer text, event_ref text, from_topic text, from_source text)
    returns boolean language plpgsql as %L', is_claimed, format($body$
begin
  return exists (
    select from %1$s i left join %2$s o on o.consumer = %3$s and o.event_id = event_ref,
      unnest(coalesce(o.topics, array[%4$s]), o.sources) seen (topic, source)
    where %5$s and (%6$s or %7$s(seen.topic, seen.source, from_topic, from_source)));
exception when data_exception then -- the id does not fit the column's type
  return false;
end
$body$, inbox, origins, origin_consumer, claim_topic, claim_matches, is_uuid, same_origin));

  -- With an equality in place of BETWEEN, the primary key would match the ORDER BY too.
  execute format('create or replace function %s(consumer text, topic text, key text)
    returns bigint language plpgsql stable %s as %L', first_of_key, in_index_order, format($body$
begin
  return (
    select l.id from %1$s l
    where %2$s between %3$s and %3$s and l.consumer = $1 and l.topic = $2 and l.key = $3
    order by %2$s, l.id limit 1);
end
$body$, dead_letters, format(key_hash, 'l.key', 'l.topic', 'l.consumer'), format(key_hash, '$3', '$2', '$1')));

  for f in
    select * from (values ('event_id text, topic text default null, key text default null', 'null'),
      ('event_id uuid, topic text default null, key text default null', 'null'),
      ('event_id text, topic text, key text, source text', 'nullif($5, '''')'),
      ('event_id uuid, topic text, key text, source text', 'nullif($5, '''')')) v (arguments, source)
  loop
    execute format('create or replace function %s(consumer text, %s) returns boolean language plpgsql %s as %L', claim, f.arguments,
      definer || by_index, format($body$
#variable_conflict use_column
declare
  event_ref pg_catalog.text := $2::text;
  from_topic pg_catalog.text := nullif($3, '');
  from_source pg_catalog.text := %1$s;
  is_new boolean;
  own_letter bigint;
  letter pg_catalog.record;
begin
  if ($1 <> '' and event_ref <> '' and pg_catalog.octet_length($1) + pg_catalog.octet_length(event_ref) <= {{.InboxIDLimit}}) is not true then
    raise exception using errcode = '22023', message = %2$L || case
      when coalesce($1, '') = '' then ': the consumer has no name'
      when coalesce(event_ref, '') = '' then ': the event has no id: pass the record''s header event_id'
      else ': the consumer name and event id together are longer than {{.InboxIDLimit}} bytes' end;
  end if;
  -- Most inboxes have never had a dead letter. Checking the table's size is cheaper than a query.
  if pg_catalog.pg_relation_size(%3$L) > 0 then
    select l.id, l.event_id, l.topic, l.headers into letter from %3$s l where %4$s order by l.event_id limit 1;
    if found then
      own_letter := letter.id;
      event_ref := %5$s(letter.event_id, letter.topic, letter.headers);
      from_topic := coalesce(from_topic, letter.topic);
      from_source := coalesce(from_source, letter.headers->>'outbox_source'::text);
    end if;
  end if;

  insert into %6$s (%7$s) values (%8$s) on conflict (%9$s) do nothing;
  is_new := found;
  if not is_new then
    %10$s
  end if;
  if not %11$s then
    if is_new then
      -- A row remains if the claim was deleted by hand.
      insert into %12$s values (%13$s, event_ref, array[from_topic], array[from_source], pg_catalog.statement_timestamp())
      on conflict (consumer, event_id) do update set topics = excluded.topics, sources = excluded.sources, processed_at = excluded.processed_at;
    else
      perform from %6$s i where %14$s for no key update; -- serializes the claims of this id
      if not found then
        raise exception using errcode = '40001',
          message = pg_catalog.format('the claim of event %%s was pruned concurrently: retry the transaction', event_ref);
      end if;
      is_new := not %15$s($1, event_ref, from_topic, from_source);
      if is_new then
        insert into %12$s as o select %13$s, event_ref, array[%16$s, from_topic], array[null, from_source], pg_catalog.statement_timestamp()
        from %6$s i where %14$s
        on conflict (consumer, event_id) do update
        set topics = pg_catalog.array_append(o.topics, from_topic), sources = pg_catalog.array_append(o.sources, from_source),
          processed_at = excluded.processed_at;
        -- Restarts retention, and makes concurrent REPEATABLE READ claims fail instead of missing this one.
        update %6$s i set %17$s where %14$s;
      end if;
    end if;
  end if;

  if own_letter is not null then
    delete from %3$s l where l.id = own_letter;
  end if;
  if not is_new then
    return false;
  end if;
  while $4 is not null and pg_catalog.pg_relation_size(%3$L) > 0 loop
    select l.id, l.event_id, l.topic, l.headers into letter from %3$s l
    where l.id = (select %19$s($1, $3, $4));
    exit when not found or letter.id > own_letter;
    -- The dead letter's "C" collation would prevent an index scan on an existing inbox table.
    if not %15$s($1, %5$s(letter.event_id, letter.topic, letter.headers) collate "default", letter.topic, letter.headers->>'outbox_source'::text) then
      -- The Go consumer reads the row's id from this message.
      raise exception using errcode = 'WR001',
        message = pg_catalog.format('event %%s is blocked: an earlier event of its key is dead-lettered in row %%s', event_ref, letter.id), hint = %18$L;
    end if;
    -- One instance dead-lettered this event while another one handled it.
    delete from %3$s l where l.id = letter.id;
  end loop;
  perform pg_catalog.set_config('walrelay.last_claim', $1 || ' ' || event_ref, true);
  return true;
end
$body$, f.source, {{.ClaimText}}, dead_letters, letter_matches, original_id, inbox, insert_columns, insert_values, unique_key, consumer_check,
      is_uuid, origins, origin_consumer, claim_matches, is_claimed, claim_topic,
      case when 'processed_at' = any (columns) then 'processed_at = pg_catalog.statement_timestamp()' else 'event_id = i.event_id' end,
      format('Dead-letter this event too, with %s. The earlier events are in %s.', set_aside, dead_letters), first_of_key));
  end loop;

  execute format('create or replace function %s(consumer text, event_id text, topic text, key text, payload bytea, headers jsonb, reason text)
    returns void language plpgsql %s as %L', set_aside, definer || by_index, format($body$
#variable_conflict use_column
declare
  event_ref constant pg_catalog.text := %1$s($2, $3, $6);
  from_topic constant pg_catalog.text := $3;
  from_source constant pg_catalog.text := $6->>'outbox_source'::text;
  own_letter bigint;
  stored pg_catalog.text;
begin
  foreach stored in array array[event_ref, event_ref || '#from:' || coalesce(from_source, from_topic)] loop
    -- The lock waits for an instance that is retrying this event.
    select l.id into own_letter from %2$s l where %3$s order by l.event_id = $2 desc limit 1 for update;
    if %4$s($1, event_ref, from_topic, from_source) then
      if pg_catalog.current_setting('walrelay.last_claim', true) = $1 || ' ' || event_ref then
        raise exception using errcode = '25000',
          message = pg_catalog.format('cannot dead-letter event %%s: this transaction has claimed it: roll the claim back first', event_ref);
      end if;
      delete from %2$s l where l.id = own_letter; -- another instance has handled it
      return;
    end if;
    update %2$s l set reason = $7, attempts = l.attempts + 1 where l.id = own_letter;
    exit when found;
    insert into %2$s (consumer, event_id, topic, key, payload, headers, reason) values ($1, stored, $3, $4, $5, $6, $7)
    on conflict (consumer, event_id) do nothing;
    exit when found;
  end loop;
end
$body$, original_id, dead_letters, letter_matches, is_claimed));

  -- The subquery searches backwards, so that a blocked event does not visit the index entries of those already retried.
  execute format('create or replace function %s(consumer text, after bigint default 0)
    returns setof %s language plpgsql stable %s %s as %L', next, dead_letters, definer, in_index_order, format($body$
begin
  return query select * from %1$s l
  where l.consumer = $1 and l.id > $2 and (
    select e.id from %1$s e
    where %2$s >= %3$s and (%2$s, e.id) < (%3$s, l.id) and e.key = l.key and e.consumer = l.consumer and e.topic = l.topic
    order by %2$s desc, e.id desc limit 1) is null
  order by l.id limit 1;
end
$body$, dead_letters, format(key_hash, 'e.key', 'e.topic', 'e.consumer'), format(key_hash, 'l.key', 'l.topic', 'l.consumer')));

  execute format('create or replace function %s(consumer text, out events bigint, out oldest_seconds double precision)
    language sql stable %s as %L', backlog, definer, format($body$
  select pg_catalog.count(*), coalesce(extract(epoch from pg_catalog.now() - pg_catalog.min(l.set_aside_at))::float8, 0) from %s l where l.consumer = $1;
$body$, dead_letters));

  -- Stores the given positions, and returns all of the group. The id is created here, so that a copy of the schema gets its own.
  -- A restore adds the primary key after it has loaded the rows. Until then, the table only seems to lack an id and positions.
  execute format('create or replace function %s(consumer text, consumer_group text, updates jsonb)
    returns jsonb language plpgsql %s set lock_timeout = 2000 as %L', positions, definer, format($body$
#variable_conflict use_column
declare
  u pg_catalog.record;
begin
  lock table %1$s in row exclusive mode;
  if not exists (select from pg_catalog.pg_index where indrelid = %1$L::pg_catalog.regclass::pg_catalog.oid and indisprimary) then
    raise exception using errcode = '55006', message = %1$L::text || ' has no primary key, as during a restore';
  end if;
  insert into %1$s select '', '', '', pg_catalog.gen_random_uuid()::text, 0, 0, pg_catalog.now()
  where not exists (select from %1$s p where p.consumer = '') on conflict do nothing;
  for u in
    select * from pg_catalog.jsonb_to_recordset($3) r (topic text, topic_id text, partition integer, "offset" bigint, reset boolean)
    where $1 <> '' order by topic, partition
  loop
    insert into %1$s as p values ($1, $2, u.topic, u.topic_id, u.partition, u."offset", pg_catalog.now())
    on conflict (consumer, consumer_group, topic, topic_id, partition) do update
    set next_offset = excluded.next_offset, stored_at = excluded.stored_at where u.reset or p.next_offset <= excluded.next_offset;
  end loop;
  return pg_catalog.jsonb_build_object(
    'database', (select p.topic_id from %1$s p where p.consumer = ''),
    'now', (extract(epoch from pg_catalog.now()) * 1000::numeric)::bigint,
    'positions', array(
      select pg_catalog.jsonb_build_object('topic', p.topic, 'topic_id', p.topic_id, 'partition', p.partition, 'offset', p.next_offset,
        'pruned', p.pruned, 'at', (extract(epoch from p.stored_at) * 1000::numeric)::bigint)
      from %1$s p where p.consumer = $1 and p.consumer_group = $2));
end
$body$, position_table));

  for f in
    select * from (values (prune, '', 'true'),
      (prune_consumer, 'consumer text, ', case when 'consumer' = any (columns) then 'i.consumer operator(pg_catalog.=) $1' else 'true' end))
      v (name, argument, condition)
    where 'processed_at' = any (columns)
  loop
    execute format('create or replace function %s(%solder_than interval, most integer default 10000)
      returns bigint language sql %s as %L', f.name, f.argument, definer, format($body$
  with expired as (
    select i.tableoid as partition, i.ctid as tuple from %1$s i
    where %2$s and i.processed_at operator(pg_catalog.<) (pg_catalog.now() - older_than) limit most for update skip locked
  ), claims as (
    -- A ctid is unique only within a partition. The first condition allows a TID scan.
    delete from %1$s i where i.ctid = any (array(select tuple from expired))
      and ((i.tableoid, i.ctid) in (select partition, tuple from expired)) is true
    returning %3$s::text as consumer, i.event_id::text
  ), origins as (
    delete from %4$s o using claims c where o.consumer = c.consumer collate "C" and o.event_id = c.event_id collate "C"
  ), positions as (
    -- A rewind to an old position would repeat the events of pruned claims. A locked one is being stored anew.
    update %5$s p set stored_at = case when p.stored_at < pg_catalog.now() - older_than then 'epoch' else p.stored_at end,
      pruned = p.pruned or exists (select from claims c where c.consumer collate "C" in (p.consumer, ''::text))
    where p.ctid = any (array(
      select i.ctid from %5$s i
      where %2$s and i.consumer <> ''::text and (
        (i.stored_at > 'epoch'::timestamptz and i.stored_at < pg_catalog.now() - older_than) or (not i.pruned and exists (select from claims)))
      for update skip locked))
  )
  select pg_catalog.count(*) from claims;
$body$, inbox, f.condition, replace(origin_consumer, '$1', 'i.consumer'), origins, position_table));
  end loop;

  foreach item in array functions loop
    if item = any (added) then
      execute format('revoke all on function %s from public', item);
    end if;
    execute format('alter function %s owner to %s', item, owner);
  end loop;
  -- On upgrade, a new function gets the grants of the one that it supplements, instead of the default privileges.
  for f in
    select * from (values (claim || '(text, text, text, text, text)', claim || '(text, text, text, text)'),
      (claim || '(text, uuid, text, text, text)', claim || '(text, uuid, text, text)'),
      (positions || '(text, text, jsonb)', claim || '(text, text, text, text)'),
      (backlog || '(text)', claim || '(text, text, text, text)'),
      (first_of_key || '(text, text, text)', is_claimed || '(text, text, text, text)'),
      (prune_consumer || '(text, interval, integer)', prune || '(interval, integer)')) v (signature, model)
    where signature = any (added) and model <> all (added)
  loop
    for item in
      select format(case p.oid when to_regprocedure(f.model) then 'grant execute on function %s to %s' else 'revoke all on function %s from %s' end,
        f.signature, case acl.grantee when 0 then 'public' else acl.grantee::regrole::text end)
      from pg_proc p, aclexplode(p.proacl) acl
      where p.oid in (to_regprocedure(f.signature), to_regprocedure(f.model)) and acl.grantee <> p.proowner
      order by p.oid = to_regprocedure(f.model)
    loop
      execute item;
    end loop;
  end loop;
  perform set_config('search_path', installer_path, true);
end
$walrelay$;
