-- makes: room in {{.Letters}} for rows of any shape
--
-- These changes let the dead-letter table store an event even if the columns of the outbox are later added,
-- renamed or given other types. They also remove the limit on the length of a key.

-- The values that do not fit the other columns, as text. The field "event" has the values that walrelay
-- publishes, and "columns" has the rest by column name.
alter table {{.LettersSQL}} add letter_rest json;

do $walrelay$
declare
  wide record;
begin
  -- Widen varchar columns and a small integer id, in case they are later widened in the outbox.
  for wide in
    select attname, case when atttypid = 'varchar'::regtype then 'text' else 'bigint' end as type from pg_attribute
    where attrelid = {{.LettersLiteral}}::regclass and attnum > 0 and not attisdropped and attname not like 'letter\_%'
      and (atttypid = 'varchar'::regtype or attname = {{.IDLiteral}} and atttypid in ('int2'::regtype, 'int4'::regtype))
  loop
    execute format('alter table %s alter %I type %s', {{.LettersLiteral}}, wide.attname, wide.type);
  end loop;
  -- A B-tree index entry is limited to 2,704 bytes, so the hash index below replaces the index on letter_key.
  for wide in
    select indexrelid::regclass as name from pg_index
    where indrelid = {{.LettersLiteral}}::regclass and indpred is not null
      and indkey[0] = (select attnum from pg_attribute where attrelid = indrelid and attname = 'letter_key')
  loop
    execute format('drop index %s', wide.name);
  end loop;
[oneid]   -- The outbox has no separate event id, so the row id alone must be unique.
[oneid]   create unique index on {{.LettersSQL}} ({{.Col.ID}});
end
$walrelay$;

create index on {{.LettersSQL}} using hash (letter_key) where letter_reason = 'poison' and letter_done_at is null;
