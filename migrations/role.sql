-- Minimum privileges for walrelay with RELAY_AFTER_PUBLISH={{.AfterPublish}}.
[polling] -- For RELAY_MODE=polling. Run this in the outbox database as a user that has CREATEROLE and owns
[polling] -- the table. The script is idempotent.
[wal] -- Run this in the outbox database as a superuser, which granting REPLICATION requires. The script is
[wal] -- idempotent. (Amazon RDS has no superuser: omit "replication" below and grant rds_replication instead.)
[wal] --
[wal] -- REPLICATION applies to the whole server: the role can read every table that is in a
[wal] -- publication, and drop slots. Do not share the role with other applications.

do $$
begin
  if not exists (select from pg_roles where rolname = {{.RoleLiteral}}) then
    create role {{.Role}};
  end if;
  execute format('grant connect on database %I to %I', current_database(), {{.RoleLiteral}});
end
$$;

[polling] alter role {{.Role}} login;
[wal] alter role {{.Role}} login replication;
-- Set the password in psql, which keeps it out of the server log:  \password {{.RoleName}}

grant usage on schema {{.Schema}} to {{.Role}};
[keep] -- The state table records that a relay has run, and how rows older than the slot are handled.
[keep] grant select, insert, update on {{.StateSQL}} to {{.Role}};
[keep halts] revoke all on {{.LettersSQL}} from {{.Role}};
[keep halts] -- walrelay audit reads the dead-letter table.
[keep halts] grant select on {{.LettersSQL}} to {{.Role}};
[keep letters] -- RELAY_KEEP_DEAD_LETTERS: the dead-letter table and its sequence.
[keep letters] grant select, insert, update, delete on {{.LettersSQL}} to {{.Role}};
[keep letters] do $walrelay$
[keep letters] begin
[keep letters]   execute format('grant update on sequence %s to %I', pg_get_serial_sequence({{.LettersLiteral}}, 'letter'), {{.RoleLiteral}});
[keep letters] end
[keep letters] $walrelay$;
[keep]
[keep] -- keep: rows are never changed. They are counted if there is no replication slot.
[keep timed] -- (RELAY_EXISTING_ROWS=publish has to mark them: grant update ({{.Marked}}) on {{.TableSQL}} to {{.Role}}.)
[keep] revoke update, delete on {{.TableSQL}} from {{.Role}};
[keep] grant select on {{.TableSQL}} to {{.Role}};
[messages]
[messages] -- REPLICATION_MESSAGE_PREFIX: the relay notes its position in messages of its own, which needs a
[messages] -- grant if pg_logical_emit_message is revoked from PUBLIC. The signatures depend on the version.
[messages] do $walrelay$
[messages] declare
[messages]   overload regprocedure;
[messages] begin
[messages]   for overload in
[messages]     select oid from pg_proc where proname = 'pg_logical_emit_message' and pronamespace = 'pg_catalog'::regnamespace
[messages]       and not has_function_privilege({{.RoleLiteral}}, oid, 'execute')
[messages]   loop
[messages]     execute format('grant execute on function %s to %I', overload, {{.RoleLiteral}});
[messages]   end loop;
[messages] end
[messages] $walrelay$;
[writes]
[writes] -- The state table records progress and handovers between streaming and polling.
[writes] grant select, insert, update on {{.StateSQL}} to {{.Role}};
[writes] -- The dead-letter table.
[writes] grant select, insert, update, delete on {{.LettersSQL}} to {{.Role}};
[writes] -- The dead-letter sequence, which the relay advances after the database is moved, and the
[writes] -- optional outbox columns that it updates, if they exist.
[writes] do $walrelay$
[writes] declare
[writes]   optional name;
[writes] begin
[writes]   execute format('grant update on sequence %s to %I', pg_get_serial_sequence({{.LettersLiteral}}, 'letter'), {{.RoleLiteral}});
[writes]   for optional in
[writes]     select attname from pg_attribute
[writes]     where attrelid = {{.TableLiteral}}::regclass and attname in ({{.OptionalLiterals}})
[writes]   loop
[writes]     execute format('grant update (%I) on %s to %I', optional, {{.TableLiteral}}, {{.RoleLiteral}});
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
[mark forever] revoke delete on {{.TableSQL}} from {{.Role}};
[mark retention] -- OUTBOX_RETENTION deletes old published rows.
[mark retention] grant delete on {{.TableSQL}} to {{.Role}};
[mark retention] --
[mark retention] -- Creating and dropping daily partitions requires ownership. Make the role a member of the owner.
[mark retention] -- If the owner is a superuser, first transfer the table and its partitions to another role.
[mark retention] --   grant <owner of the table> to {{.Role}};

[polling] -- The advisory lock and LISTEN need no privileges. pg_hba.conf must allow connections to this
[polling] -- database:
[wal] -- The advisory lock, the slot and the publication need no further grants. pg_hba.conf must allow
[wal] -- connections to this database (logical replication matches the database name, not "replication"):
--   host  <database>  {{.RoleName}}  <address of walrelay>  scram-sha-256
