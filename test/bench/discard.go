package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/walsender"
)

const (
	// maxBufferedRow approximates the largest row, in bytes, that a relay buffers by default.
	maxBufferedRow = 4 << 20

	// statusInterval is the relay's default interval between standby status updates.
	statusInterval = time.Second
)

// discarded summarizes the messages that the no-op reader received.
type discarded struct {
	inserts     int
	first, last time.Time // arrival of the first and the last insert
}

// discard streams from an existing slot through package walsender until it has discarded n inserts.
// It is the baseline for the relay, and confirms its position at the relay's status interval so
// that the server does the same work.
func discard(ctx context.Context, url, slot string, n int) (discarded, error) {
	cfg, err := postgres.ParseDatabase(url, nil)
	if err != nil {
		return discarded{}, err
	}

	conn, err := postgres.ConnectReplication(ctx, cfg, time.Minute, slog.Default())
	if err != nil {
		return discarded{}, err
	}

	r := stream{wanted: n}
	sql := fmt.Sprintf(`START_REPLICATION SLOT "%s" LOGICAL 0/0 (proto_version '1', publication_names '"%s"')`, slot, publication)
	r.wire, err = walsender.Start(ctx, conn, sql, walsender.Options{
		Limit:  maxBufferedRow,
		Notice: func(notice *pgconn.Notice) { slog.Warn("PostgreSQL notice", "message", notice.Message) },
	})
	if err != nil {
		return discarded{}, errors.Join(err, conn.Close(ctx))
	}
	defer r.wire.Close()
	defer context.AfterFunc(ctx, func() { r.wire.Close() })()

	err = r.run()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return r.seen, err
}

// stream counts the inserts of a replication connection.
type stream struct {
	wire   *walsender.Stream
	wanted int
	seen   discarded
	end    pglogrepl.LSN // end LSN of the last commit
}

func (s *stream) run() error {
	if err := s.status(); err != nil {
		return err
	}

	for s.seen.inserts < s.wanted {
		typ, msg, large, err := s.wire.Next()
		switch {
		case errors.Is(err, walsender.ErrDeadline):
			err = s.status()
		case err != nil:
			err = fmt.Errorf("read the stream: %w", err)
		case large > 0:
			err = s.skip(large)
		default:
			err = s.count(typ, msg)
		}
		if err != nil {
			return err
		}
	}
	return s.status()
}

// count counts inserts. It decodes only Begin and Commit messages.
func (s *stream) count(typ byte, msg []byte) error {
	switch {
	case typ == 'E':
		return fmt.Errorf("stream: %w", walsender.ServerError(msg))
	case typ != 'd' || len(msg) == 0 || msg[0] != 'w':
		return nil
	}

	data, err := s.wire.Data(msg)
	if err != nil {
		return err
	}
	if len(data) == 0 {
		return nil
	}

	switch pglogrepl.MessageType(data[0]) {
	case pglogrepl.MessageTypeBegin:
		var begin pglogrepl.BeginMessage
		if err := begin.Decode(data[1:]); err != nil {
			return err
		}
		s.wire.Committed(begin.CommitTime)
	case pglogrepl.MessageTypeInsert:
		s.insert()
	case pglogrepl.MessageTypeCommit:
		var commit pglogrepl.CommitMessage
		if err := commit.Decode(data[1:]); err != nil {
			return err
		}
		s.end = commit.TransactionEndLSN
	}
	return nil
}

func (s *stream) insert() {
	s.seen.inserts++
	if s.seen.inserts == 1 {
		s.seen.first = time.Now()
	}
	if s.seen.inserts == s.wanted {
		s.seen.last = time.Now()
	}
}

// skip discards a message too large for Next to buffer. Only inserts reach that size.
func (s *stream) skip(n int) error {
	if _, err := io.CopyN(io.Discard, s.wire.Large(s.status), int64(n)); err != nil {
		return fmt.Errorf("read the stream: %w", err)
	}
	s.insert()
	return nil
}

// status confirms what was read and sets the deadline of the next status.
func (s *stream) status() error {
	now := time.Now()
	if err := s.wire.SendStatus(s.end, s.end, now, false); err != nil {
		return fmt.Errorf("send status: %w", err)
	}
	return s.wire.SetReadDeadline(now.Add(statusInterval))
}
