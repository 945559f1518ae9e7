package polling

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/decoder"
)

// In a script, "insert 7 100" announces row 7 of transaction 100, "poll 7" is a poll that reads it, and
// "resolve 101 7" has a snapshot that sees the transactions below 101, and does not find row 7.
func TestInserts(t *testing.T) {
	var backlog strings.Builder
	for id := range insertLimit + 1 {
		fmt.Fprint(&backlog, " ", id)
	}

	for _, test := range []struct {
		name, script string
		lost         []string
		again, due   bool // after the last step
	}{
		{name: "announced and then polled", script: "insert 7 100, poll 7"},
		{name: "polled and deleted before it is announced", script: "poll 7, insert 7 100, poll"},
		{name: "deleted by the application", script: "insert 7 100, poll, resolve 101 7", lost: []string{"7"}},
		{name: "not visible yet", script: "insert 7 100, poll, resolve 100 7", again: true, due: true},
		{name: "visible just after the poll", script: "insert 7 100, poll, resolve 101", again: true, due: true},
		{name: "present but never pending", script: "insert 7 100, poll, resolve 101, poll, resolve 101"},
		{name: "announced during the poll", script: "poll, insert 7 100, resolve 101 7"},
		{name: "inserted as published", script: "published 7 100, poll, resolve 101 7, poll, resolve 101"},
		{name: "deleted by an earlier leader", script: "insert 7 40, poll, resolve 101 7"},
		{name: "polled before the slot started", script: "poll 7, forget, poll, resolve 101, insert 7 100, poll, resolve 101 7"},
		{name: "more rows polled than are remembered", script: "poll" + backlog.String() + ", resolve 101, insert 7 100, poll, resolve 101 7"},
	} {
		var (
			in    Inserts
			lost  []string
			again bool
		)

		in.Start("id", []decoder.Condition{{Column: "published_at", Values: [][]byte{nil}}})
		for step := range strings.SplitSeq("poll, resolve 50, "+test.script, ", ") {
			verb, rest, _ := strings.Cut(step, " ")
			args := strings.Fields(rest)
			switch verb {
			case "insert", "published":
				values := map[string][]byte{"id": []byte(args[0])}
				if verb == "published" {
					values["published_at"] = []byte("2026-01-01")
				}
				xid, _ := strconv.Atoi(args[1])
				in.Announce(uint32(xid), func(column string) ([]byte, bool) { return values[column], true })
			case "poll":
				in.beginPoll()
				for _, id := range args {
					in.notePolled(id)
				}
			case "forget":
				in.Forget()
			case "resolve":
				now, err := checkpoint.ParseSnapshot(args[0] + ":" + args[0] + ":")
				if err != nil {
					t.Fatal(err)
				}

				absent := map[string]bool{}
				ids, _ := in.unmatched()
				for _, id := range ids {
					absent[id] = slices.Contains(args[1:], id)
				}
				var rows []string
				rows, again = in.Resolve(now, absent)
				lost = append(lost, rows...)
			}
		}
		if _, due := in.unmatched(); !slices.Equal(lost, test.lost) || again != test.again || due != test.due {
			t.Errorf("%s: got lost %v, again %v, due %v; want %v, %v, %v", test.name, lost, again, due, test.lost, test.again, test.due)
		}
	}
}
