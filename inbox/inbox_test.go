package inbox_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"

	"walrelay/inbox"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) {
	settings := os.Getenv(envDeployment)
	if settings == "" {
		os.Exit(harness.Run(m))
	}
	if err := runDeployment(settings); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

const id = "01930000-0000-7000-8000-00000000002a"

// database returns a database with an inbox and a table for effects.
func database(t testing.TB) (*harness.Database, *pgxpool.Pool) {
	t.Helper()
	db := harness.Postgres(t).Database(t)
	installInbox(t, db)
	db.Exec(t, `CREATE TABLE effects (nr bigserial, event text)`)
	pool, err := pgxpool.New(t.Context(), db.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return db, pool
}

func installInbox(t testing.TB, db *harness.Database) {
	t.Helper()
	functions, err := migrations.Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	check(t, err)
	db.Exec(t, functions)
}

// Both drivers give the same guarantees.
func TestProcess(t *testing.T) {
	t.Run("pgx", func(t *testing.T) {
		db, pool := database(t)
		in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
		if err != nil {
			t.Fatal(err)
		}
		testProcess(t, db, in, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), `INSERT INTO effects (event) VALUES ('e')`)
			return err
		})
	})
	t.Run("database/sql", func(t *testing.T) {
		db, _ := database(t)
		pool, err := sql.Open("pgx", db.URL())
		if err != nil {
			t.Fatal(err)
		}
		defer pool.Close()

		in, err := inbox.NewSQL(pool, inbox.Config{Consumer: "billing"})
		if err != nil {
			t.Fatal(err)
		}
		testProcess(t, db, in, func(tx *sql.Tx) error {
			_, err := tx.ExecContext(t.Context(), `INSERT INTO effects (event) VALUES ('e')`)
			return err
		})
	})
}

func testProcess[Tx any](t *testing.T, db *harness.Database, in *inbox.Inbox[Tx], effect func(Tx) error) {
	effects := func(want string) {
		t.Helper()
		if got := db.Text(t, `SELECT count(*) || ' of ' || (SELECT count(*) FROM inbox) FROM effects`); got != want {
			t.Errorf("effects and claims are %s, want %s", got, want)
		}
	}

	e := inbox.Event{ID: id, Topic: "orders"}
	broken := errors.New("no such customer")
	err := in.Process(t.Context(), e, func(tx Tx) error { return errors.Join(effect(tx), broken) })
	if !errors.Is(err, broken) || !strings.Contains(err.Error(), id) {
		t.Errorf("got %v, want the effect's error", err)
	}

	effects("0 of 0")
	for range 3 {
		if err := in.Process(t.Context(), e, effect); err != nil {
			t.Fatal(err)
		}
	}
	effects("1 of 1")

	err = in.Process(t.Context(), inbox.Event{Topic: "orders", Partition: 2, Offset: 7}, effect)
	if err == nil || !strings.Contains(err.Error(), "event at orders/2/7: it has no id: its record lacks the header event_id") {
		t.Errorf("an event without an id: %v", err)
	}
	if err := in.Process(t.Context(), inbox.Event{ID: strings.Repeat("x", 1<<20)}, effect); err == nil {
		t.Error("an id of 1 MB was accepted")
	}
	effects("1 of 1")

	if n, err := in.Prune(t.Context(), 0); n != 1 || err != nil {
		t.Errorf("pruned %d claims, %v", n, err)
	}
	db.Exec(t, `DROP FUNCTION inbox_claim(text, text, text, text)`)
	if err := in.Process(t.Context(), e, effect); err == nil || !strings.Contains(err.Error(), "walrelay migrate inbox") {
		t.Errorf("a database without functions: %v", err)
	}
	effects("1 of 0")
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	for _, cfg := range []inbox.Config{{}, {Consumer: "billing", Table: `a"b`}} {
		if _, err := inbox.New(nil, cfg); err == nil {
			t.Errorf("%+v: no error", cfg)
		}
	}
}

func TestDatabaseUnavailable(t *testing.T) {
	in, err := inbox.New(unavailableDB{}, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}
	called := false
	err = in.Process(t.Context(), inbox.Event{ID: id}, func(pgx.Tx) error { called = true; return nil })
	if !errors.Is(err, errUnavailable) || called {
		t.Errorf("error %v, effect called: %t", err, called)
	}
}

var errUnavailable = errors.New("connection refused")

type unavailableDB struct{}

func (unavailableDB) Begin(context.Context) (pgx.Tx, error) { return nil, errUnavailable }

// The baseline is a transaction that inserts the event id directly and applies the same effect.
func BenchmarkProcess(b *testing.B) {
	db, pool := database(b)
	db.Exec(b, `CREATE TABLE handled (event_id text COLLATE "C" PRIMARY KEY, topic text, processed_at timestamptz DEFAULT now())`)
	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		b.Fatal(err)
	}

	effect := func(tx pgx.Tx) error {
		_, err := tx.Exec(b.Context(), `INSERT INTO effects (event) VALUES ('e')`)
		return err
	}

	n := 0
	harness.Compare(b, func() error {
		return pgx.BeginFunc(b.Context(), pool, func(tx pgx.Tx) error {
			n++
			done, err := tx.Exec(b.Context(), `INSERT INTO handled (event_id, topic) VALUES ($1, $2) ON CONFLICT DO NOTHING`,
				fmt.Sprintf("%s%012x", id[:24], n), "orders")
			if err != nil {
				return err
			}
			if done.RowsAffected() == 0 {
				return nil
			}
			return effect(tx)
		})
	}, func() error {
		n++
		return in.Process(b.Context(), inbox.Event{ID: fmt.Sprintf("%s%012x", id[:24], n), Topic: "orders", Key: []byte("42")}, effect)
	})
}
