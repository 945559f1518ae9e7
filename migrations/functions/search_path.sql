  -- Triggers on the table run with the search_path of these SECURITY DEFINER functions. It includes
  -- the schemas that it had before, the table's and the installer's, except those in which a less
  -- privileged role could create an object that would then run as the owner.
  --
  -- The functions' own code must not rely on that path:
  --  * A role can be granted CREATE later. Qualify every function, and every operator whose operands do
  --    not have exactly the types of a built-in one.
  --  * PL/pgSQL resolves the types of variables once per session, and a caller can have that happen with
  --    its own path, in which a temporary domain hides a built-in type. Qualify them too.
  declare
    installed_path pg_catalog.text;
    function_path pg_catalog.text;
    excluded pg_catalog.oid[];
    dependent pg_catalog.record;
  begin
    select min(setting) into installed_path
    from pg_proc p join pg_class t on t.relnamespace = p.pronamespace, unnest(p.proconfig) setting
    where t.oid = target and p.proname = main_function and p.prosecdef and p.proowner = t.relowner and starts_with(setting, 'search_path=');

    select 'pg_catalog, ' || coalesce(string_agg(quote_ident(nspname) || ', ', '' order by installed_rank, rank) filter (where trusted), '') || 'pg_temp',
      array_agg(oid) filter (where not trusted)
    into function_path, excluded
    from (
      select n.oid, n.nspname, installed_rank, array_position(installer_schemas, n.nspname) as rank,
        not has_schema_privilege('public', n.oid, 'create') and not exists (
          select from pg_roles r
          where r.rolname !~ '^pg_' and has_schema_privilege(r.oid, n.oid, 'create') and not pg_has_role(r.oid, t.relowner, 'member')) as trusted
      from pg_class t, pg_namespace n, nullif(strpos(installed_path, ', ' || quote_ident(n.nspname) || ','), 0) installed_rank
      where t.oid = target and n.nspname !~ '^pg_'
        and (n.oid = t.relnamespace or n.nspname = any (installer_schemas) or installed_rank is not null)) schemas;
    -- The second setting keeps the caller's session from changing how string literals are read.
    definer := format('security definer set search_path = %s set standard_conforming_strings = on', function_path);

    select t.tgname, t.tgfoid::regprocedure as function, o.name, o.schema::regnamespace into dependent
    from pg_trigger t join pg_proc p on p.oid = t.tgfoid,
      (select relname, relnamespace from pg_class union all select proname, pronamespace from pg_proc) o (name, schema)
    where (t.tgrelid = target or t.tgrelid in (select relid from pg_partition_tree(target)))
      and t.tgtype & 4 <> 0 -- fires on INSERT
      and not t.tgisinternal and t.tgenabled in ('O', 'A') and t.tgname !~ '^walrelay_'
      and coalesce(p.proconfig::text, '') !~ 'search_path=' and o.schema = any (excluded)
      and lower(o.name) = any (regexp_split_to_array(lower(regexp_replace(p.prosrc, '''[^'']*''|--[^\n]*|"', '', 'g')), '[^\w.]+'))
    limit 1;
    if found then
      raise exception 'trigger % on % refers to % without a schema, and schema % cannot be on the functions'' search_path because other roles can create objects in it: run ALTER FUNCTION % SET search_path = %, pg_temp',
        dependent.tgname, target, dependent.name, dependent.schema, dependent.function, dependent.schema;
    end if;
  end;
