  value := format('(select aggregate_type, aggregate_id, event_type, payload, nullif(headers, ''[]''::pg_catalog.jsonb) as headers, partition_key, topic,
      event_id, n, %s as new_payload from rows from (pg_catalog.json_to_recordset(events::json) as (aggregate_type text, aggregate_id text,
      event_type text, payload json, headers jsonb, partition_key text, topic text, event_id %s))
    with ordinality e (aggregate_type, aggregate_id, event_type, payload, headers, partition_key, topic, event_id, n)) e',
    case payload_type when 'bytea' then 'pg_catalog.convert_to(payload::text, ''UTF8'')' else 'payload::' || payload_type end, id_type);
  foreach overload in array array['text', 'json', 'jsonb'] loop
    execute format('create or replace function %s(events %s)
      returns setof %s language plpgsql %s as %L',
      append_many, overload, id_type, definer, format($body$
declare
  fields constant pg_catalog.text[] := '{aggregate_type, aggregate_id, event_type, payload, headers, partition_key, topic, event_id}';
  problem pg_catalog.text;
begin
  if pg_catalog.json_typeof(events::json) is distinct from 'array' then
    raise exception using errcode = '22023', message = %1$L || 'expected a JSON array of events';
  end if;
  select pg_catalog.format('event %%s is not a JSON object', n) into problem
  from pg_catalog.json_array_elements(events::json) with ordinality e (event, n)
  where pg_catalog.json_typeof(event) <> 'object' order by n limit 1;
  if problem is null then
    select pg_catalog.format('event %%s has unknown field %%s: use %%s', n, key, pg_catalog.array_to_string(fields, ', ')) into problem
    from pg_catalog.json_array_elements(events::json) with ordinality e (event, n), pg_catalog.json_object_keys(event) key
    where key <> all (fields) order by n limit 1;
  end if;
  if problem is null then
    select pg_catalog.format('event %%s: %%s', n, %2$s) into problem from %3$s where %2$s is not null order by n limit 1;
  end if;
  if problem is not null then
    raise exception using errcode = '22023', message = %1$L || problem;
  end if;
  return query insert into %4$s as o (%5$s) select %6$s from (select *, %7$s as new_id from %3$s) e order by n returning o.%8$I::%9$s;
end
$body$, {{.AppendManyText}} || ': ', checks, value, target, insert_columns, insert_values, new_id, id_column, id_type));
    functions := functions || format('%s(%s)', append_many, overload);
  end loop;
