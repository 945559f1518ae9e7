package operations

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// customTables have row ids that are not integers. Each gets 300 published and 30 unpublished rows
// with ten keys, numbered from 1 in column n.
var customTables = map[string]struct {
	opts  []fixture.Option
	table string
	ids   string // SQL expression for the id of row n
}{
	"uuid": {
		opts:  []fixture.Option{fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-")},
		table: `CREATE TABLE messages (id uuid PRIMARY KEY, n int, owner text, kind text, body jsonb, created_at timestamptz NOT NULL, published_at timestamptz)`,
		ids:   "md5(n::text)::uuid",
	},
	"text with a status": {
		opts: []fixture.Option{fixture.Set("OUTBOX_COLUMN_EVENT_ID", "event"), fixture.Set("OUTBOX_COLUMN_PUBLISHED_AT", "-"),
			fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")},
		table: `CREATE TABLE messages (id varchar(60) PRIMARY KEY, event char(12), n int, owner text, kind text, ` +
			`body text, created_at timestamp NOT NULL, status text NOT NULL DEFAULT 'SENT')`,
		ids: `md5(n::text) || ', "it''s" \'`,
	},
}

func customTable(t *testing.T, name string) *fixture.Fixture {
	t.Helper()
	o := customTables[name]
	f := fixture.New(t,
		append(o.opts, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("POLLING_BATCH_ROWS", "70"), fixture.Set("OUTBOX_TABLE", "public.messages"),
			fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_ID", "owner"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "kind"),
			fixture.Set("OUTBOX_COLUMN_PAYLOAD", "body"), fixture.Set("ROUTER_TOPIC", "{service}.{kind}"))...)

	f.DB.Exec(t, o.table)
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO messages (id, n, owner, kind, body, created_at)
		SELECT %s, n, 'k' || n %% 10, CASE WHEN n %% 3 = 0 THEN 'paid' ELSE 'placed' END, '{}', now() - (1000 - n) * interval '1 minute' `+
		`FROM generate_series(1, 330) n`, o.ids))
	if name == "uuid" {
		f.DB.Exec(t, `UPDATE messages SET published_at = now() WHERE n <= 300`)
	} else {
		f.DB.Exec(t, `UPDATE messages SET event = 'e' || n, status = CASE WHEN n <= 300 THEN 'SENT' WHEN n <= 310 THEN 'FAILED' ELSE 'NEW' END`)
	}
	return f
}

// sent checks that the records are the selected rows, once each and in creation order per key.
func sent(t *testing.T, f *fixture.Fixture, records []*kgo.Record, where string) {
	t.Helper()
	column := f.Config(t).Outbox.Columns.EventID
	if column == "-" {
		column = "id"
	}

	want := strings.Split(f.DB.Text(t, fmt.Sprintf("SELECT coalesce(string_agg(%s::text, '|' ORDER BY n), '') FROM messages WHERE %s", column, where)), "|")
	// Offsets give the order within a key, because each key is on one partition.
	slices.SortStableFunc(records, func(a, b *kgo.Record) int { return int(a.Offset - b.Offset) })
	newest := map[string]int{}
	seen := map[string]bool{}
	for _, r := range records {
		id, _ := harness.HeaderOf(r, "event_id")
		id = strings.TrimRight(id, " ") // char(12) is padded
		position := slices.Index(want, id)
		key := r.Topic + " " + string(r.Key)
		if position < 0 || seen[id] {
			t.Errorf("event %q was replayed unexpectedly", id)
		}
		if before, ok := newest[key]; ok && before > position {
			t.Errorf("%s: row %d came after row %d", key, position, before)
		}
		newest[key] = position
		seen[id] = true
	}
	if len(seen) != len(want) {
		t.Errorf("%d events were published again, want %d", len(seen), len(want))
	}
}

// Without integer row ids, every filter replays in creation order.
func TestCustomTables(t *testing.T) {
	t.Parallel()
	for name := range customTables {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := customTable(t, name)
			id := func(n int) string { return f.DB.Text(t, fmt.Sprintf("SELECT id FROM messages WHERE n = %d", n)) }
			event := id(17)
			if name != "uuid" {
				event = "e17,e305"
			}

			for i, c := range []struct {
				args  []string
				where string
			}{
				{[]string{"--all"}, "n <= 300"},
				{[]string{"--event-id", event}, "n = 17"},
				{[]string{"--event-type", "paid", "--aggregate-id", "k2"}, "n <= 300 AND n % 3 = 0 AND n % 10 = 2"},
				{[]string{"--from-id", id(42), "--to-id", id(77)}, "n BETWEEN 42 AND 77"},
				{[]string{"--from-id", id(280)}, "n BETWEEN 280 AND 300"},
				{[]string{"--since", f.DB.Text(t, `SELECT to_char((now() - interval '850.5 minutes') AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')`)},
					"n BETWEEN 150 AND 300"},
			} {
				topic := f.Service + "." + fmt.Sprint(i)
				replay(t, f, 0, append(c.args, "--topic", topic)...)
				n := 0
				if _, err := fmt.Sscan(f.DB.Text(t, "SELECT count(*) FROM messages WHERE "+c.where), &n); err != nil || n == 0 {
					t.Fatal(n, err)
				}

				var own []*kgo.Record
				if _, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
					own = own[:0]
					for _, r := range all {
						if r.Topic == topic {
							own = append(own, r)
						}
					}
					return len(own) >= n
				}); err != nil {
					t.Fatalf("%v: %d of %d: %v", c.args, len(own), n, err)
				}
				sent(t, f, own, c.where)
			}

			if log := replay(t, f, 0, "--all", "--dry-run"); !strings.Contains(log, "100  "+f.Service+".paid") || !strings.Contains(log, "200  "+f.Service+".placed") ||
				!strings.Contains(log, "30  not published") || !strings.Contains(log, "the oldest 16h39m") {
				t.Errorf("unexpected dry run output:\n%s", log)
			}
			if log := replay(t, f, 2, "--from-id", "00000000-0000-0000-0000-000000000000"); !strings.Contains(log, "has no row with the id") {
				t.Errorf("a row that is not there: unexpected output:\n%s", log)
			}
		})
	}
}

// An interrupted replay and its resume command together publish every row once.
func TestCustomTablesResume(t *testing.T) {
	t.Parallel()
	for name := range customTables {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := customTable(t, name)
			b := fixture.Command(t, f.Environ(), "replay", "--all", "--rate", "50")
			replayed(t, f, 100)
			b.Interrupt(t)
			if code := b.Code(t); code != 1 {
				t.Fatalf("exit code %d after SIGINT, want 1", code)
			}

			line := resumeLine.FindStringSubmatch(b.Log())
			if line == nil {
				t.Fatalf("no resume command was printed:\n%s", b.Log())
			}
			replay(t, f, 0, words(t, line[1])...)
			sent(t, f, replayed(t, f, 300), "n <= 300")
		})
	}
}

// words splits a command line with the shell.
func words(t *testing.T, line string) []string {
	t.Helper()
	out, err := exec.Command("sh", "-c", `printf '%s\n' `+line).Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
}

// A filter that is invalid for the table is rejected before anything is published.
func TestInvalidFilters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	rows(t, f, 3, "now()")

	for _, c := range []struct{ args, want string }{
		{"--event-id 12", `--event-id: invalid input syntax for type uuid: "12"`},
		{"--from-id x", `--from-id: "x" is not an integer`},
		{"--from-id 5 --to-id 4", "--from-id is greater than --to-id"},
	} {
		if log := replay(t, f, 2, strings.Fields(c.args)...); !strings.Contains(log, c.want) {
			t.Errorf("%s: unexpected output:\n%s", c.args, log)
		}
	}
}
