  -- The NOTIFY trigger of earlier releases uses an operator that another role could overload.
  declare
    definition pg_catalog.text;
  begin
    select pg_get_functiondef(p.oid) into definition from pg_trigger t join pg_proc p on p.oid = t.tgfoid
    where t.tgrelid = {{.TableLiteral}}::regclass and t.tgname = 'walrelay_notify' and strpos(p.prosrc, {{.ReleasedChannel}}) > 0;
    if found then
      execute replace(definition, {{.ReleasedChannel}}, {{.SafeChannel}});
    end if;
  end;
