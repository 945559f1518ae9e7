package deadletter

import (
	"walrelay/decoder"
	"walrelay/postgres/catalog"
	"walrelay/postgres/deadletter/writesql"
)

// Shape returns the properties that the dead-letter table must keep.
func (st Store) Shape() catalog.Shape {
	c := st.outbox.Columns
	unique := []string{c.ID, c.EventID}
	if c.EventID == decoder.None || c.EventID == c.ID {
		unique = unique[:1]
	}

	return catalog.Shape{
		Table: st.outbox.Table.DeadLetters().SQL(), Key: []string{"letter"}, Identity: true, Unique: unique, Prefix: "letter_",
		Defaults: map[string]string{"letter_attempts": "1", "letter_held_at": "now()", "letter_tried_at": "now()"},
		Marker:   writesql.ReasonColumn,
	}
}
