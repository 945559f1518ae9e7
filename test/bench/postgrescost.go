package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"walrelay/internal/localdev/child"
)

// postgresCost is what the server has consumed since it started.
type postgresCost struct {
	cpu time.Duration // of all its processes, including those that have exited; zero without /proc
	wal int64         // bytes
}

func (d *database) cost(ctx context.Context) (c postgresCost, err error) {
	if err := d.conn.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&c.wal); err != nil {
		return c, fmt.Errorf("read the WAL position: %w", err)
	}
	c.cpu, err = familyCPU(d.pg.Pid())
	return c, err
}

// perEvent returns the CPU microseconds and WAL bytes per event since before.
func (c postgresCost) perEvent(before postgresCost, events int) (cpu, wal float64) {
	return float64((c.cpu - before.cpu).Microseconds()) / float64(events), float64(c.wal-before.wal) / float64(events)
}

// familyCPU returns the CPU time of a process and of its children, whether running or reaped.
func familyCPU(pid int) (time.Duration, error) {
	for {
		paths, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
		if len(paths) == 0 {
			return 0, nil
		}

		before, err := readStat(pid)
		if err != nil {
			return 0, err
		}

		total := before.reapedCPU
		for _, path := range paths {
			other, _ := strconv.Atoi(filepath.Base(path))
			if s, err := readStat(other); err == nil && (other == pid || s.parent == pid) {
				cpu, _ := child.CPU(other) // fails only if the child has been reaped, which is detected below
				total += cpu
			}
		}

		// A child that was reaped during the scan may be missing from the total.
		after, err := readStat(pid)
		if err != nil {
			return total, err
		}
		if after == before {
			return total, nil
		}
	}
}

// processStat holds fields of /proc/PID/stat.
type processStat struct {
	parent    int
	reapedCPU time.Duration // of the children that the process has waited for
}

func readStat(pid int) (s processStat, err error) {
	const tick = 10 * time.Millisecond // USER_HZ is 100
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return s, err
	}

	// The fields after the command name, which may contain spaces, start with number 3 of proc_pid_stat(5).
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) < 15 {
		return s, fmt.Errorf("the status of process %d has only %d fields", pid, len(fields))
	}

	var user, system time.Duration
	if _, err := fmt.Sscan(fields[1]+" "+fields[13]+" "+fields[14], &s.parent, &user, &system); err != nil {
		return s, fmt.Errorf("parse the status of process %d: %w", pid, err)
	}
	s.reapedCPU = (user + system) * tick
	return s, nil
}
