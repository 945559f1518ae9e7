package decoder

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// A table with a text key, a status column and the event inside a JSON column.
func TestMore(t *testing.T) {
	cols := outbox.Columns{ID: "Id", EventID: None, AggregateType: None, AggregateID: "Content.Headers.id", EventType: "Name", Payload: "Content.Value",
		Headers: "Content.Headers", Topic: None, PartitionKey: "Content.Headers.key.of", CreatedAt: None, PublishedAt: None}
	more := More{Columns: []string{"Name", "Bucket", "Content.Headers.n", "Raw", "Content.none"}, ID: "Id", SecondaryKey: "Id",
		Open: []Condition{{"StatusName", [][]byte{[]byte("Scheduled"), []byte("Failed")}}, {"Bucket", [][]byte{nil, []byte("3")}}}}
	d := New(outbox.Table{Schema: "public", Name: "outbox"}, cols, 0)
	d.Read(more)
	relation := encodeRelation(1, "public", "outbox", []column{{"Id", pgtype.VarcharOID}, {"Name", pgtype.TextOID}, {"Content", pgtype.TextOID},
		{"StatusName", pgtype.VarcharOID}, {"Bucket", pgtype.Int4OID}, {"Raw", pgtype.ByteaOID}})
	if _, err := d.Decode(relation); err != nil {
		t.Fatal(err)
	}

	const content = `{"Headers": {"id": "o\"1", "key": {"of": 7}, "n": 1.50}, "Value": {"a":  [1]}}`
	for _, c := range []struct {
		state, bucket string
		published     bool
	}{{"Scheduled", "3", false}, {"Failed", "", false}, {"Succeeded", "3", true}, {"Scheduled", "4", true}, {"scheduled", "3", true}} {
		row := []field{text("k'1"), text("order.created"), text(content), text(c.state), null(), text(`\x00ff`)}
		if c.bucket != "" {
			row[4] = text(c.bucket)
		}
		if _, err := d.Decode(encodeInsert(1, row)); err != nil {
			t.Fatal(err)
		}

		ev := d.Event()
		if ev.Published != c.published {
			t.Errorf("%+v: published is %v", c, ev.Published)
		}
		if string(ev.Ref) != "k'1\x00k'1" || string(ev.IDText) != "k'1" || string(ev.AggregateID) != `o"1` ||
			string(ev.Key()) != "7" || string(ev.Payload) != `{"a":  [1]}` ||
			string(ev.Headers) != `{"id": "o\"1", "key": {"of": 7}, "n": 1.50}` || ev.AggregateType != nil {
			t.Errorf("%q %q %q %q %s %s", ev.Ref, ev.IDText, ev.AggregateID, ev.Key(), ev.Payload, ev.Headers)
		}

		want := []outbox.Value{
			{Text: []byte("order.created"), Type: pgtype.TextOID}, {Type: pgtype.Int4OID}, {Text: []byte("1.50"), Type: pgtype.JSONOID},
			{Text: []byte(`\x00ff`), Type: pgtype.ByteaOID}, {Type: pgtype.TextOID},
		}
		if c.bucket != "" {
			want[1].Text = []byte(c.bucket)
		}

		for i, v := range ev.Columns {
			if string(v.Text) != string(want[i].Text) || (v.Text == nil) != (want[i].Text == nil) || v.Type != want[i].Type {
				t.Errorf("%s is %q of type %d, want %q of %d", more.Columns[i], v.Text, v.Type, want[i].Text, want[i].Type)
			}
		}
	}

	if _, err := d.Decode(encodeInsert(1, []field{text("k"), text("n"), text("no json"), text("Scheduled"), null(), null()})); err == nil {
		t.Error("no error for a JSON path into invalid JSON")
	}

	more.Columns = []string{"missing", "Bucket.x"}
	d.Read(more)
	var shape *ShapeError
	if _, err := d.Decode(relation); !errors.As(err, &shape) || shape.Column != "missing" || len(d.relation.problems) != 2 {
		t.Errorf("a column that the table does not have: %v", err)
	}
}
