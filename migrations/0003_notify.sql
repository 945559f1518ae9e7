-- makes: trigger walrelay_notify on {{.Table}}
--
-- This optional trigger wakes walrelay at commit if it polls the table (RELAY_MODE=polling). The cost is that
-- PostgreSQL serializes the commits of transactions that call NOTIFY. The payload is empty, so a transaction
-- sends one notification however many rows it inserts.
--
-- An INSERT directly into a partition does not fire the trigger.

create function {{.NotifyFunction}}() returns trigger language plpgsql as $$
begin
  perform pg_catalog.pg_notify(pg_catalog.concat('walrelay_', tg_relid), '');
  return null;
end
$$;

create trigger walrelay_notify after insert on {{.TableSQL}}
  for each statement execute function {{.NotifyFunction}}();
