package table

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/shard"
	"walrelay/test/harness"
)

func TestShardFilterIsComparedExactly(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		if db.Text(t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
			t.Skip("row filters require PostgreSQL 15")
		}

		db.Exec(t, `CREATE TABLE outbox (id bigint PRIMARY KEY, "My Key" varchar(9), doc jsonb, kind text, a bool, b bool);
			CREATE PUBLICATION whole FOR TABLE outbox WHERE (a OR b AND kind IN ('x', '(y)'));
			CREATE PUBLICATION part FOR TABLE outbox`)

		o, err := NewOutbox(db.URL(), outbox.Config{Table: "outbox", Columns: outbox.Columns{ID: "id", PartitionKey: "doc.it's", AggregateID: "My Key"}},
			checkpoint.Keep, nil)
		if err != nil {
			t.Fatal(err)
		}

		o.Names = wholePublication{}
		o.Shard = shard.ID{Index: 2, Count: 4}
		conn := db.Connect(t)
		if _, err := conn.Exec(t.Context(), "SET ROLE pg_monitor"); err != nil { // it has no privilege on the table
			t.Fatal(err)
		}

		v, err := o.Describe(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}

		key, err := o.ShardKeySQL(v)
		if err != nil {
			t.Fatal(err)
		}

		owns := o.Shard.OwnsSQL(key)
		for filter, want := range map[string]bool{
			v.Definition.Filter: true,
			"(a OR b AND kind IN ('x', '(y)')) AND " + shard.ID{Index: 3, Count: 4}.OwnsSQL(key): false,
			"a OR b AND kind IN ('x', '(y)') AND " + owns:                                        false,
			"(a OR b) AND kind IN ('x', '(y)') AND " + owns:                                      false,
			"(a OR b AND kind IN ('x', 'y')) AND " + owns:                                        false,
			strings.Replace(v.Definition.Filter, `"C"`, `"POSIX"`, 1):                            false,
			"true": false,
		} {
			db.Exec(t, fmt.Sprintf("ALTER PUBLICATION part SET TABLE outbox WHERE (%s)", filter))
			printed := db.Text(t, "SELECT rowfilter FROM pg_publication_tables WHERE pubname = 'part'")
			if got, err := o.HasShardFilter(t.Context(), conn, v, printed); got != want || err != nil {
				t.Errorf("%s: got %t, %v; want %t", printed, got, err, want)
			}
		}
	})
}

// wholePublication names the publication of the table without shards.
type wholePublication struct{ StreamNames }

func (wholePublication) Resolve(context.Context, *pgx.Conn, outbox.Table) error { return nil }

func (wholePublication) TablePublication() string { return "whole" }
