package migrations

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// The migrations of the relay's own tables.
const (
	stateVersion           = 4
	deadLetterVersion      = 5
	deadLetterRestVersion  = 6
	deadLetterIndexVersion = 7
)

// CreateState creates walrelay_state, for a relay that finds it missing.
func CreateState(ctx context.Context, conn *pgx.Conn, o Options) error {
	return create(ctx, conn, o, stateVersion)
}

// CreateDeadLetters creates the dead-letter table, for a relay that finds it missing.
func CreateDeadLetters(ctx context.Context, conn *pgx.Conn, o Options) error {
	return create(ctx, conn, o, deadLetterVersion, deadLetterRestVersion, deadLetterIndexVersion)
}

// create applies migrations in one transaction, under the same advisory lock as Up. It does not
// record them in walrelay_migrations, which another role may own. A later Up finds the tables and
// leaves them unchanged.
func create(ctx context.Context, conn *pgx.Conn, o Options, versions ...int) error {
	all, err := All(o)
	if err != nil {
		return err
	}

	sql := "/* walrelay:create-table */ select pg_advisory_xact_lock(" + lockKey(postgres.Literal(o.Table.Schema)) + ");\n"
	for _, m := range all {
		if slices.Contains(versions, m.version) {
			sql += m.SQL
		}
	}

	if slices.Contains(versions, deadLetterVersion) {
		sql += convertEnumsBlock(o)
	}

	return postgres.ExplainUnqualifiedName(conn.PgConn().Exec(ctx, sql).Close())
}

// planRefusal refuses the migrations of the dead-letter table if a table of the service has its name.
func planRefusal(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	if !slices.Contains([]int{deadLetterVersion, deadLetterRestVersion, deadLetterIndexVersion}, step.version) {
		return step, nil
	}

	if taken, err := o.deadLetterNameTaken(ctx, conn); !taken {
		return step, err
	}

	step.refusal = o.relay(conn).NameTakenError()
	if step.version == deadLetterVersion {
		step.Notes = append(step.Notes, step.refusal.Error())
	}
	return step, nil
}

// lockKey returns the SQL expression for the advisory lock key of a schema's migrations. The
// argument is itself an SQL expression: a literal or a parameter.
func lockKey(schema string) string {
	return "hashtextextended('walrelay migrations ' || " + schema + "::text, 0)"
}

// wasInstalled reports whether walrelay has been set up for the outbox before. before is the status at the start of Up.
// An ORM can drop all of the relay's tables, and leave only the publication. But if that also sends updates, it has
// probably been taken over from Debezium, and proves nothing.
func wasInstalled(ctx context.Context, conn *pgx.Conn, o Options, info table.Info, before []Step) bool {
	published := slices.ContainsFunc(before, func(s Step) bool { return s.version == publicationVersion && (s.State != Pending || s.repairs) })
	if !published {
		return false
	}

	hadDeadLetters := slices.ContainsFunc(before, func(s Step) bool {
		return s.version == deadLetterVersion && (s.State != Pending || s.dropped || s.repairs)
	})
	if hadDeadLetters || state.HadRelay(ctx, conn, o.relay(conn), info) {
		return true
	}

	var foreign bool
	err := conn.QueryRow(ctx, "select pubupdate from pg_publication where pubname = $1", o.Publication).Scan(&foreign)
	return err != nil || !foreign
}

// droppedNotes returns the warning for one of the relay's own tables that Up has created in an earlier installation.
func droppedNotes(m Step) []string {
	switch {
	case m.repairs:
	case m.version == stateVersion:
		return []string{"if this table was dropped, start no relay with RELAY_EXISTING_ROWS=skip, which would apply again and discard the pending events"}
	case m.version == deadLetterVersion:
		return []string{"if this table was dropped, the events that it held never reached Kafka: " +
			"walrelay audit lists those still in the outbox, and with RELAY_AFTER_PUBLISH=mark, walrelay replay --event-id publishes them"}
	}
	return nil
}
