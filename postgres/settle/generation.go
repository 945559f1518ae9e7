package settle

import (
	"fmt"
	"strconv"

	"walrelay/checkpoint"
)

// inputTypes returns the element types of the settle statement's key arrays.
func (t Target) inputTypes() (id, secondary string) {
	id, secondary = t.Keys.types()
	if t.Generation != "" {
		secondary = "text"
	}
	return id, secondary
}

// inputRows returns the rows as the settle statement takes them. If ids can be reused, it replaces
// the secondary key with "generation/xid".
func (t Target) inputRows(rows []checkpoint.Pending) []checkpoint.Pending {
	if t.Generation == "" {
		return rows
	}

	input := make([]checkpoint.Pending, len(rows))
	for i, p := range rows {
		generation := strconv.FormatUint(uint64(p.Row.Generation()), 10)
		xid := strconv.FormatUint(uint64(p.XID), 10)
		input[i].Row.Text = p.Row.ID() + "\x00" + generation + "/" + xid
	}
	return input
}

// sameGenerationSQL returns the condition that the ids have not restarted since input row w was
// inserted.
func (t Target) sameGenerationSQL() string {
	return "split_part(w.event_id, '/', 1)::bigint = " + t.Generation
}

// sameOriginSQL returns the condition that table row o and input row w, which have the same id, are
// the same event: the ids have not restarted, or w's transaction wrote o.
func (t Target) sameOriginSQL() string {
	return "(" + t.sameGenerationSQL() + " or o.xmin::text = split_part(w.event_id, '/', 2))"
}

// DeadLetterGenerationSQL returns the generation to store with a dead letter, for use in
// DeadLetterColumns.Values. A row that is still in the outbox has the current generation. A deleted row, which is
// rebuilt from w.record, has it only if the ids have not restarted since its insert.
func (t Target) DeadLetterGenerationSQL() string {
	return fmt.Sprintf("case when w.record = '' or %s then %s else %d end", t.sameGenerationSQL(), t.Generation, checkpoint.UnknownGeneration)
}
