
-- Prepare the table for heap-only tuple (HOT) updates. If no index references the column and the page has
-- room for the new row version, marking a row as published writes no index entries. That version is slightly
-- larger, so a little more than half of each page stays free.
drop index {{.Schema}}.{{.UnpublishedIndex}};
alter table {{.TableSQL}} set (fillfactor = 48);

-- If walrelay polls the table, it reads the last value of the sequence to know which ids can still appear.
do $walrelay$
begin
  execute format('grant select on sequence %s to public', pg_get_serial_sequence({{.TableLiteral}}, {{.IDLiteral}}));
end
$walrelay$;
