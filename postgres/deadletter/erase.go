package deadletter

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// eraseBatch is lower than RangeRows, because each row can have a large payload.
const eraseBatch = 1000

// Erase clears the contents of the dead letters of all shards that were completed more than keep ago. It leaves what a
// session needs to resume: their ids, key, position and times. It calls pause after each batch, with the time of its start.
//
// It skips a dead letter whose outbox row exists. An audit would read its contents, and the reopening of a
// dead letter depends on which of the two rows was changed last.
func (st Store) Erase(ctx context.Context, conn *pgx.Conn, info table.Info, keep time.Duration, pause func(context.Context, time.Time) error) error {
	used, _, err := st.usage(ctx, conn)
	if err != nil {
		return err
	}
	if !used {
		return nil
	}

	schema, why, err := st.readSchema(ctx, conn, info, readableSQL)
	if err != nil {
		return err
	}
	if why != "" {
		return fmt.Errorf("expired dead letters cannot be erased: %s", why)
	}

	find, erase, err := st.eraseSQL(&schema, info)
	if err != nil {
		return err
	}
	ranges, err := st.ranges(ctx, conn)
	if err != nil {
		return err
	}

	for len(ranges) > 0 {
		began := time.Now()
		deadLetters, err := postgres.Collect(postgres.Prepared(ctx, conn, find, ranges[0].First, ranges[0].Last, keep), pgx.RowTo[int64])
		if err != nil {
			return fmt.Errorf("find expired dead letters: %w", err)
		}
		if len(deadLetters) > 0 {
			if _, err := postgres.Write(ctx, conn, erase, deadLetters[0], slices.Max(deadLetters), keep); err != nil {
				return st.eraseError(err)
			}
		}

		if len(deadLetters) == eraseBatch {
			ranges[0].First = slices.Max(deadLetters) + 1
		} else {
			ranges = ranges[1:]
		}
		if err := pause(ctx, began); err != nil {
			return err
		}
	}
	return nil
}

// eraseSQL returns the statements that find and that clear a batch of a Range. $3 is the retention. They are separate,
// so that a role needs UPDATE only if there is something to clear.
func (st Store) eraseSQL(schema *Schema, info table.Info) (find, erase string, err error) {
	same, err := st.sameRowSQL(schema, info, "d")
	if err != nil {
		return "", "", err
	}

	// created_at can become the secondary key later, when it is made NOT NULL.
	ids := []string{schema.Writes.ID, schema.Writes.EventID, schema.pairs[schema.names.EventID].Name, schema.pairs[schema.names.CreatedAt].Name}
	columns := []string{"letter_error"} // it can quote the row
	for _, name := range schema.own {
		if !slices.Contains(ids, name) {
			columns = append(columns, postgres.Ident(name))
		}
	}

	const kept = "json_strip_nulls(json_build_object('row_id', letter_rest -> 'row_id', 'id_generation', letter_rest -> 'id_generation'))"

	// Without letter_copied_at, RELAY_DEAD_LETTER_TOPIC could get an empty copy.
	set := strings.Join(columns, " = NULL, ") + " = NULL, letter_copied_at = greatest(letter_held_at, letter_tried_at), letter_rest = " + kept
	filled := "NOT (ROW(" + strings.Join(columns, ", ") + ") IS NULL) OR letter_rest::text <> " + kept + "::text"

	name := st.outbox.Table.DeadLetters().SQL()
	expired := fmt.Sprintf("letter_done_at < now() - $3::interval AND (%s) AND NOT EXISTS (SELECT FROM %s t WHERE %s OFFSET 0)",
		filled, st.outbox.Table.SQL(), same)
	batch := fmt.Sprintf("SELECT letter FROM %s d WHERE %s AND %s%s ORDER BY letter LIMIT %d",
		name, inRangeSQL, opaqueSQL(expired), st.outbox.GuardSQL("AND"), eraseBatch)
	find = "/* walrelay:erasable */ " + batch
	erase = fmt.Sprintf("/* walrelay:erase */ UPDATE %s SET %s WHERE letter = ANY (ARRAY(%s FOR NO KEY UPDATE SKIP LOCKED))", name, set, batch)
	return find, erase, nil
}

func (st Store) eraseError(err error) error {
	name := st.outbox.Table.DeadLetters()
	switch {
	case postgres.IsPermissionDenied(err):
		return &postgres.FatalError{
			Reason: fmt.Sprintf("role %q cannot erase the expired dead letters in %s", st.outbox.Database.User, name),
			Remedy: postgres.ShowSQL("GRANT UPDATE ON %s TO %s", name.SQL(), postgres.Ident(st.outbox.Database.User)),
			Err:    err,
		}
	case postgres.HasCode(err, pgerrcode.NotNullViolation, pgerrcode.CheckViolation):
		return &postgres.FatalError{
			Reason: fmt.Sprintf("the expired dead letters in %s cannot be erased: %v", name, err),
			Remedy: "let that column of the dead-letter table accept NULL; if a domain forbids it, move the constraint to the outbox's column",
			Err:    err,
		}
	}
	return fmt.Errorf("erase the expired dead letters in %s: %w", name, err)
}
