package slot

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/walsender"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const schema = otherTable + `
CREATE DOMAIN label AS text;
CREATE TABLE a (id serial PRIMARY KEY, v label);
ALTER TABLE a ALTER v SET STORAGE EXTERNAL;
CREATE TABLE parts (v text) PARTITION BY LIST (v);
CREATE TABLE part PARTITION OF parts DEFAULT;
CREATE TABLE marker (v text);
CREATE TABLE unwanted (v text);
ALTER TABLE unwanted REPLICA IDENTITY FULL;
CREATE PUBLICATION p FOR TABLE a, parts, marker, unwanted WITH (publish_via_partition_root);`

func row(v string) string { return "INSERT INTO a (v) VALUES ('" + v + "');" }

// unwantedRows are published, but the Assembler only counts them.
const unwantedRows = "INSERT INTO unwanted SELECT generate_series(1, 1000);"

// Each step starts with the number of its connection, and is decoded before the next one runs.
var histories = []struct {
	name  string
	steps []string
	ends  string // why the Assembler may stop before the end
}{
	{name: "interleaved", steps: []string{
		"0 BEGIN;" + row("first") + bulk, "1 BEGIN;" + row("second") + bulk, "2 " + row("small"),
		"0 INSERT INTO a (v) SELECT generate_series(1, 3000)", "1 INSERT INTO parts VALUES ('x'); COMMIT", "0 COMMIT", "2 " + row("later")}},
	{name: "rollbacks", steps: []string{
		"0 BEGIN;" + row("lost") + bulk, "0 ROLLBACK", "2 " + row("small"), "0 BEGIN;" + row("at once") + bulk + "ROLLBACK", "0 " + bulk}},
	{name: "savepoints", steps: []string{
		"0 BEGIN; SAVEPOINT s;" + row("first of all") + bulk, "0 ROLLBACK TO s;" + row("kept") + "SAVEPOINT outermost;" + row("outer") +
			"SAVEPOINT i;" + row("inner") + "RELEASE i;" + bulk + row("not sent"),
		"0 ROLLBACK TO outermost;" + row("after") + "SAVEPOINT i;" + row("released") + bulk + "RELEASE i;" +
			"SAVEPOINT q;" + row("quick") + bulk + "ROLLBACK TO q;" + row("last") + "COMMIT", "2 " + row("later")}},
	{name: "prepared", steps: []string{
		"0 BEGIN;" + row("committed") + bulk + "PREPARE TRANSACTION 'c'", "1 BEGIN;" + row("rolled back") + bulk + "PREPARE TRANSACTION 'r'",
		"2 " + row("small"), "2 ROLLBACK PREPARED 'r'", "2 COMMIT PREPARED 'c'"}},
	{name: "TOAST and upserts", steps: []string{
		"0 BEGIN; INSERT INTO a (v) SELECT repeat(n::text, 30000) FROM generate_series(1, 12) n",
		"0 INSERT INTO a SELECT n, n FROM generate_series(1, 2000) n ON CONFLICT (id) DO UPDATE SET v = a.v; DELETE FROM a WHERE id < 5; COMMIT"}},
	{name: "ALTER TABLE", steps: []string{
		"2 " + row("small"), "0 BEGIN;" + row("old") + bulk + "ALTER TABLE a ADD w int DEFAULT 7;" + row("new") + bulk,
		"0 SAVEPOINT s; ALTER TABLE a DROP w;" + row("dropped") + bulk, "0 ROLLBACK TO s; COMMIT", "2 " + row("later"),
		"0 BEGIN; ALTER TABLE a ADD x int;" + row("aborted") + bulk, "0 ROLLBACK", "2 " + row("unchanged"),
		"0 BEGIN; ALTER TABLE a ALTER w TYPE text;" + row("rewritten") + bulk, "0 COMMIT", "2 " + row("last")}},
	{name: "truncate and origin", steps: []string{
		"0 SELECT pg_replication_origin_create(current_database()); SELECT pg_replication_origin_session_setup(current_database())",
		"0 BEGIN;" + row("before") + "TRUNCATE a;" + row("after") + bulk, "0 COMMIT"}},
	{name: "messages outside", steps: []string{
		"0 BEGIN;" + row("held") + bulk + "SELECT pg_logical_emit_message(false, 'p', 'at once')",
		"2 SELECT pg_logical_emit_message(true, 'p', 'small')", "0 COMMIT"}},
	{name: "messages inside", steps: []string{
		"0 BEGIN; SELECT pg_logical_emit_message(true, 'p', 'first');" + row("held") + bulk, "2 " + row("small"),
		"0 SAVEPOINT s; SELECT pg_logical_emit_message(true, 'p', 'released');" + bulk, "0 RELEASE s; COMMIT"}},
	{name: "unwanted table", steps: []string{
		"0 BEGIN;" + unwantedRows + row("first") + "SAVEPOINT s;" + unwantedRows, "0 ROLLBACK TO s;" + unwantedRows + "RELEASE s;" + unwantedRows,
		"0 UPDATE unwanted SET v = 'x'; TRUNCATE unwanted; INSERT INTO unwanted VALUES (repeat('x', 100000));" + row("second") + bulk,
		"0 ALTER TABLE unwanted RENAME TO renamed; INSERT INTO renamed VALUES ('wanted');" + bulk, "0 COMMIT",
		"2 ALTER TABLE renamed RENAME TO unwanted; INSERT INTO unwanted VALUES ('small')"}},
	{name: "message in a savepoint", ends: "logical message", steps: []string{
		"0 BEGIN; SAVEPOINT s; SELECT pg_logical_emit_message(true, 'p', 'rolled back');" + bulk, "0 ROLLBACK TO s;" + row("kept") + "COMMIT"}},
	{name: "spilled savepoint", ends: "rolled back", steps: []string{
		"0 BEGIN; SAVEPOINT s;" + row("rolled back") + spill, "0 ROLLBACK TO s;" + row("kept") + "COMMIT"}},
	{name: "renamed schema", ends: "outdated", steps: []string{
		"0 BEGIN;" + row("held") + bulk, "2 ALTER SCHEMA public RENAME TO renamed; SET search_path = renamed", "2 " + row("small"),
		"0 COMMIT", "2 " + row("later")}},
}

// The same WAL is read from two slots, with protocol 1, and with protocol 2 through an Assembler.
func TestProtocolsAgree(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, h := range histories {
			t.Run(h.name, func(t *testing.T) {
				db := server.Database(t)
				db.Exec(t, schema)
				one := newReader(t, db, "proto_version '1'")
				two := newReader(t, db, "proto_version '2', streaming 'on'")
				conns := []*pgx.Conn{db.Connect(t), db.Connect(t), db.Connect(t)}
				for _, step := range h.steps {
					for _, sql := range []string{step, "2 INSERT INTO marker VALUES ('marker')"} {
						if _, err := conns[sql[0]-'0'].Exec(t.Context(), sql[2:]); err != nil {
							t.Fatalf("%s: %v", sql, err)
						}
					}
					var both sync.WaitGroup
					both.Go(one.readToMarker)
					both.Go(two.readToMarker)
					both.Wait()
				}

				want := one.messages
				if errors.Is(two.err, walsender.ErrNeedsProtocol1) && h.ends != "" && strings.Contains(two.err.Error(), h.ends) {
					t.Log(two.err)
					want = want[:min(len(want), len(two.messages))]
					two.err = nil
				}
				if one.err != nil || two.err != nil || one.blocks != 0 || two.blocks == 0 || len(two.messages) != len(want) {
					t.Fatalf("protocol 1: %d messages, %d blocks, %v; protocol 2: %d messages, %d blocks, %v",
						len(want), one.blocks, one.err, len(two.messages), two.blocks, two.err)
				}

				for i, got := range two.messages {
					if got != want[i] {
						t.Fatalf("message %d is %.300q, want %.300q", i, got, want[i])
					}
				}
			})
		}
	})
}

// reader records a stream. A Relation message is recorded with each change that it describes, because
// the protocols repeat it at different times. Transactions without changes, which only PostgreSQL 14
// sends, are left out. So are updates and deletes, and the values of unwanted rows.
type reader struct {
	*walsender.Stream
	assembler *walsender.Assembler
	relations map[string]string
	types     map[string]bool
	messages  []string
	blocks    int
	err       error
}

func newReader(t *testing.T, db *harness.Database, version string) *reader {
	sql := db.Connect(t)
	slot := fmt.Sprintf("%.50s_%c", db.Name, version[len("proto_version '")])
	db.Exec(t, "SELECT pg_create_logical_replication_slot('"+slot+"', 'pgoutput')")
	conn, err := postgres.ConnectReplication(t.Context(), sql.Config(), 0, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	start := fmt.Sprintf("START_REPLICATION SLOT %s LOGICAL 0/0 (%s, publication_names 'p', messages 'true')", slot, version)
	r := &reader{relations: make(map[string]string), types: make(map[string]bool)}
	if r.Stream, err = walsender.Start(t.Context(), conn, start, walsender.Options{Limit: 1 << 20, Notice: func(*pgconn.Notice) {}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })

	verify := func(problem, xids string, arg any) error {
		var aborted bool
		err := sql.QueryRow(context.Background(), "SELECT EXISTS (SELECT FROM "+xids+" x WHERE pg_xact_status(x::text::xid8) = 'aborted')", arg).Scan(&aborted)
		if aborted {
			return errors.New(problem)
		}
		return err
	}

	r.assembler = walsender.NewAssembler(r, walsender.AssemblerOptions{
		Limit:                 8 << 20,
		Wanted:                func(relation []byte) bool { return !strings.Contains(string(relation), "unwanted") },
		VerifySubtransactions: func(xids []uint32) error { return verify("was rolled back in part", "unnest($1::bigint[])", xids) },
		VerifyNoRollback: func(xid uint32) error {
			return verify("has a logical message", "generate_series($1::bigint, pg_snapshot_xmax(pg_current_snapshot())::text::bigint - 1)", xid)
		},
	})
	return r
}

// Next counts the blocks that the Assembler receives.
func (r *reader) Next() (byte, []byte, int, error) {
	typ, body, large, err := r.Stream.Next()
	if typ == 'd' && len(body) > walsender.HeaderLen && body[walsender.HeaderLen] == 'S' {
		r.blocks++
	}
	return typ, body, large, err
}

func (r *reader) readToMarker() {
	if r.err == nil {
		r.err = r.SetReadDeadline(time.Now().Add(fixture.Limit))
	}
	for marked := false; r.err == nil; {
		typ, body, _, err := r.assembler.Next()
		if r.err = err; typ == 'E' {
			r.err = walsender.ServerError(body)
		}
		if typ != 'd' || body[0] != 'w' {
			continue
		}

		m := string(body[walsender.HeaderLen:])
		r.messages = append(r.messages, slices.Repeat([]string{"unwanted"}, r.assembler.Omitted())...)
		r.record(m)
		if marked = marked || m[0] == 'I' && strings.HasSuffix(m, "marker"); marked && m[0] == 'C' {
			return
		}
	}
}

func (r *reader) record(m string) {
	switch last := len(r.messages) - 1; {
	case m[0] == 'O', m[0] == 'U', m[0] == 'D':
	case m[0] == 'Y':
		r.types[m] = true
	case m[0] == 'R':
		r.relations[m[1:5]] = fmt.Sprint(m, r.types)
	case m[0] == 'C' && r.messages[last][0] == 'B':
		r.messages = r.messages[:last]
	case m[0] == 'I' && strings.Contains(r.relations[m[1:5]], "unwanted"):
		r.messages = append(r.messages, "unwanted")
	case m[0] == 'I':
		r.messages = append(r.messages, m+r.relations[m[1:5]])
	default:
		r.messages = append(r.messages, m)
	}
}
