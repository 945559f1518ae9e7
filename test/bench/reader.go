package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"walrelay/internal/localdev/child"
)

// noopCommand is the subcommand that runs the no-op reader in a separate process, like the relay.
const noopCommand = "null-reader"

// noopResult is the no-op reader's JSON output.
type noopResult struct {
	Rate      float64 // rows per second, first to last
	CPU       float64 // microseconds per row
	FromStart float64 // seconds from the start of the process to the last row
	Peak      int64   // bytes
}

// noopReader reads a slot and discards the rows.
func noopReader(args []string, out io.Writer) error {
	f := flag.NewFlagSet(noopCommand, flag.ContinueOnError)
	url := f.String("url", "", "")
	slot := f.String("slot", "", "")
	rows := f.Int("rows", 0, "")
	if err := f.Parse(args); err != nil {
		return err
	}

	began := time.Now()
	before, err := child.CPU(os.Getpid())
	if err != nil {
		return err
	}

	seen, err := discard(context.Background(), *url, *slot, *rows)
	if err != nil {
		return err
	}

	after, err := child.CPU(os.Getpid())
	if err != nil {
		return err
	}

	peak, err := child.Peak(os.Getpid())
	if err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(noopResult{
		Rate: float64(seen.inserts-1) / seen.last.Sub(seen.first).Seconds(), CPU: float64((after - before).Microseconds()) / float64(seen.inserts),
		FromStart: seen.last.Sub(began).Seconds(), Peak: peak,
	})
}

// runNoop runs the no-op reader.
func (d *database) runNoop(ctx context.Context, slot string, rows int) (drainResult, error) {
	cmd := exec.CommandContext(ctx, d.self, noopCommand, "--url", d.url(), "--slot", d.slot(slot), "--rows", fmt.Sprint(rows))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return drainResult{}, fmt.Errorf("no-op reader: %w", err)
	}

	var r noopResult
	if err := json.Unmarshal(out, &r); err != nil {
		return drainResult{}, fmt.Errorf("parse the no-op reader's output: %w", err)
	}
	return drainResult{What: noopReaderName, Socket: d.socket, Rows: rows, Rate: r.Rate, CPU: r.CPU, FromStart: r.FromStart, Peak: r.Peak}, nil
}

// receive runs pg_recvlogical up to the LSN end. The rate includes process startup, because the
// time of the first row is unknown.
func (d *database) receive(ctx context.Context, slot, end string, rows int) (drainResult, error) {
	program := filepath.Join(d.pg.Binaries().Dir, "pg_recvlogical")
	if _, err := os.Stat(program); err != nil {
		program, err = exec.LookPath("pg_recvlogical")
		if err != nil {
			return drainResult{}, errNoReceiver
		}
	}

	cmd := exec.CommandContext(ctx, program, "--dbname="+d.url(), "--slot="+d.slot(slot), "--start", "--no-loop", "--endpos="+end,
		"--option=proto_version=1", "--option=publication_names="+publication, "--fsync-interval=0", "--file=/dev/null")
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return drainResult{}, fmt.Errorf("pg_recvlogical: %w\n%s", err, out)
	}

	took := time.Since(began).Seconds()
	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return drainResult{
		What: receiver, Socket: d.socket, Rows: rows, Rate: float64(rows) / took,
		CPU: float64(cpu.Microseconds()) / float64(rows), FromStart: took,
	}, nil
}

var errNoReceiver = errors.New("pg_recvlogical is not installed")

// position returns the current WAL write LSN.
func (d *database) position(ctx context.Context) (lsn string, err error) {
	if err := d.conn.QueryRow(ctx, "SELECT pg_current_wal_lsn()::text").Scan(&lsn); err != nil {
		return "", fmt.Errorf("query the current LSN: %w", err)
	}
	return lsn, nil
}
