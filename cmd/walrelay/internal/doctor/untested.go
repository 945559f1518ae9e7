package doctor

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/printer"
)

// reportUntested reports that doctor's rolled-back test of the relay's UPDATE or DELETE matched no row, and
// so proved nothing. It warns if the table or a partition has a trigger or rule that could reject the
// statement.
func (d *database) reportUntested(ctx context.Context) {
	const (
		check = "triggers"
		why   = "the table is empty or locked, or the statement was suppressed"
	)

	verb := "UPDATE"
	triggerBit := 16 // pg_trigger.tgtype
	ruleType := "2"  // pg_rewrite.ev_type
	if d.outbox.AfterPublish == checkpoint.Delete {
		verb = "DELETE"
		triggerBit = 8
		ruleType = "4"
	}

	rows, _ := d.conn.Query(ctx, `
WITH RECURSIVE tables(id) AS (SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits, tables WHERE inhparent = id)
SELECT format('trigger %I', tgname) FROM pg_trigger, tables
 WHERE tgrelid = id AND NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgtype::int & $2::int <> 0
UNION SELECT format('rule %I', rulename) FROM pg_rewrite
 WHERE ev_class = $1 AND ev_enabled IN ('O', 'A') AND ev_type::text = $3
ORDER BY 1`, d.server.TableOID, triggerBit, ruleType)

	switch names, err := pgx.CollectRows(rows, pgx.RowTo[string]); { // also returns the query's error
	case err != nil:
		d.warn(check, "cannot list triggers and rules: "+err.Error())
	case len(names) > 0:
		d.warn(check, fmt.Sprintf("%s may reject the relay's %s, which could not be tested: %s", printer.List(names, maxListed), verb, why),
			do("run walrelay doctor again when the table has an unlocked row"))
	default:
		d.skip(check, fmt.Sprintf("the relay's %s could not be tested: %s", verb, why))
	}
}
