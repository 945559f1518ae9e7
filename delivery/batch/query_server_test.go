package batch

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"walrelay/internal/pgarray"
	"walrelay/postgres/table"
	"walrelay/test/harness"
	"walrelay/test/storetest"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func TestRowsOfAPoll(t *testing.T) {
	r := storetest.New(t, "")
	r.Exec(t, `INSERT INTO outbox (id, event_id, aggregate_type, aggregate_id, event_type, published_at) OVERRIDING SYSTEM VALUE
		SELECT n, lpad(n::text, 32, '0')::uuid, '', '', '', CASE n WHEN 2 THEN now() END FROM generate_series(7, 1, -1) n; ANALYZE outbox`)
	defer r.Lock(t, "outbox", "id = 1")()

	q, _ := PendingRows(r.Outbox, r.Info)
	q.Projection = table.NewProjection(r.Outbox.Columns, q.Columns, 1000)

	// Row 3 is published but not yet marked. The other two of that list share only one key with rows 4 and 5.
	ids := pgarray.Literal([]string{"3", "4", "99"})
	events := pgarray.Literal([]string{fmt.Sprintf("%032d", 3), fmt.Sprintf("%032d", 99), fmt.Sprintf("%032d", 5)})
	result := r.Conn.PgConn().ExecParams(t.Context(), querySQL(q), [][]byte{ids, []byte("4"), []byte("100000"), events}, nil, nil, nil).Read()
	storetest.Must(t, result.Err)

	var got []string
	for _, row := range result.Rows {
		got = append(got, string(row[0]))
	}
	if strings.Join(got, " ") != "1 4 5 6" {
		t.Errorf("a batch of four has the rows %v, want 1 4 5 6", got)
	}
}
