package monitor

import (
	"log/slog"

	"github.com/jackc/pgerrcode"

	"walrelay/postgres"
)

// figure is a part of a sample that has its own queries. If PostgreSQL refuses one of them, or it
// times out, the other figures are still reported.
type figure int

const (
	tableDescription figure = iota // the previous one is used instead
	storedState                    // pauses; the other contents of walrelay_state keep their previous values
	deadLetterCounts
	slotStatus
	backlogAge
	backlogSize
	figures
)

var figureNames = [figures]string{"table definition", "pauses", "dead letters", "slot", "backlog", "number of pending rows"}

// tolerate records why a figure is unknown. It returns err if the connection is unusable or a table
// is gone, so that the last sample of a removed outbox remains.
func (smp *sampler) tolerate(s *sample, f figure, err error) error {
	// undefined_table, invalid_schema_name, and the invalid_text_representation of table.Outbox.GuardSQL
	if !postgres.IsRefused(smp.conn, err) || postgres.HasCode(err, pgerrcode.UndefinedTable, pgerrcode.InvalidSchemaName, pgerrcode.InvalidTextRepresentation) {
		return err
	}
	s.Failed[f] = err
	return nil
}

// complete reports whether every query succeeded.
func (s *sample) complete() bool { return s.Failed == [figures]error{} }

// timeouts lists the figures whose queries timed out. It returns any other failure as an error.
func (s *sample) timeouts() (all []ToDo, err error) {
	for _, err := range s.Failed {
		switch {
		case postgres.IsTimeout(err):
			all = append(all, ToDo{"This status is incomplete: " + err.Error(), "walrelay doctor"})
		case err != nil:
			return nil, err
		}
	}
	return all, nil
}

// sized reports whether s.Pending is the size of the backlog, and not only a lower bound.
func (s *sample) sized() bool {
	return s.Counted && s.Failed[backlogAge] == nil && s.Failed[backlogSize] == nil
}

// logFailures logs each figure when its query begins to fail, and when it recovers. last may be nil.
func (s *sample) logFailures(log *slog.Logger, last *sample) {
	for f, err := range s.Failed {
		switch failed := last != nil && last.Failed[f] != nil; {
		case err != nil && !failed:
			log.Warn("a monitoring query failed, so its metrics may be absent", "query", figureNames[f], "error", err)
		case err == nil && failed:
			log.Info("a monitoring query no longer fails", "query", figureNames[f])
		}
	}
}
