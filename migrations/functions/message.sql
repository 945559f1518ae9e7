  -- The message is a JSON object with the values that the row would have had. PL/pgSQL prepares
  -- each expression that it reaches again in every transaction, so the generated code calls few functions.
  if not jsonb_exists(assignments, id_column) then
    raise exception '%: a message needs an event id of type uuid or text that the table does not generate: check OUTBOX_COLUMN_EVENT_ID', refusal;
  end if;
  -- A running relay would skip the messages of a function whose prefix has changed.
  select min(substring(p.prosrc from {{.PrefixPattern}})), string_agg(p.oid::regprocedure::text, ', ') into existing, value
  from pg_proc p join pg_class t on t.relnamespace = p.pronamespace where t.oid = target and p.proname = {{.AppendText}};
  if existing <> {{.Prefix}} then
    raise exception '%: it is installed with prefix %: set REPLICATION_MESSAGE_PREFIX=%, or stop its callers and run: DROP FUNCTION %',
      refusal, existing, existing, value;
  end if;

  -- Every relay with this prefix would publish the messages of both outboxes. A function that has lost its
  -- table to a rename belongs to no other outbox.
  select min(p.oid::regproc::text) into existing from pg_proc p, pg_class own
  where own.oid = target and (p.pronamespace, p.proname) <> (own.relnamespace, main_function)
    and {{.IsEmitter}} and substring(p.prosrc from {{.PrefixPattern}}) = {{.Prefix}} and {{.HasTable}};
  if existing is not null then
    raise exception '%: the prefix % belongs to another outbox, whose function is %: set REPLICATION_MESSAGE_PREFIX to a prefix of its own',
      refusal, {{.Prefix}}, existing;
  end if;
  if not has_table_privilege(owner, {{.StateLiteral}}, 'select') then
    if not has_table_privilege({{.StateLiteral}}, 'select with grant option') then
      raise exception '%: it reads the state table as the owner of the outbox: GRANT SELECT ON % TO %', refusal, {{.StateLiteral}}, owner;
    end if;
    execute format('grant select on %s to %s', {{.StateLiteral}}, owner);
  end if;

  declare
    -- The settings with which the relay's sessions print the values of rows.
    output_settings constant pg_catalog.text := $sql$'{datestyle, intervalstyle, extra_float_digits, bytea_output, timezone, search_path}'::text[]$sql$;
    output_values constant pg_catalog.text := $sql$'{"ISO, YMD", postgres, 1, hex, UTC, "pg_catalog, pg_temp"}'::text[]$sql$;
    variables pg_catalog.text := '';
    value_checks pg_catalog.text := '';
    fields pg_catalog.text[]; -- arguments of concat for the fields that are never NULL
    null_fields pg_catalog.text := ''; -- the text of those that are always NULL
    nullable_fields pg_catalog.text := ''; -- statements that add the others
    types pg_catalog.oid[]; -- the types in each of these three lists
    null_types pg_catalog.oid[];
    nullable_types pg_catalog.oid[];
    uses_settings boolean := false; -- the text of some value depends on the session
    hash pg_catalog.text;
    field pg_catalog.text;
    variable pg_catalog.text;
  begin
    for c in
      with recursive bases (attnum, oid, parent) as (
        select a.attnum, t.oid, t.typbasetype from pg_attribute a join pg_type t on t.oid = a.atttypid where a.attrelid = target
        union all select b.attnum, t.oid, t.typbasetype from bases b join pg_type t on t.oid = b.parent)
      select a.name, t.attnum, attributes.*, assignments ->> a.name as assigned, b.oid as base_oid,
        case when y.typcategory = 'S' then 'text' else b.oid::regtype::text end as encoding,
        coalesce(mapped_by ->> a.name, '') in ('event_id', 'aggregate_type', 'aggregate_id', 'event_type') as never_null,
        case when t.attidentity <> '' then format('pg_catalog.nextval(%L)', pg_get_serial_sequence(target::text, a.name)) end as identity
      from jsonb_each(columns) a (name, definition) join pg_attribute t on t.attrelid = target and t.attname = a.name
        join bases b on b.attnum = t.attnum and b.parent = 0 join pg_type y on y.oid = b.oid,
        jsonb_to_record(a.definition) attributes (type text, base text, required boolean, fallback text)
      -- The relay supplies the separate row id.
      where t.attgenerated = '' and (a.name = id_column or a.name <> {{.IDLiteral}})
      order by a.name <> id_column, t.attnum
    loop
      value := coalesce(case when c.base = 'bytea' and c.assigned <> 'new_payload' then format('pg_catalog.convert_to((%s)::text, ''UTF8'')', c.assigned) end,
        c.assigned, case when c.fallback in ('now()', 'clock_timestamp()') then 'pg_catalog.' || c.fallback end, c.fallback, c.identity, 'null');
      -- NULL is explicit, so that the relay can tell it from a column that is added later.
      if value = 'null' then
        null_fields := null_fields || ',' || to_json(c.name)::text || ':null';
        null_types := null_types || c.base_oid;
        continue;
      end if;
      -- Assignment to a variable of the column's type converts and rejects values as INSERT does. An
      -- argument that already has this type is used directly.
      if (value, c.type) in (('new_id', id_type), ('new_payload', payload_type)) then
        variable := value;
      elsif value = mapped_by ->> c.name || '::text' and c.type = (case value when 'headers::text' then 'jsonb' else 'text' end) then
        variable := replace(value, 'headers::text', 'headers');
      else
        variable := 'column_' || c.attnum;
        variables := variables || format(E'    %s %s := %s;\n', variable,
          case when c.type ~ unambiguous_type then c.type else 'pg_catalog.' || c.type end, value);
      end if;
      if c.required and not c.never_null then
        value_checks := value_checks || format(
          E'    if %s is not distinct from null then\n      raise exception using errcode = ''23502'', message = %L;\n    end if;\n',
          variable, format('%s: column %I is NOT NULL', {{.AppendText}}, c.name));
      end if;
      -- The first release with messages would read JSON null as a tombstone, and lose outer whitespace.
      if c.assigned = 'new_payload' and c.encoding in ('json', 'jsonb') then
        value_checks := value_checks || format(E'    if %s then\n      raise exception using errcode = ''22023'', message = %L;\n    end if;\n',
          format(case c.encoding when 'jsonb' then '%1$s::jsonb = ''null'''
            else '%1$s::text = ''null'' or pg_catalog.octet_length(pg_catalog.btrim(%1$s::text, %2$L)) < pg_catalog.octet_length(%1$s::text)' end,
            variable, E' \t\r\n'),
          {{.AppendText}} || ': a message cannot carry a payload that is JSON null' ||
            case c.encoding when 'json' then ' or has leading or trailing whitespace: trim it, or' else ':' end || ' pass SQL NULL for a tombstone');
      end if;
      value := case
        when c.encoding in ('json', 'jsonb') then $sql$' ', %s$sql$ -- the space tells JSON null from NULL
        when c.encoding = 'bytea' then $sql$E'"\\\\x', pg_catalog.encode(%s, 'hex'), '"'$sql$
        when c.encoding in ('text', 'uuid', 'smallint', 'integer', 'bigint', 'numeric', 'boolean', 'date', 'timestamp without time zone')
          or c.name = {{.Name.CreatedAt}} then 'pg_catalog.to_json(%s)' end;
      uses_settings := uses_settings or value is null;
      value := format('%L, ' || coalesce(value, 'pg_catalog.to_json(pg_catalog.concat(%s))'), ',' || to_json(c.name)::text || ':', variable);
      if c.never_null then
        fields := fields || value;
        types := types || c.base_oid;
      else
        -- IS NULL would also be true for a composite value whose fields are all NULL.
        nullable_fields := nullable_fields || format(
          E'    content := case when %s is not distinct from null then content || %L else pg_catalog.concat(content, %s) end;\n',
          variable, ',' || to_json(c.name)::text || ':null', value);
        nullable_types := nullable_types || c.base_oid;
      end if;
    end loop;

    -- The first field lets the relay read the message after the table is altered.
    -- The OID of a user-defined type does not survive a dump, and the relay reads all such types alike.
    select format('{"":"%s %s"', left(encode(sha256(convert_to(concat(null_fields, fields, nullable_fields), 'UTF8')), 'hex'), 8),
      string_agg(least(oid, 10000)::text, ' ' order by n)) into value from unnest(null_types || types || nullable_types) with ordinality t (oid, n);
    value := format(E'    content := pg_catalog.concat(%L, %s);\n%s', value || null_fields, array_to_string(fields, ', '), nullable_fields);
    if uses_settings then
      variables := variables || format(E'    settings pg_catalog.text[] := array(select pg_catalog.current_setting(s) from pg_catalog.unnest(%s) s);\n',
        output_settings);
      field := format('    perform pg_catalog.set_config(s, v, true) from rows from (pg_catalog.unnest(%s), pg_catalog.unnest(%%s)) p (s, v);', output_settings);
      value := concat(format(field, output_values), E'\n', value, format(field, 'settings'), E'\n');
    end if;
    select {{.ColumnsHash}} into hash from pg_class t where t.oid = target;

    -- A relay records its prefix and slot before it streams, and from then on no other relay can advance
    -- that slot past a message. The first release with messages recorded them in the name of its stream.
    --
    -- The slot's database is looked up on each call, so that a copy of the database does not rely on
    -- the original's slot. pg_identify_object_as_address reads the catalog cache, which is faster than
    -- the join in pg_replication_slots. The message is emitted in an assignment, which is faster than PERFORM.
    emit := format($emit$  {{.Marker}}
  -- columns: %9$s
  declare
%1$s    reader pg_catalog.jsonb;
    usable boolean;
    content pg_catalog.text;
    lsn pg_catalog.pg_lsn;
  begin
%2$s    -- slot check
    select s.snapshot::jsonb into reader from %3$s s where s.outbox = %4$L and s.shard = 65794;
    if reader is null then
      select pg_catalog.jsonb_build_object('slot', m[1], 'prefix', m[2]) into reader
      from %3$s s, pg_catalog.regexp_match(s.snapshot, '^[^ ]+ [^ ]+ ([^ ]+) .* messages:([^ ]+)$') m where s.outbox = %4$L and s.shard = -1;
    end if;
    select true into usable from pg_catalog.pg_get_replication_slots() s
    where s.slot_name = (reader ->> 'slot'::text)::name and reader ->> 'prefix'::text = %6$L
      and (pg_catalog.pg_identify_object_as_address('pg_database'::regclass, s.datoid, 0)).object_names[1] = pg_catalog.current_database()
      and s.confirmed_flush_lsn is not null and s.wal_status <> 'lost' and s.plugin = 'pgoutput' and not s.temporary;
    if usable is null then
      select case
        when reader ->> 'prefix'::text is distinct from %6$L then %7$L
        when reader ->> 'slot'::text = '' then 'the relay is still creating its replication slot'
        else pg_catalog.format('replication slot "%%s" %%s', reader ->> 'slot'::text, case
          when s.slot_name is null then 'does not exist'
          when s.database is distinct from pg_catalog.current_database() then 'does not belong to this database'
          when s.wal_status = 'lost' then 'is invalidated'
          when s.plugin <> 'pgoutput' or s.temporary then 'is not a permanent pgoutput slot'
          else 'is still being created' end) end into problem
      from (select) one left join pg_catalog.pg_replication_slots s on s.slot_name = (reader ->> 'slot'::text)::name;
      raise exception using errcode = '55000', hint = 'Start the relay, which creates the slot, or run walrelay doctor.',
        message = %5$L || problem || ', so the event would never be published';
    end if;
    -- end of slot check
%8$s    if pg_catalog.octet_length(content)::bigint >= (reader ->> 'max_bytes'::text)::bigint then
      raise exception using errcode = '54000', hint = 'The limit is four times the relay''s KAFKA_MAX_MESSAGE_BYTES.',
        message = pg_catalog.format('%%sthe message has %%s bytes, %%s at most', %5$L, pg_catalog.octet_length(content) + 1, reader ->> 'max_bytes'::text);
    end if;
    lsn := pg_catalog.pg_logical_emit_message(true, %6$L, content || '}');
  end;$emit$, variables, value_checks, {{.StateLiteral}}, {{.TableName}}, {{.AppendText}} || ': ', {{.Prefix}},
      format('no relay has started with REPLICATION_MESSAGE_PREFIX=%s', {{.Prefix}}), value, hash);
  end;
