    problems pg_catalog.text;
    fixes pg_catalog.text;
  begin
    select string_agg(u.problem, '; '), string_agg(u.fix, '; ') into problems, fixes from (
{{.UnsafeTriggers}}
    ) u where u.applies;
    if problems is not null then
      raise exception 'a caller of % could run its own code as the owner, because %: run %', main_function, problems, fixes
        using hint = 'List the schemas that the trigger needs, but none in which a caller can create objects.';
    end if;
  end;
