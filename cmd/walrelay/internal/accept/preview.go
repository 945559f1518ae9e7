package accept

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/postgres/table"
)

// preview returns a warning if the relay could not publish recent rows of the table with the new settings, or else "".
// Rows that cannot be read are no reason to keep the relay waiting.
func (t target) preview(ctx context.Context) string {
	routes := t.Partitioner.Routes
	var rows, refused int
	var example error
	visit := func(row *advice.Row) {
		rows++
		err := row.Err
		if err == nil && row.Record == nil { // of a large row, only the topic is known
			if topic := routes.Known(row.Event); topic != "" && !routes.Allows(topic) {
				err = fmt.Errorf("topic %q matches no pattern of ROUTER_TOPIC_ALLOW", topic)
			}
		}
		if err == nil {
			return
		}

		refused++
		if example == nil {
			example = fmt.Errorf("row %s: %w", row.ID, err)
		}
	}

	err := t.Outbox.WithConn(ctx, func(conn *pgx.Conn, info table.Info) error {
		return advice.Sample{Outbox: t.Outbox, Server: info, Router: routes}.Read(ctx, conn, visit)
	})

	effect := "halt the relay"
	if t.pipeline.Config.Relay.UsesDeadLetters() {
		effect = "be dead letters"
	}

	switch {
	case refused > 0:
		return fmt.Sprintf("with these settings, %d of %d recent rows would %s, such as %v", refused, rows, effect, example)
	case err != nil:
		return fmt.Sprintf("cannot tell whether rows would %s with these settings: %v", effect, err)
	}
	return ""
}
