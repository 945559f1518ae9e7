-- Minimum privileges for walrelay with RELAY_AFTER_PUBLISH={{.AfterPublish}}.
-- Run this in the outbox database. The script is idempotent, and never revokes a privilege.
[polling] -- For RELAY_MODE=polling. If the role exists with LOGIN, the table's owner can run it. Creating the
[polling] -- role also requires CREATEROLE.
[wal] -- If the role exists with LOGIN and REPLICATION, the table's owner can run it. Otherwise it requires a
[wal] -- superuser. (Amazon RDS has none: omit "replication" below and grant rds_replication instead.)
[wal] --
[wal] -- REPLICATION applies to the whole server: the role can read every table that is in a
[wal] -- publication, and drop slots. Do not share the role with other applications.

do $walrelay$
begin
  if pg_catalog.to_regrole(pg_catalog.quote_ident({{.RoleLiteral}})) is null then
    create role {{.Role}};
  end if;
  -- ALTER ROLE requires privileges even if it changes nothing.
[polling]   if not (select rolcanlogin from pg_catalog.pg_roles where rolname operator(pg_catalog.=) {{.RoleLiteral}}) then
[polling]     alter role {{.Role}} login;
[wal]   if not (select rolcanlogin and rolreplication from pg_catalog.pg_roles where rolname operator(pg_catalog.=) {{.RoleLiteral}}) then
[wal]     alter role {{.Role}} login replication;
  end if;
  execute pg_catalog.format('grant connect on database %I to %I', pg_catalog.current_database(), {{.RoleLiteral}});
end
$walrelay$;
-- Set the password in psql, which keeps it out of the server log:  \password {{.RoleName}}

grant usage on schema {{.Schema}} to {{.Role}};

[keep halts] -- walrelay audit reads the dead-letter table.
[letters] -- The dead-letter table, and its sequence, which the relay advances after the database is moved.
do $walrelay$
begin
  if not exists (select from pg_catalog.pg_attribute
      where attrelid operator(pg_catalog.=) {{.LettersLiteral}}::pg_catalog.regclass and attname operator(pg_catalog.=) 'letter_reason') then
    raise warning 'skipping %, which is not the dead-letter table of walrelay', {{.LettersLiteral}};
    return;
  end if;
[keep halts]   grant select on {{.LettersSQL}} to {{.Role}};
[keep halts]   if pg_catalog.has_table_privilege({{.RoleLiteral}}, {{.LettersLiteral}}, 'insert, update, delete') then
[keep halts]     raise notice 'unless the relay uses RELAY_KEEP_DEAD_LETTERS, you can run: REVOKE INSERT, UPDATE, DELETE ON % FROM %',
[keep halts]       {{.LettersLiteral}}, pg_catalog.quote_ident({{.RoleLiteral}});
[keep halts]   end if;
[letters]   grant select, insert, update, delete on {{.LettersSQL}} to {{.Role}};
[letters]   execute pg_catalog.format('grant update on sequence %s to %I', pg_catalog.pg_get_serial_sequence({{.LettersLiteral}}, 'letter'), {{.RoleLiteral}});
end
$walrelay$;
[keep]
[keep] -- The state table records that a relay has run, and how rows older than the slot are handled.
[keep] grant select, insert, update on {{.StateSQL}} to {{.Role}};
[keep]
[keep] -- keep: rows are never changed. They are counted if there is no replication slot.
[keep timed] -- (RELAY_EXISTING_ROWS=publish has to mark them: grant update ({{.Marked}}) on {{.TableSQL}} to {{.Role}}.)
[keep] grant select on {{.TableSQL}} to {{.Role}};
[messages]
[messages] -- REPLICATION_MESSAGE_PREFIX: the relay notes its position in messages of its own, which needs a
[messages] -- grant if pg_logical_emit_message is revoked from PUBLIC. The signatures depend on the version.
[messages] do $walrelay$
[messages] declare
[messages]   overload pg_catalog.regprocedure;
[messages] begin
[messages]   for overload in
[messages]     select oid from pg_catalog.pg_proc
[messages]     where proname operator(pg_catalog.=) 'pg_logical_emit_message'
[messages]       and pronamespace operator(pg_catalog.=) 'pg_catalog'::pg_catalog.regnamespace
[messages]       and not pg_catalog.has_function_privilege({{.RoleLiteral}}, oid, 'execute')
[messages]   loop
[messages]     execute pg_catalog.format('grant execute on function %s to %I', overload, {{.RoleLiteral}});
[messages]   end loop;
[messages] end
[messages] $walrelay$;
[writes]
[writes] -- The state table records progress and handovers between streaming and polling.
[writes] grant select, insert, update on {{.StateSQL}} to {{.Role}};
[writes] -- The outbox's identity sequence, which tells polls what ids can still appear, and the optional columns
[writes] -- that the relay updates.
[writes] do $walrelay$
[writes] declare
[writes]   optional pg_catalog.name;
[writes] begin
[writes]   for optional in
[writes]     select attname from pg_catalog.pg_attribute
[writes]     where attrelid operator(pg_catalog.=) {{.TableLiteral}}::pg_catalog.regclass
[writes]       and attidentity operator(pg_catalog.=) 'a' and not attisdropped
[writes]   loop
[writes]     execute pg_catalog.format('grant select on sequence %s to %I', pg_catalog.pg_get_serial_sequence({{.TableLiteral}}, optional), {{.RoleLiteral}});
[writes]   end loop;
[writes]   for optional in
[writes]     select attname from pg_catalog.pg_attribute
[writes]     where attrelid operator(pg_catalog.=) {{.TableLiteral}}::pg_catalog.regclass
[writes]       and attname operator(pg_catalog.=) any (array[{{.OptionalLiterals}}])
[writes]   loop
[writes]     execute pg_catalog.format('grant update (%I) on %s to %I', optional, {{.TableLiteral}}, {{.RoleLiteral}});
[writes]   end loop;
[writes] end
[writes] $walrelay$;
[delete]
[delete] -- delete: rows are locked before they are deleted, which requires UPDATE on one column.
[delete] do $walrelay$
[delete] begin
[delete]   grant select, update ({{.Marked}}), delete on {{.TableSQL}} to {{.Role}};
[delete] exception when undefined_column then
[delete]   grant select, update ({{.RowID}}), delete on {{.TableSQL}} to {{.Role}};
[delete] end
[delete] $walrelay$;
[mark]
[mark] -- mark: the role can update {{.Marked}}, but not the event itself.
[mark] grant select, update ({{.Marked}}) on {{.TableSQL}} to {{.Role}};
[mark retention] -- OUTBOX_RETENTION deletes old published rows.
[mark retention] grant delete on {{.TableSQL}} to {{.Role}};
[mark retention] --
[mark retention] -- Creating and dropping daily partitions requires ownership. Make the role a member of the owner.
[mark retention] -- If the owner is a superuser, first transfer the table and its partitions to another role.
[mark retention] --   grant <owner of the table> to {{.Role}};
[surplus]
[surplus] -- The relay may have settings that this script was printed without, so other privileges are only reported.
[surplus] do $walrelay$
[surplus] begin
[surplus]   if pg_catalog.has_table_privilege({{.RoleLiteral}}, {{.TableLiteral}}, 'delete') then
[surplus]     raise notice 'unless the relay uses OUTBOX_RETENTION or RELAY_AFTER_PUBLISH=delete, you can run: REVOKE DELETE ON % FROM %',
[surplus]       {{.TableLiteral}}, pg_catalog.quote_ident({{.RoleLiteral}});
[surplus]   end if;
[keep]   if pg_catalog.has_any_column_privilege({{.RoleLiteral}}, {{.TableLiteral}}, 'update') then
[keep]     raise notice 'unless the relay uses RELAY_EXISTING_ROWS=publish, you can run: REVOKE UPDATE ON % FROM %',
[keep]       {{.TableLiteral}}, pg_catalog.quote_ident({{.RoleLiteral}});
[keep]   end if;
[surplus] end
[surplus] $walrelay$;

[polling] -- The advisory lock and LISTEN need no privileges. pg_hba.conf must allow connections to this
[polling] -- database:
[wal] -- The advisory lock, the slot and the publication need no further grants. pg_hba.conf must allow
[wal] -- connections to this database (logical replication matches the database name, not "replication"):
--   host  <database>  {{.RoleName}}  <address of walrelay>  scram-sha-256
