-- makes: room in {{.Letters}} for rows of any shape
--
-- The dead-letter table was made with the columns that the outbox had then. An outbox whose columns are renamed, added
-- or given other types later is still set aside whole, and a key may be of any length.

-- What the columns of this table cannot take of a row, each value as PostgreSQL prints it: "event" has those that
-- walrelay publishes, by the names of its settings, "columns" the others, by their own.
alter table {{.LettersSQL}} add letter_rest json;

do $walrelay$
declare
  wide record;
begin
  -- The outbox may come to have longer texts and higher ids.
  for wide in
    select attname, case when atttypid = 'varchar'::regtype then 'text' else 'bigint' end as type from pg_attribute
    where attrelid = {{.LettersLiteral}}::regclass and attnum > 0 and not attisdropped and attname not like 'letter\_%'
      and (atttypid = 'varchar'::regtype or attname = {{.IDLiteral}} and atttypid in ('int2'::regtype, 'int4'::regtype))
  loop
    execute format('alter table %s alter %I type %s', {{.LettersLiteral}}, wide.attname, wide.type);
  end loop;
  -- An entry of this index has room for 2,704 bytes of a key.
  for wide in
    select indexrelid::regclass as name from pg_index
    where indrelid = {{.LettersLiteral}}::regclass and indpred is not null
      and indkey[0] = (select attnum from pg_attribute where attrelid = indrelid and attname = 'letter_key')
  loop
    execute format('drop index %s', wide.name);
  end loop;
  -- Without an event id beside it the row id alone tells the rows apart.
  if {{.OneID}} then
    create unique index on {{.LettersSQL}} ({{.Col.ID}});
  end if;
end
$walrelay$;

create index on {{.LettersSQL}} using hash (letter_key) where letter_reason = 'poison' and letter_done_at is null;
