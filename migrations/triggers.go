package migrations

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
)

// The query of unsafeTriggersFile takes written_tables and written_events, a mask for pg_trigger.tgtype. The installers
// declare them as variables. These are values of written_events.
const (
	insertEvent = 4
	anyEvent    = -1
)

// UnsafeTrigger is a trigger through which one role can run its code as another.
type UnsafeTrigger struct {
	Problem string
	Fix     string // an SQL statement, or "" if Up fixes the trigger
	Applies bool   // false if the trigger is safe until an upgrade to PostgreSQL 18
}

// UnsafeTriggers checks the NOTIFY trigger, and the triggers that the installed functions of the table and of the
// inbox in its schema can fire. The session's search_path must be pinned.
func UnsafeTriggers(ctx context.Context, conn *pgx.Conn, table outbox.Table) (all []UnsafeTrigger, err error) {
	inbox := func(suffix string) string { return outbox.Table{Schema: table.Schema, Name: "inbox" + suffix}.SQL() }
	query := strings.NewReplacer("written_tables", "array(select to_regclass(name) from unnest($1::text[]) name)", "written_events", "$2::int").
		Replace(embedded(unsafeTriggersFile))
	for _, writer := range []struct {
		migration string
		tables    []string
		events    int
	}{
		{appendName, []string{table.SQL()}, insertEvent},
		{inboxName, []string{inbox(""), inbox("_dead_letter"), inbox("_origin"), inbox("_position")}, anyEvent},
	} {
		installed, err := functionsExist(ctx, conn, Options{Table: table}, Migration{Name: writer.migration})
		if err != nil {
			return nil, err
		}
		if !installed {
			continue
		}

		rows, _ := conn.Query(ctx, query, writer.tables, writer.events)
		all, err = pgx.AppendRows(all, rows, pgx.RowToStructByPos[UnsafeTrigger])
		if err != nil {
			return nil, fmt.Errorf("look up the triggers that the functions fire: %w", err)
		}
	}

	released, err := hasReleasedNotify(ctx, conn, table)
	if released {
		problem := fmt.Sprintf("trigger walrelay_notify on %s uses an operator that another role could overload", table)
		all = append(all, UnsafeTrigger{Problem: problem, Applies: true})
	}

	return all, err
}

// hasReleasedNotify reports whether the NOTIFY trigger contains releasedChannel.
func hasReleasedNotify(ctx context.Context, conn *pgx.Conn, table outbox.Table) (found bool, err error) {
	err = conn.QueryRow(ctx, `select exists (select from pg_trigger t join pg_proc p on p.oid = t.tgfoid
		where t.tgrelid = to_regclass($1) and t.tgname = 'walrelay_notify' and strpos(p.prosrc, $2) > 0)`, table.SQL(), releasedChannel).Scan(&found)
	if err != nil {
		err = fmt.Errorf("look up the NOTIFY trigger: %w", err)
	}
	return found, err
}

// planNotifyRepair makes the migration of the NOTIFY trigger pending again if an earlier release has applied it.
func planNotifyRepair(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	if released, err := hasReleasedNotify(ctx, conn, o.Table); !released {
		return step, err
	}

	block := strings.NewReplacer("{{.TableLiteral}}", postgres.Literal(o.Table.SQL()),
		"{{.ReleasedChannel}}", postgres.Literal(releasedChannel), "{{.SafeChannel}}", postgres.Literal(safeChannel)).Replace(embedded(notifyRepairFile))
	step.State = Pending
	step.SQL = block
	step.optional = false
	step.repairs = true
	step.Notes = append(step.Notes, "replaces an operator in the trigger's function that another role could overload")
	return step, nil
}
