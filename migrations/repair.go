package migrations

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/catalog"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/state"
)

// planRepair makes the migration of one of the relay's own objects pending again if the object is
// damaged. The step's SQL then repairs the object instead of creating it.
func planRepair(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	var shape catalog.Shape
	switch step.version {
	case publicationVersion:
		return planPublicationRepair(ctx, conn, o, step)
	case notifyVersion:
		return planNotifyRepair(ctx, conn, o, step)
	case stateVersion:
		shape = state.For(o.relay(conn)).Shape()
	case deadLetterVersion:
		shape = deadletter.For(o.relay(conn)).Shape()
	default:
		return step, nil
	}

	damage, err := shape.Check(ctx, conn)
	if err != nil {
		return step, err
	}
	if damage.SQL == "" {
		return step, nil
	}

	step.State = Pending
	step.SQL = damage.SQL
	step.repairs = true
	step.Notes = []string{"repairs the table, which another tool has rebuilt: " + damage.String()}
	return step, nil
}

func historyShape(schema string) catalog.Shape {
	return catalog.Shape{
		Table: history(schema), Key: []string{"version", "makes"}, Defaults: map[string]string{"applied_at": "now()", "applied_by": "current_user"},
	}
}

// repairHistory repairs walrelay_migrations, without which no migration can be recorded.
func repairHistory(ctx context.Context, conn *pgx.Conn, schema string) error {
	shape := historyShape(schema)
	damage, err := shape.Check(ctx, conn)
	if err != nil {
		return err
	}
	if damage.SQL == "" {
		return nil
	}

	if err := conn.PgConn().Exec(ctx, damage.SQL).Close(); err != nil {
		return fmt.Errorf("repair the migrations table %s (%s): %w", shape.Table, damage, err)
	}
	return nil
}
