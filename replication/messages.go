package replication

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/delivery"
)

// With REPLICATION_MESSAGE_PREFIX, the decoder turns logical messages into rows. They take the path of
// rows that the application has deleted, and count towards the ordinal of a position.

// messageOverhead bounds the bytes that pgoutput adds to the content of a logical message.
const messageOverhead = 128

// message handles a logical message.
func (s *session) message(fault *decoder.RowError) error {
	if ev := s.decoder.Event(); ev != nil {
		if err := s.checkFields(); err != nil {
			return err
		}
		return s.insert(ev, fault)
	}

	if !s.decoder.IgnoredMessage() {
		return nil
	}

	s.source.metrics.ignored.Inc()
	if time.Since(s.source.warnedIgnored) >= time.Minute {
		s.source.warnedIgnored = time.Now()
		s.log.Warn("a logical message is not published, because it is not transactional and would survive a rollback",
			"prefix", s.outbox.MessagePrefix, "remedy", "pass true as the first argument of pg_logical_emit_message")
	}

	return nil
}

// checkFields ends the session if a message differs from the known columns because the table was altered.
// PostgreSQL announces that only before a row.
func (s *session) checkFields() error {
	if !s.live() || !s.decoder.UnfamiliarMessage() {
		return nil
	}

	var same bool
	err := s.lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		// The message's own transaction may have altered the table. Its lock ends once that is visible.
		_, err := conn.Exec(ctx, "/* walrelay:await-alter */ SELECT FROM "+s.outbox.Table.SQL()+" LIMIT 0")
		if err != nil {
			return err
		}
		same, err = s.info.HasSameColumns(ctx, conn)
		return err
	})

	switch {
	case err != nil:
		return fmt.Errorf("compare a message with the columns of %s: %w", s.outbox.Table, err)
	case !same:
		return delivery.ErrColumnsChanged
	}

	s.decoder.AcceptMessageFields()
	return nil
}

// checkColumns restarts a session with messages after an ALTER TABLE that no message has revealed, such as a
// new column with a default.
func (st *settling) checkColumns(ctx context.Context) error {
	if st.outbox.MessagePrefix == "" {
		return nil
	}

	same, err := st.info.HasSameColumns(ctx, st.sql)
	if err == nil && !same {
		st.requestRestart(delivery.ErrColumnsChanged)
	}
	return err
}
