package delivery

import (
	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

// Known is what a session has read about the dead letters at its start.
type Known struct {
	KeyFormat  deadletter.KeyFormat                 // that of the dead-letter table
	Unblocking map[checkpoint.Row]outbox.Position   // the rows whose dead letters were open, but block no key
	Completed  map[checkpoint.Row]deadletter.Origin // the rows whose dead letters were published or discarded
	Omitted    []deadletter.Omitted                 // what did not fit into those two
}

func (k Known) completedRows() map[checkpoint.Row]struct{} {
	rows := make(map[checkpoint.Row]struct{}, len(k.Completed))
	for row := range k.Completed {
		rows[row] = struct{}{}
	}
	return rows
}

// Load replaces what the session knows, and enables Buffer, so that rows can be dead-lettered.
func (d *DeadLetters) Load(columns settle.DeadLetterColumns, keys settle.BlockedKeys, known Known) {
	d.known = known
	d.Buffer.Begin(columns, keys, known.completedRows())
}

// SetFormer is Load for a relay that has no Buffer, because it halts. It makes Covers report the completed dead letters.
func (d *DeadLetters) SetFormer(columns settle.DeadLetterColumns, known Known) {
	d.known = known
	d.former = settle.NewDeadLetterBuffer(false)
	d.former.Begin(columns, settle.BlockedKeys{}, known.completedRows())
}

// ClearFormer undoes SetFormer, except that WarnIfOmitted still warns if the table cannot be read again.
func (d *DeadLetters) ClearFormer() {
	d.SetFormer(settle.DeadLetterColumns{}, Known{Omitted: d.known.Omitted})
}

// HasUnblocking reports whether the session knows an open dead letter that blocks no key.
func (d *DeadLetters) HasUnblocking() bool { return len(d.known.Unblocking) > 0 }

// TakeUnblocking returns those of the rows that were published although they have such a dead letter, and forgets it.
func (d *DeadLetters) TakeUnblocking(rows []checkpoint.Pending) (published []checkpoint.Pending) {
	for _, p := range rows {
		if _, waits := d.known.Unblocking[p.Row.WithOrigin(0, 0)]; waits && !p.DeadLettered {
			published = append(published, p)
			delete(d.known.Unblocking, p.Row.WithOrigin(0, 0))
		}
	}
	return published
}

// forget frees the rows that the previous session has loaded. A relay that halts keeps them until ClearFormer.
func (d *DeadLetters) forget() {
	if d.Buffer != nil {
		d.known = Known{KeyFormat: d.known.KeyFormat}
	}
}
