    -- The triggers that a write to the tables can fire, and through which a caller's temporary table would run code as
    -- the owner. Each row has the problem, its fix, and whether it applies to this server's version.
    --
    -- A deferrable trigger runs at commit, with the caller's search_path; from PostgreSQL 18 it does so as the role that
    -- queued it. A search_path that does not list pg_temp searches that schema first.
    with recursive reached (kind, id, events) as (
      select 'table', id::oid, written_events from unnest(written_tables) id
      union
      select following.* from reached r, lateral (
        select 'table', inhrelid, r.events from pg_inherits where r.kind = 'table' and inhparent = r.id
        union all
        select 'trigger', oid, 0 from pg_trigger
        where r.kind = 'table' and tgrelid = r.id and tgtype & r.events <> 0 and not tgisinternal and tgenabled in ('O', 'A')
          and tgname not in ('walrelay_notify', 'walrelay_together') -- these qualify every name
        union all
        select 'function', tgfoid, 0 from pg_trigger where r.kind = 'trigger' and oid = r.id
        union all
        -- The catalog does not record what a function uses, so follow the names in its source.
        select o.kind, o.oid, -1
        from pg_proc p, regexp_split_to_array(concat_ws(' ', p.prosrc, lower(p.prosrc), p.proconfig, 'public'), '[^[:alnum:]_$]+') words,
          lateral (select 'table', oid, relnamespace from pg_class where relname = any (words::name[])
            union all select 'function', oid, pronamespace from pg_proc where proname = any (words::name[])) o (kind, oid, schema)
        where r.kind = 'function' and p.oid = r.id and o.schema <> 'pg_catalog'::regnamespace
          and (o.schema = p.pronamespace or o.schema in (select relnamespace from pg_class where oid = any (written_tables))
            or o.schema in (select oid from pg_namespace where nspname = any (words::name[])))) following)
    select distinct on (p.oid)
      format('trigger %I on %s %s', t.tgname, t.tgrelid::regclass, case when own.path is null
        then 'is deferrable and has no search_path of its own' else 'has a search_path that does not end with pg_temp' end) as problem,
      format('ALTER FUNCTION %s SET search_path = %s', p.oid::regprocedure, array_to_string(array(
        select trim(s) from unnest(string_to_array(coalesce(own.path, rel.relnamespace::regnamespace::text), ',')) s
        where trim(s, ' "') not in ('', 'pg_temp')) || 'pg_temp'::text, ', ')) as fix,
      own.path is not null or current_setting('server_version_num')::int >= 180000 as applies
    from reached r join pg_trigger t on r.kind = 'trigger' and t.oid = r.id join pg_proc p on p.oid = t.tgfoid
      join pg_class rel on rel.oid = t.tgrelid,
      lateral (select min(substr(s, length('search_path=') + 1)) from unnest(p.proconfig) s where starts_with(s, 'search_path=')) own (path)
    where coalesce(own.path !~ '(^|,) *"{0,1}pg_temp"{0,1} *$', t.tgdeferrable)
    order by p.oid, t.oid
