[rows] -- makes: functions {{.Append}} and {{.AppendMany}}
[messages] -- makes: function {{.Append}}
--
[rows] -- The application calls these functions to insert events into the outbox table, in its own transaction.
[rows] -- They run as the table's owner, so a caller needs only EXECUTE on their overloads.
[messages] -- The application calls this function to write an event to the WAL as a logical message, in its own
[messages] -- transaction. No row is inserted, so the table's triggers, CHECK constraints and unique indexes do not
[messages] -- apply. The function runs as the table's owner, so a caller needs only EXECUTE on its overloads.
--
-- The following block generates the functions from the table's columns and walrelay's OUTBOX_* settings.
-- Print and run it again if either changes. Grants are preserved.

do $walrelay$
declare
  installer_path constant pg_catalog.text := pg_catalog.current_setting('search_path');
  -- The functions contain the text of column defaults, which must mean the same in every caller's session.
  text_settings constant pg_catalog.text[] := '{datestyle, intervalstyle, extra_float_digits}';
  installer_settings constant pg_catalog.text[] := array(select pg_catalog.current_setting(s) from pg_catalog.unnest(text_settings) s);
  installer_schemas constant pg_catalog.name[] := pg_catalog.current_schemas(false);
  target constant pg_catalog.regclass := {{.TableLiteral}}::pg_catalog.regclass;
  append constant pg_catalog.text := {{.AppendLiteral}}; -- quoted names
[rows]   append_many constant pg_catalog.text := {{.AppendManyLiteral}};
[messages]   emit pg_catalog.text; -- the statements that write the message
  pending constant pg_catalog.jsonb := {{.Pending}}; -- OUTBOX_PENDING, as {column: [value, ...]}
  -- UUID version 7 (RFC 9562) is time-ordered, which keeps index inserts local.
  new_uuid constant pg_catalog.text := $sql$(pg_catalog.lpad(pg_catalog.to_hex((extract(epoch from pg_catalog.clock_timestamp()) * 1000.0)::bigint), 12, '0')
    || '7' || pg_catalog.substr(pg_catalog.gen_random_uuid()::text, 16))::uuid$sql$;
  refusal constant pg_catalog.text := pg_catalog.format('cannot install %s on %s', {{.AppendText}}, target);

  main_function constant pg_catalog.name := {{.AppendText}};
  -- Matches the types whose name does not depend on the search_path: SQL keywords, and names with a schema.
  unambiguous_type constant pg_catalog.text := '^(bit|boolean|character|real|double|smallint|integer|bigint|numeric|interval|time|timestamp)\M|[.]';

  definer pg_catalog.text; -- the attributes of a SECURITY DEFINER function
  owner pg_catalog.regrole;
  columns pg_catalog.jsonb; -- the table's columns by name
  id_type pg_catalog.text;
  id_column pg_catalog.text;
  payload_type pg_catalog.text := 'jsonb';
  mapped_by pg_catalog.jsonb := '{}'; -- for each column, the argument that supplies all of it
  has_aggregate_id boolean := false;
  -- SQL fragments over the arguments, new_id, and new_payload (the payload as payload_type).
  assignments pg_catalog.jsonb := '{}'; -- by column
  new_id pg_catalog.text := 'null';
  checks pg_catalog.text := ''; -- WHEN clauses that yield an error message
  insert_columns pg_catalog.text;
  insert_values pg_catalog.text;
  value pg_catalog.text;
  existing pg_catalog.text;
  overload pg_catalog.text;
  arguments pg_catalog.text;
  text_overload pg_catalog.text;
  any_overload pg_catalog.text;
  functions pg_catalog.text[];
  granted pg_catalog.oid[]; -- installed functions whose privileges are preserved
  c pg_catalog.record;
begin
  -- With this path, the installer finds only built-in objects, and names of types and tables are printed with their schema.
  perform pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
  perform set_config(s, v, true) from unnest(text_settings, '{ISO, postgres, 1}'::text[]) p (s, v);
  select relowner into owner from pg_class where oid = target;
{{.SearchPath}}
[rows]
[rows]   declare
[rows]     written_tables constant pg_catalog.regclass[] := array[target];
[rows]     written_events constant integer := 4; -- INSERT
[rows] {{.CheckTriggers}}

  select jsonb_object_agg(a.attname, jsonb_build_object(
      'type', format_type(a.atttypid, a.atttypmod),
      'base', case when t.typcategory = 'S' then 'text' else coalesce(nullif(t.typbasetype, 0), t.oid)::regtype::text end,
      'too_short', t.typcategory = 'S' and greatest(a.atttypmod, t.typtypmod) - 4 between 0 and 35, -- for a UUID
      'required', a.attnotnull or t.typnotnull,
      'generated', a.attgenerated <> '' or a.attidentity <> '',
      'fallback', coalesce(pg_get_expr(d.adbin, d.adrelid), pg_get_expr(t.typdefaultbin, 0))))
  into columns
  from pg_attribute a join pg_type t on t.oid = a.atttypid left join pg_attrdef d on (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
  where a.attrelid = target and a.attnum > 0 and not a.attisdropped;

  -- A setting names a column, or a field of a JSON column as column.field.field. If two settings
  -- name the same column, the first one in this list supplies it.
  for c in
    select m.argument, m.setting, located.name, located.path, attributes.*, m.argument in ('headers', 'partition_key', 'topic') as optional
    from (values (1, 'event_id', {{.Name.EventID}}), (2, 'row_id', {{.IDLiteral}}), (3, 'payload', {{.Name.Payload}}),
      (4, 'headers', {{.Name.Headers}}), (5, 'event_type', {{.Name.EventType}}), (6, 'aggregate_type', {{.Name.AggregateType}}),
      (7, 'aggregate_id', {{.Name.AggregateID}}), (8, 'partition_key', {{.Name.PartitionKey}}), (9, 'topic', {{.Name.Topic}}),
      (10, 'created_at', {{.Name.CreatedAt}})) m (rank, argument, setting)
    left join lateral (
      select name, string_to_array(substr(m.setting, length(name) + 2), '.') as path from jsonb_object_keys(columns) name
      where m.setting <> '-' and starts_with(m.setting || '.', name || '.') order by length(name) desc limit 1) located on true
    left join jsonb_to_record(columns -> located.name) attributes (type text, base text, too_short boolean, required boolean, generated boolean, fallback text) on true
    order by m.argument in ('partition_key', 'topic'), cardinality(located.path), m.rank
  loop
    if c.name is null or c.generated and c.argument not in ('event_id', 'row_id') then
      if c.optional then
        checks := checks || format(' when %s is not null then %L', c.argument,
          format('%s is given, and %s has no column %s that it can be written to', c.argument, target, quote_ident(coalesce(nullif(c.setting, '-'), c.argument))));
      elsif c.argument = 'payload' or c.name is null and c.setting <> '-' and c.argument <> 'created_at' then
        raise exception '%: it has no writable column %: check the OUTBOX_COLUMN_* settings', refusal, quote_ident(c.setting);
      end if;
      continue;
    end if;

    if c.argument in ('event_id', 'row_id') then
      continue when jsonb_exists(mapped_by, c.name);
      mapped_by := mapped_by || jsonb_build_object(c.name, 'event_id');
      if c.argument = 'event_id' then
        id_column := c.name;
        id_type := case when c.base = 'uuid' then 'uuid' when c.base in ('smallint', 'integer', 'bigint') then 'bigint' else 'text' end;
      end if;
      if c.base in ('uuid', 'text') and not c.too_short and not c.generated and c.path = '{}' then
        if c.argument = 'event_id' then
          new_id := format('coalesce(event_id, %s::%s)', new_uuid, id_type);
          assignments := assignments || jsonb_build_object(c.name, 'new_id');
        elsif c.fallback is null then
          assignments := assignments || jsonb_build_object(c.name, new_uuid);
        end if;
      elsif c.fallback is null and not c.generated then
        raise exception '%: it generates only UUIDs, and id column % has type %: give the column a default', refusal, quote_ident(c.name), c.type;
      elsif c.argument = 'event_id' and c.too_short and not c.generated then
        new_id := format('coalesce(event_id, (%s)::text)', c.fallback);
        assignments := assignments || jsonb_build_object(c.name, 'new_id');
      elsif c.argument = 'event_id' then
        checks := checks || format(' when event_id is not null then %L', format('event_id is given, but %s generates it: omit the argument', target));
      end if;
      continue;
    elsif c.argument = 'created_at' then
      if c.fallback is null and not jsonb_exists(mapped_by, c.name) then
        assignments := assignments || jsonb_build_object(c.name, 'pg_catalog.now()');
      end if;
      continue;
    end if;

    -- The relay reads this argument from a value that another argument supplies. They must agree.
    if jsonb_exists(mapped_by, c.name) and (c.path = '{}' or mapped_by ->> c.name <> 'headers') then
      continue when mapped_by ->> c.name = 'event_id' and not c.optional;
      existing := case mapped_by ->> c.name when 'payload' then assignments ->> c.name else mapped_by ->> c.name end;
      existing := format(case when c.base = 'bytea' and existing = 'new_payload' then 'pg_catalog.convert_from(%s, ''UTF8'')' else '%s::text' end, existing);
      if c.path <> '{}' then
        existing := format('(%s::jsonb #>> %L::text[])', existing, c.path);
      end if;
      checks := checks || format(' when %1$s is not null and %1$s::text is distinct from %2$s then %3$L', c.argument, existing,
        format('%s differs from %s, which is set by %s: pass the same value or NULL', c.argument, c.setting, mapped_by ->> c.name));
      continue;
    end if;

    value := c.argument || '::text';
    if c.argument = 'payload' then
      value := 'new_payload';
      payload_type := case when c.path = '{}' then c.base else 'jsonb' end;
    elsif c.argument = 'headers' then
      checks := checks || ' when pg_catalog.jsonb_typeof(headers) <> ''object'' then ''headers must be a JSON object''';
    elsif c.argument <> 'topic' then
      if not c.optional then
        checks := checks || format(' when coalesce(%1$s::text, '''') = '''' then ''%1$s is empty''', c.argument);
      end if;
      checks := checks || format(' when pg_catalog.octet_length(%1$s::text) > {{.IDLimit}}
    then ''%1$s is '' || pg_catalog.octet_length(%1$s::text)::text || '' bytes long, {{.IDLimit}} at most''', c.argument);
    end if;
    has_aggregate_id := has_aggregate_id or c.argument = 'aggregate_id';
    if c.argument = 'partition_key' and (not has_aggregate_id or c.required and c.path = '{}') then
      value := 'coalesce(partition_key, aggregate_id::text)';
    end if;

    if c.path <> '{}' then
      existing := format('coalesce((%s)::jsonb, ''{}'')', coalesce(assignments ->> c.name, 'null'));
      for depth in 1 .. cardinality(c.path) - 1 loop -- jsonb_set does not create parent objects
        existing := format('(select pg_catalog.jsonb_set(d, %1$L, coalesce(d #> %1$L::text[], ''{}'')) from (select %2$s) s (d))', c.path[1:depth], existing);
      end loop;
      value := format('pg_catalog.jsonb_set_lax(%s, %L, pg_catalog.to_jsonb(%s), true, ''return_target'')',
        existing, c.path, replace(value, 'headers::text', 'headers'));
    else
      mapped_by := mapped_by || jsonb_build_object(c.name, c.argument);
      if c.argument = 'headers' and c.required and (c.fallback is null or c.base = 'bytea') then
        value := 'coalesce(headers::text, ''{}'')';
      elsif c.optional and c.required and c.fallback is not null and c.base <> 'bytea' then
        value := format('coalesce(%s, (%s)::text)', value, c.fallback);
      elsif c.optional and c.required then
        checks := checks || format(' when %s is null then %L', value, format('%s is required, because column %I is NOT NULL', c.argument, c.name));
      end if;
    end if;
    assignments := assignments || jsonb_build_object(c.name, value);
  end loop;

  -- The relay ignores a row that is not pending.
  if pending = '{}' and columns -> {{.Name.PublishedAt}} ->> 'fallback' is not null then
    if columns -> {{.Name.PublishedAt}} ->> 'required' = 'true' then
      raise exception '%: column % is NOT NULL, so every new row counts as published: drop the constraint', refusal, quote_ident({{.Name.PublishedAt}});
    end if;
    assignments := assignments || jsonb_build_object({{.Name.PublishedAt}}, 'null');
  end if;
  for c in
    select p.name, array(select jsonb_array_elements_text(p.allowed)) as allowed, attributes.*
    from jsonb_each(pending) p (name, allowed)
    left join jsonb_to_record(columns -> p.name) attributes (type text, generated boolean, fallback text) on true
  loop
    if c.type is null or c.generated then
      raise exception '%: it has no writable column %: check OUTBOX_PENDING', refusal, quote_ident(c.name);
    end if;
    value := coalesce(assignments ->> c.name, c.fallback);
    existing := format('pg_catalog.array_position(%1$L::%2$s[], (%3$s)::text::%2$s) is not null', c.allowed, c.type, value);
    if jsonb_exists(assignments, c.name) then
      checks := checks || format(' when not (%s) then %L', existing,
        format('the event would never be published: OUTBOX_PENDING requires %I to be one of %s', c.name, c.allowed));
    else
      assignments := assignments || jsonb_build_object(c.name, case when value is null then quote_nullable(c.allowed[1])
        else format('case when %s then (%s)::text else %L end', existing, value, c.allowed[1]) end);
    end if;
  end loop;

  select string_agg(quote_ident(name), ', ' order by name) into value from jsonb_each(columns) a (name, attributes)
  where attributes @> '{"required": true, "generated": false, "fallback": null}' and not jsonb_exists(assignments, name);
  if value is not null then
    raise exception '%: it has no value for %: give each such column a default, or write events with INSERT', refusal, value;
  end if;

  select string_agg(quote_ident(name), ', ' order by name), string_agg(case
      when expression in ('new_id', 'new_payload', 'pg_catalog.now()') then expression
      -- Assignment rejects a string that is too long for a varchar; a cast would truncate it.
      when columns -> name ->> 'base' = 'text' then format('(%s)::text', expression)
      when columns -> name ->> 'base' = 'bytea' then format('pg_catalog.convert_to((%s)::text, ''UTF8'')', expression)
      else format('(%s)::text::%s', expression, columns -> name ->> 'type') end, ', ' order by name)
  into insert_columns, insert_values from jsonb_each_text(assignments) a (name, expression);
  checks := 'case' || checks || ' end';
[messages]
[messages] {{.Message}}

  -- A function without an ACL was restored without its privileges, and is closed to PUBLIC like a new one.
  -- The exception is the replacement of unsafe functions, which is automatic and so must not stop any writer.
  select array_agg(oid) filter (where proacl is not null or unsafe) into granted
  from (select p.oid, p.proacl, bool_or(p.prosecdef and 'anyelement'::regtype = any (p.proargtypes)) over () as unsafe
    from pg_proc p join pg_class t on t.relnamespace = p.pronamespace
[rows]     where t.oid = target and p.proname in (main_function, {{.AppendManyText}})) installed;
[messages]     where t.oid = target and p.proname = main_function) installed;

  -- Two overloads for each type in which drivers pass a payload: for an aggregate id of type text, and of any other type.
  foreach overload in array array['text', 'json', 'jsonb', 'bytea'] loop
    arguments := format('event_type text, payload %s, headers jsonb default null, partition_key text default null, topic text default null,
      event_id %s default null', overload, id_type);
    text_overload := format('%s(text, text, text, %s, jsonb, text, text, %s)', append, overload, id_type);
    any_overload := format('%s(text, anyelement, text, %s, jsonb, text, text, %s)', append, overload, id_type);
    functions := functions || text_overload || any_overload;
    value := case
      when payload_type = overload then 'payload'
      when payload_type = 'bytea' then 'pg_catalog.convert_to(payload::text, ''UTF8'')'
      when overload = 'bytea' then 'pg_catalog.convert_from(payload, ''UTF8'')::' || payload_type
      else 'payload::' || payload_type end;
    execute format('create or replace function %s(aggregate_type text, aggregate_id text, %s) returns %s language plpgsql %s as %L',
      append, arguments, id_type, definer, format($body$
declare
  headers pg_catalog.jsonb := nullif(nullif($5, '[]'::pg_catalog.jsonb), 'null'::pg_catalog.jsonb); -- as PHP and ORMs write no headers
  new_id %s := %s;
  new_payload %s := %s;
  problem pg_catalog.text := %s;
begin
  if problem is not null then
    raise exception using errcode = '22023', message = %L || problem;
  end if;
[rows]   insert into %s as o (%s) values (%s)%s;
[messages] %s
  return new_id;
end
$body$, case when id_type ~ unambiguous_type then id_type else 'pg_catalog.' || id_type end, new_id,
      case when payload_type ~ unambiguous_type then payload_type else 'pg_catalog.' || payload_type end, value,
[rows]       checks, {{.AppendText}} || ': ', target, insert_columns, insert_values,
[rows]       case when not jsonb_exists(assignments, id_column) then format(' returning o.%I into new_id', id_column) end));
[messages]       checks, {{.AppendText}} || ': ', emit));

    -- In earlier releases the anyelement overload wrote the event itself, so its grantees may lack the one that it now calls.
    for c in
      select case acl.grantee when 0 then 'public' else acl.grantee::regrole::text end as grantee, acl.is_grantable
      from pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) acl
      where p.oid = to_regprocedure(any_overload) and p.prosecdef
    loop
      execute format('grant execute on function %s to %s %s', text_overload, c.grantee, case when c.is_grantable then 'with grant option' end);
    end loop;
    -- The caller can define the id's type and its cast, so the cast must run with the caller's privileges.
    execute format('create or replace function %s(aggregate_type text, aggregate_id anyelement, %s) returns %s language sql security invoker as %L',
      append, arguments, id_type, format($body$
[messages]   {{.Marker}}
  select %s($1, $2::pg_catalog.text, $3, $4, $5, $6, $7, $8)
$body$, append));
  end loop;
[rows]
[rows] {{.Batch}}
[rows]
[rows] {{.NotifyRepair}}

  foreach value in array functions loop
    if array_position(granted, value::regprocedure::oid) is null then
      execute format('revoke all on function %s from public', value);
    end if;
    execute format('alter function %s owner to %s', value, owner);
  end loop;
  perform set_config(s, v, true) from unnest(text_settings, installer_settings) p (s, v);
  perform set_config('search_path', installer_path, true);
end
$walrelay$;
