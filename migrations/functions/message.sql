  -- The message is a JSON object with the values that the row would have had. PL/pgSQL prepares
  -- each expression that it reaches again in every transaction, so the generated code calls few functions.
  if not assignments ? id_column then
    raise exception '%: a message needs an event id of type uuid or text that the table does not generate: check OUTBOX_COLUMN_EVENT_ID', refusal;
  end if;
  -- A running relay would skip the messages of a function whose prefix has changed.
  select min(substring(p.prosrc from {{.MarkerPattern}})), string_agg(p.oid::regprocedure::text, ', ') into existing, value
  from pg_proc p join pg_class t on t.relnamespace = p.pronamespace where t.oid = target and p.proname = {{.AppendText}};
  if existing <> {{.Prefix}} then
    raise exception '%: it is installed with prefix %: set REPLICATION_MESSAGE_PREFIX=%, or stop its callers and run: DROP FUNCTION %',
      refusal, existing, existing, value;
  end if;

  declare
    variables pg_catalog.text := '';
    value_checks pg_catalog.text := '';
    fields pg_catalog.text[]; -- arguments of concat for the fields that are never NULL
    nullable_fields pg_catalog.text := ''; -- statements that add the others
    field pg_catalog.text;
    never_null boolean;
    variable pg_catalog.text;
  begin
    for c in
      select a.name, t.attnum, attributes.*, assignments ->> a.name as assigned,
        case when t.attidentity <> '' then format('pg_catalog.nextval(%L)', pg_get_serial_sequence(target::text, a.name)) end as identity
      from jsonb_each(columns) a (name, definition) join pg_attribute t on t.attrelid = target and t.attname = a.name,
        jsonb_to_record(a.definition) attributes (type text, base text, required boolean, fallback text)
      -- The relay supplies the separate row id and created_at, and ignores the status of a message.
      where t.attgenerated = '' and (a.name = id_column or a.name <> {{.IDLiteral}})
        and (mapped_by ? a.name or a.name not in ({{.Name.CreatedAt}}, {{.Name.PublishedAt}}) and not pending ? a.name)
      order by a.name <> id_column, t.attnum
    loop
      value := coalesce(case when c.base = 'bytea' and c.assigned <> 'new_payload' then format('pg_catalog.convert_to((%s)::text, ''UTF8'')', c.assigned) end,
        c.assigned, c.fallback, c.identity);
      continue when value is null;
      -- Assignment to a variable of the column's type converts and rejects values as INSERT does. An
      -- argument that already has this type is used directly.
      if (value, c.type) in (('new_id', id_type), ('new_payload', payload_type)) then
        variable := value;
      elsif value = mapped_by ->> c.name || '::text' and c.type = (case value when 'headers::text' then 'jsonb' else 'text' end) then
        variable := replace(value, 'headers::text', 'headers');
      else
        variable := 'column_' || c.attnum;
        variables := variables || format(E'    %s %s := %s;\n', variable, regexp_replace(c.type, unqualified_type, 'pg_catalog.'), value);
      end if;
      never_null := coalesce(mapped_by ->> c.name, '') in ('event_id', 'aggregate_type', 'aggregate_id', 'event_type');
      if c.required and not never_null then
        value_checks := value_checks || format(E'    if %s is null then\n      raise exception using errcode = ''23502'', message = %L;\n    end if;\n',
          variable, format('%s: column %I is NOT NULL', {{.AppendText}}, c.name));
      end if;
      -- As a field of the message, JSON null would become a tombstone, and outer whitespace would be lost.
      if c.assigned = 'new_payload' and c.base in ('json', 'jsonb') then
        value_checks := value_checks || format(E'    if %s then\n      raise exception using errcode = ''22023'', message = %L;\n    end if;\n',
          format(case c.base when 'jsonb' then '%1$s::jsonb = ''null'''
            else '%1$s::text = ''null'' or pg_catalog.octet_length(pg_catalog.btrim(%1$s::text, %2$L)) < pg_catalog.octet_length(%1$s::text)' end,
            variable, E' \t\r\n'),
          {{.AppendText}} || ': a message cannot carry a payload that is JSON null' ||
            case c.base when 'json' then ' or has leading or trailing whitespace: trim it, or' else ':' end || ' pass SQL NULL for a tombstone');
      end if;
      field := format('%L, %s', case when c.name <> id_column then ',' else '{' end || to_json(c.name)::text || ':', format(case
        when c.base in ('json', 'jsonb') then '%s'
        when c.base = 'bytea' then $sql$E'"\\\\x', pg_catalog.encode(%s, 'hex'), '"'$sql$ -- independent of bytea_output
        when c.base in ('text', 'uuid', 'smallint', 'integer', 'bigint', 'numeric', 'boolean', 'date') or c.base like 'timestamp%' then 'pg_catalog.to_json(%s)'
        else 'pg_catalog.to_json(pg_catalog.concat(%s))' end, variable));
      -- NULL is explicit, so that the relay can tell a dropped column from a renamed one.
      if never_null then
        fields := fields || field;
      else
        nullable_fields := nullable_fields || format(E'    content := case when %s is null then content || %L else pg_catalog.concat(content, %s) end;\n',
          variable, ',' || to_json(c.name)::text || ':null', field);
      end if;
    end loop;

    -- The slot's database is looked up on each call, so that a copy of the database does not rely on
    -- the original's slot. pg_identify_object_as_address reads the catalog cache, which is faster than
    -- the join in pg_replication_slots. The message is emitted in an assignment, which is faster than PERFORM.
    emit := format($emit$  {{.Marker}}
  declare
%1$s    usable boolean;
    content pg_catalog.text;
    lsn pg_catalog.pg_lsn;
  begin
%2$s    -- slot check
    select true into usable from pg_catalog.pg_get_replication_slots() s
    where s.slot_name in (%3$L, (%4$L || s.datoid::text)::name)
      and (pg_catalog.pg_identify_object_as_address('pg_database'::regclass, s.datoid, 0)).object_names[1] = pg_catalog.current_database()
      and s.confirmed_flush_lsn is not null and s.wal_status <> 'lost' and s.plugin = 'pgoutput' and not s.temporary;
    if usable is null then
      select pg_catalog.format('replication slot "%%s" %%s', s.slot_name, case
        when s.database is distinct from pg_catalog.current_database() then 'does not belong to this database'
        when s.wal_status = 'lost' then 'is invalidated'
        when s.plugin <> 'pgoutput' or s.temporary then 'is not a permanent pgoutput slot'
        else 'is still being created' end) into problem
      from pg_catalog.pg_replication_slots s
      where s.slot_name = %3$L or s.slot_name = %4$L || s.datoid::text and s.database = pg_catalog.current_database()
      order by s.slot_name = %3$L limit 1;
      raise exception using errcode = '55000', hint = 'Start the relay, which creates the slot, or run walrelay doctor.',
        message = %5$L || coalesce(problem, %6$L) || ', so the event would never be published';
    end if;
    -- end of slot check
    content := pg_catalog.concat(%8$s);
%9$s    lsn := pg_catalog.pg_logical_emit_message(true, %7$L, content || '}');
  end;$emit$, variables, value_checks, {{.Slot}}, nullif({{.SlotPrefix}}, ''), {{.AppendText}} || ': ',
      format('replication slot "%s" does not exist', {{.Slot}}), {{.Prefix}}, array_to_string(fields, ', '), nullable_fields);
  end;
