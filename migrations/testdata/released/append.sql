-- makes: functions {{.Append}} and {{.AppendMany}}
--
-- Writing an event in one call, from any language, in the transaction of the caller's own change. Who may execute them
-- needs no right to the table:
--
--   grant execute on all functions in schema {{.Schema}} to <role of the service>;   -- or each by its name
--
-- They follow the columns that the table has now. Run this again when those change.

do $walrelay$
declare
  path constant text := current_setting('search_path');
  outbox constant regclass := {{.TableLiteral}}::regclass;
  append constant text := {{.AppendLiteral}}; -- their names, quoted
  many constant text := {{.AppendManyLiteral}};
  id_type text; -- of the event's id: uuid or text
  payload_type text;
  payload_bytes boolean;
  owner text;
  names text := '';
  vals text := ''; -- expressions over the arguments, with the payload as %s
  made text; -- expression of the event's id
  fault text := ''; -- expression that says what is wrong with an event
  given text;
  aggregate text;
  value text;
  c record;
begin
  -- The functions run with this path, so types are written out as it needs them.
  perform set_config('search_path', 'pg_catalog, pg_temp', true);

  for c in
    select w.argument, w.name, a.attname is not null as there, format_type(a.atttypid, a.atttypmod) as type, t.typcategory = 'S' as texts,
      coalesce(nullif(t.typbasetype, 0), t.oid) as base, a.atthasdef or a.attidentity <> '' as filled
    from (values (1, 'event_id', {{.Name.EventID}}), (2, 'aggregate_type', {{.Name.AggregateType}}), (3, 'aggregate_id', {{.Name.AggregateID}}),
      (4, 'event_type', {{.Name.EventType}}), (5, 'payload', {{.Name.Payload}}), (6, 'headers', {{.Name.Headers}}),
      (7, 'partition_key', {{.Name.PartitionKey}}), (8, 'topic', {{.Name.Topic}}), (9, 'now()', {{.Name.CreatedAt}})) w (place, argument, name)
    left join pg_attribute a on a.attrelid = outbox and a.attname = w.name and a.attnum > 0 and not a.attisdropped
    left join pg_type t on t.oid = a.atttypid
    order by w.place
  loop
    if c.argument in ('aggregate_type', 'aggregate_id', 'event_type') then
      fault := fault || format(' when coalesce(%1$s::text, '''') = '''' then ''%1$s is empty''', c.argument);
    end if;
    if c.argument in ('aggregate_type', 'aggregate_id', 'event_type', 'partition_key') then
      fault := fault || format(' when octet_length(%1$s::text) > {{.IDLimit}} then ''%1$s is '' || octet_length(%1$s::text) || '' bytes long, {{.IDLimit}} at most''', c.argument);
    elsif c.argument = 'headers' then
      fault := fault || ' when jsonb_typeof(headers) <> ''object'' then ''headers are no JSON object''';
    end if;
    if not c.there then
      continue when c.argument = 'now()';
      if c.argument not in ('headers', 'partition_key', 'topic') then
        raise exception '% has no column %', outbox, quote_ident(c.name);
      end if;
      fault := fault || format(' when %s is not null then %L', c.argument, format('%s is given, and %s has no column %I', c.argument, outbox, c.name));
      continue;
    end if;
    -- An existing table may leave its time of creation to the writer.
    continue when c.argument = 'now()' and c.filled;
    names := names || ', ' || quote_ident(c.name);
    case
      when c.argument = 'event_id' then
        id_type := case when c.base = 'uuid'::regtype then 'uuid' when c.texts then 'text' end;
        if id_type is null then
          raise exception '% makes ids of type uuid and text, and column % of % is %', append, quote_ident(c.name), outbox, c.type;
        end if;
        vals := vals || ', made';
      when c.argument = 'payload' then
        payload_type := case when c.texts then 'text' else c.type end;
        payload_bytes := c.base = 'bytea'::regtype;
        vals := vals || ', %s';
      -- An assignment refuses what is too long for a varchar; a cast would cut it off.
      when c.texts then vals := vals || format(', %s::text', c.argument);
      when c.argument = 'now()' then vals := vals || ', now()';
      else vals := vals || format(', %s::text::%s', c.argument, c.type);
    end case;
  end loop;

  select string_agg(quote_ident(attname), ', ') into value from pg_attribute
  where attrelid = outbox and attnum > 0 and not attisdropped and attnotnull and not atthasdef and attidentity = ''
    and strpos(names || ',', ', ' || quote_ident(attname) || ',') = 0;
  if value is not null then
    raise exception '% must be filled in by the writer, which % cannot know: give it a default', value, append;
  end if;

  select quote_ident(rolname) into owner from pg_class join pg_roles on pg_roles.oid = relowner where pg_class.oid = outbox;
  names := substr(names, 3);
  vals := substr(vals, 3);
  fault := 'case' || fault || ' end';
  -- A UUID of version 7 (RFC 9562): ids of one moment lie side by side in the index.
  made := format('coalesce(event_id, (lpad(to_hex((extract(epoch from clock_timestamp()) * 1000)::bigint), 12, ''0'') || ''7'' || substr(gen_random_uuid()::text, 16))::uuid::%s)', id_type);

  -- One for each type that drivers and SQL give an aggregate's id and a payload.
  foreach aggregate in array array['text', 'anyelement'] loop
    foreach given in array array['text', 'json', 'jsonb', 'bytea'] loop
      value := case
        when payload_bytes and given = 'bytea' then 'payload'
        when payload_bytes then 'convert_to(payload::text, ''UTF8'')'
        when given = 'bytea' then 'convert_from(payload, ''UTF8'')::' || payload_type
        else 'payload::' || payload_type end;
      execute format('create or replace function %s(aggregate_type text, aggregate_id %s, event_type text, payload %s,
          headers jsonb default null, partition_key text default null, topic text default null, event_id %s default null)
        returns %4$s language plpgsql security definer set search_path = pg_catalog, pg_temp as %L',
        append, aggregate, given, id_type, format($body$
declare
  made %1$s := %2$s;
  fault text := %3$s;
begin
  if fault is not null then
    raise exception using errcode = '22023', message = %4$L || fault;
  end if;
  insert into %5$s (%6$s) values (%7$s);
  return made;
end
$body$, id_type, made, fault, {{.AppendText}} || ': ', outbox, names, format(vals, value)));
      value := format('%s(text, %s, text, %s, jsonb, text, text, %s)', append, aggregate, given, id_type);
      execute format('revoke all on function %s from public', value);
      execute format('alter function %s owner to %s', value, owner);
    end loop;
  end loop;

  value := case when payload_bytes then 'convert_to(payload::text, ''UTF8'')' else 'payload::' || payload_type end;
  foreach given in array array['text', 'json', 'jsonb'] loop
    execute format('create or replace function %s(events %s)
      returns setof %s language plpgsql security definer set search_path = pg_catalog, pg_temp as %L',
      many, given, id_type, format($body$
declare
  fault text;
begin
  if json_typeof(events::json) is distinct from 'array' then
    raise exception using errcode = '22023', message = %1$L || 'give a JSON array of events';
  end if;
  select format('event %%s is no JSON object', n) into fault
  from json_array_elements(events::json) with ordinality e (event, n) where json_typeof(event) <> 'object' order by n limit 1;
  if fault is null then
    select format('event %%s has %%s, which is none of aggregate_type, aggregate_id, event_type, payload, headers, partition_key, topic, event_id', n, key) into fault
    from json_array_elements(events::json) with ordinality e (event, n), json_object_keys(event) key
    where key not in ('aggregate_type', 'aggregate_id', 'event_type', 'payload', 'headers', 'partition_key', 'topic', 'event_id') order by n limit 1;
  end if;
  if fault is null then
    select format('event %%s: %%s', n, %2$s) into fault from %3$s where %2$s is not null order by n limit 1;
  end if;
  if fault is not null then
    raise exception using errcode = '22023', message = %1$L || fault;
  end if;
  return query insert into %4$s as o (%5$s) select %6$s from (select *, %7$s as made from %3$s) e order by n returning o.%8$I;
end
$body$, {{.AppendManyText}} || ': ', fault,
      format('rows from (json_to_recordset(events::json) as (aggregate_type text, aggregate_id text, event_type text, payload json, headers jsonb, partition_key text, topic text, event_id %s)) with ordinality e (aggregate_type, aggregate_id, event_type, payload, headers, partition_key, topic, event_id, n)', id_type),
      outbox, names, format(vals, value), made, {{.Name.EventID}}));
    execute format('revoke all on function %s(%s) from public', many, given);
    execute format('alter function %s(%s) owner to %s', many, given, owner);
  end loop;

  perform set_config('search_path', path, true);
end
$walrelay$;
