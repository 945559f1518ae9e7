-- makes: indexes on {{.Letters}}
--
-- With these indexes, the time to publish a batch of dead letters does not grow with the number that have failed.
-- Building them does not lock the outbox, but walrelay cannot write dead letters meanwhile. For a large table,
-- "walrelay doctor" prints statements that build them concurrently.
--
-- CASE and "letter + 0" keep the planner from choosing another index if the table's statistics are outdated.

do $walrelay$
begin
  -- The dead letters that block later ones. The hash allows keys of any length.
  if not exists (select from pg_index where indrelid = {{.LettersLiteral}}::regclass and indisvalid
      and pg_get_expr(indpred, indrelid) like '%CASE%letter_rest%key_unknown%') then
    create index on {{.LettersSQL}} (hashtextextended(letter_key, 0), (letter + 0))
      where case when letter_done_at is null and letter_reason = 'poison' and letter_request is distinct from 'retry'
        then letter_key is not null or letter_rest -> 'key_unknown' is not null end;
  end if;
  -- The dead letters that are published as soon as nothing blocks them.
  if not exists (select from pg_index where indrelid = {{.LettersLiteral}}::regclass and indisvalid
      and pg_get_expr(indpred, indrelid) like '%CASE%letter_reason <>%letter_request%') then
    create index on {{.LettersSQL}} (letter)
      where case when letter_done_at is null then letter_reason <> 'poison' or letter_request = 'retry' end;
  end if;
end
$walrelay$;
