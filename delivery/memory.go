package delivery

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Memory is what one session leaves to the next, in either mode. Sessions run one at a time.
type Memory struct {
	// Admit checks that these two still apply.
	Leadership *Leadership
	Carried    *Carried

	Isolation *Isolation
	Settled   Progress // the relay compares it between sessions

	// Other goroutines use these too.
	Outcomes    *Outcomes
	Ignored     *IgnoredRows
	WaitContact WaitContact
	Latest      LatestAdmission

	tables      Tables
	deadLetters *DeadLetters
}

// NewMemory returns the memory of a relay before its first session.
func NewMemory(d *Deps) *Memory {
	carried := new(Carried)
	return &Memory{
		Leadership:  &Leadership{outbox: d.Outbox, guarantee: d.Guarantee, carried: carried, process: state.NewProcess()},
		Carried:     carried,
		Isolation:   NewIsolation(d.Guarantee),
		Outcomes:    &Outcomes{deadLetters: d.DeadLetters, removed: d.Metrics.removed, log: d.Log},
		Ignored:     &IgnoredRows{outbox: d.Outbox, counter: d.Metrics.Ignored, log: d.Log},
		tables:      d.Tables,
		deadLetters: d.DeadLetters,
	}
}

// Admit is the first step of every session under the advisory lock. It calls Tables.Ensure, forgets the dead
// letters that the previous session has loaded, and clears the carried rows if the server or the leader has changed.
//
// The Diversion and the buffer of dead letters begin later, when the session has read the dead-letter table's schema.
func (m *Memory) Admit(ctx context.Context, conn *pgx.Conn, info table.Info) (Session, error) {
	a, err := m.tables.Ensure(ctx, conn, info)
	if err != nil {
		return Session{}, err
	}

	m.Latest.admission.Store(&a)
	m.deadLetters.forget()
	if !m.Leadership.isSameServer(info) {
		m.deadLetters.Buffer.ForgetSettled()
	}
	return Session{Admission: a}, m.Leadership.checkContinuity(ctx, conn, info, a)
}

// Progress is how far the sources have got.
type Progress struct {
	LSN  pglogrepl.LSN // the last stream settled all rows before it
	Rows uint64        // rows read from a table and settled
}

// AddRows counts rows that were read from a table and settled.
func (p *Progress) AddRows(n int) { p.Rows += uint64(n) }

// SetLSN records how far the last stream has settled.
func (p *Progress) SetLSN(lsn pglogrepl.LSN) { p.LSN = lsn }
