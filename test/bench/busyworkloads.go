package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	busyTemplate = "busy_template"

	// The tables have no index, so that a statement writes rows as fast as it can, which is the worst
	// case for a walsender.
	bulkColumns = "(id bigint, amount integer, note text)"

	pgbenchScale   = "10"
	pgbenchClients = "16"
)

// busyWorkload is work on tables outside the publication.
type busyWorkload struct {
	name    string
	filled  bool                                    // needs the table bulk with --busy-rows rows
	prepare func(*busyTrial, context.Context) error // runs before the slot is created; may be nil
	run     func(*busyTrial, context.Context) error
}

func busyWorkloads() []busyWorkload {
	statement := func(sql string) func(*busyTrial, context.Context) error {
		return func(t *busyTrial, ctx context.Context) error { return execute(ctx, t.adminURL(), sql) }
	}
	return []busyWorkload{
		bulkInsert(),
		{name: "update", filled: true, run: statement("UPDATE bulk SET amount = amount + 1")},
		{name: "delete", filled: true, run: statement("DELETE FROM bulk")},
		{name: "copy", prepare: (*busyTrial).prepareCopy, run: (*busyTrial).copyRows},
		{name: "rewrite", filled: true, run: statement("ALTER TABLE bulk ALTER COLUMN amount TYPE bigint")},
		{name: "pgbench", prepare: (*busyTrial).preparePgbench, run: (*busyTrial).runPgbench},
		{name: "restart", prepare: (*busyTrial).createTable, run: (*busyTrial).insertAndRestart}, // last, because it discards the warm JVM
	}
}

func bulkInsert() busyWorkload {
	return busyWorkload{name: "insert", prepare: (*busyTrial).createTable, run: (*busyTrial).insertRows}
}

func busyWorkloadNames() (names []string) {
	for _, w := range busyWorkloads() {
		names = append(names, w.name)
	}
	return names
}

// bulkRows returns a query for the rows of the table bulk with the given range of ids.
func bulkRows(first, last int) string {
	return fmt.Sprintf("SELECT n, n %% 1000, 'imported from the old system ' || n FROM generate_series(%d, %d) n", first, last)
}

// createBusyTemplate creates the database that the trials copy if they need a filled table. The rows
// are frozen, so that no trial has to set hint bits.
func (b *bench) createBusyTemplate(ctx context.Context) error {
	if err := execute(ctx, b.pg.SocketURL("postgres"), "CREATE DATABASE "+busyTemplate); err != nil {
		return err
	}
	return execute(ctx, b.pg.SocketURL(busyTemplate),
		"CREATE TABLE bulk "+bulkColumns, "INSERT INTO bulk "+bulkRows(1, b.busyRows), "VACUUM (FREEZE, ANALYZE) bulk")
}

func (t *busyTrial) createTable(ctx context.Context) error {
	return execute(ctx, t.adminURL(), "CREATE TABLE bulk "+bulkColumns)
}

func (t *busyTrial) insertRows(ctx context.Context) error {
	return execute(ctx, t.adminURL(), "INSERT INTO bulk "+bulkRows(1, t.busyRows))
}

func (b *bench) copyPath() string { return filepath.Join(b.folder.Path, "bulk.copy") }

// prepareCopy creates the table and, in the first trial, the file to import.
func (t *busyTrial) prepareCopy(ctx context.Context) error {
	if _, err := t.conn.Exec(ctx, "CREATE TABLE bulk "+bulkColumns); err != nil {
		return fmt.Errorf("create the table: %w", err)
	}
	if _, err := os.Stat(t.copyPath()); err == nil {
		return nil
	}

	file, err := os.Create(t.copyPath())
	if err != nil {
		return err
	}
	buffered := bufio.NewWriter(file)
	_, err = t.conn.PgConn().CopyTo(ctx, buffered, "COPY ("+bulkRows(1, t.busyRows)+") TO STDOUT")
	if err := errors.Join(err, buffered.Flush(), file.Sync(), file.Close()); err != nil {
		return errors.Join(fmt.Errorf("write the file to import: %w", err), os.Remove(t.copyPath()))
	}
	return nil
}

func (t *busyTrial) copyRows(ctx context.Context) error {
	file, err := os.Open(t.copyPath())
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := t.conn.PgConn().CopyFrom(ctx, file, "COPY bulk FROM STDIN"); err != nil {
		return fmt.Errorf("import the file: %w", err)
	}
	return nil
}

func (t *busyTrial) pgbench(ctx context.Context, args ...string) ([]byte, error) {
	program, err := exec.LookPath(filepath.Join(t.binaries.Dir, "pgbench"))
	if err != nil {
		program = "pgbench" // some installations have only the server's programs, so search PATH
	}

	cmd := exec.CommandContext(ctx, program, append(args, t.adminURL())...)
	cmd.Env = minimalEnv(os.Environ())
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("run pgbench: %w\n%s", err, out)
	}
	return out, nil
}

func (t *busyTrial) preparePgbench(ctx context.Context) error {
	_, err := t.pgbench(ctx, "--initialize", "--quiet", "--scale", pgbenchScale)
	return err
}

// runPgbench runs the built-in TPC-B script without a rate limit.
func (t *busyTrial) runPgbench(ctx context.Context) error {
	out, err := t.pgbench(ctx, "--no-vacuum", "--client", pgbenchClients, "--jobs", "2", "--time", strconv.Itoa(int(t.duration.Seconds())))
	if err != nil {
		return err
	}

	match := regexp.MustCompile(`tps = ([0-9.]+)`).FindSubmatch(out)
	if match == nil {
		return fmt.Errorf("pgbench reported no rate:\n%s", out)
	}

	tps, err := strconv.ParseFloat(string(match[1]), 64)
	if err == nil {
		t.record("throughput", tps, "transactions/s")
	}
	return err
}

// insertAndRestart restarts the peer after half of a transaction's rows. The transaction does not wait
// for the restart, so it is the same for every peer.
func (t *busyTrial) insertAndRestart(ctx context.Context) error {
	half := t.busyRows / 2
	err := pgx.BeginFunc(ctx, t.conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO bulk "+bulkRows(1, half)); err != nil {
			return err
		}
		t.restarting.Go(func() error { return t.restart(ctx) })
		_, err := tx.Exec(ctx, "INSERT INTO bulk "+bulkRows(half+1, t.busyRows))
		return err
	})
	if err != nil {
		return fmt.Errorf("insert the rows: %w", err)
	}
	return nil
}

// restart sends SIGTERM, and starts a new process as soon as the old one has exited.
func (t *busyTrial) restart(ctx context.Context) error {
	began := time.Now()
	if err := t.proc.Stop(syscall.SIGTERM, stopLimit); err != nil {
		return err
	}
	if t.launch.other == nil { // a JVM exits with code 143
		if err := t.proc.exitError(); err != nil {
			return err
		}
	}

	t.record("SIGTERM to exit", time.Since(began).Seconds(), "s")
	again := t.launch
	again.name = again.slot + "_again"
	proc, err := t.start(ctx, again)
	if err == nil {
		t.proc = proc
	}
	return err
}
