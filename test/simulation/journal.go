package simulation

import (
	"bytes"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
)

// journal keeps the first and last log lines of all relays in a scenario.
type journal struct {
	mu          sync.Mutex
	first, last [][]byte
	left        int                // number of lines dropped between first and last
	gaps        [][2]pglogrepl.LSN // WAL ranges that relays logged as lost
	ranges      [][2]pglogrepl.LSN // the same, and those logged as unverified
	deleted     []deletedRow
	woken       int // temporary slots that began to stream
}

const (
	firstLines = 150
	lastLines  = 40
)

func (j *journal) add(line []byte) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if m := gapReport.FindSubmatch(line); m != nil {
		from, _ := pglogrepl.ParseLSN(string(m[2]))
		to, _ := pglogrepl.ParseLSN(string(m[3]))
		j.ranges = append(j.ranges, [2]pglogrepl.LSN{from, to})
		if string(m[1]) == "WAL gap" {
			j.gaps = append(j.gaps, [2]pglogrepl.LSN{from, to})
		}
	}
	if m := deletedReport.FindSubmatch(line); m != nil {
		n, _ := strconv.Atoi(string(m[1])) // the pattern admits only digits
		row, err := strconv.Unquote(string(m[2]))
		if err != nil { // slog quotes a value only if necessary
			row = string(m[2])
		}
		j.deleted = append(j.deleted, deletedRow{n, row, time.Now()})
	}
	if bytes.Contains(line, []byte("waking pooled tables from the WAL")) {
		j.woken++
	}
	if len(j.first) < firstLines {
		j.first = append(j.first, line)
		return
	}
	if len(j.last) == lastLines {
		j.last = append(j.last[:0], j.last[1:]...)
		j.left++
	}
	j.last = append(j.last, line)
}

var gapReport = regexp.MustCompile(`msg="(WAL gap|unverified WAL range).* from_lsn=(\w+/\w+) to_lsn=(\w+/\w+)`)

// deletedRow is the report of a pooled table that a row was deleted before a poll read it.
type deletedRow struct {
	process int
	row     string
	at      time.Time
}

var deletedReport = regexp.MustCompile(`(?m)^\[(\d+)\] .* msg="events are lost: the application deleted.* row=(.*?) remedy=`)

func (j *journal) deletedRows() []deletedRow {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.deleted)
}

func (j *journal) wakeSlots() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.woken
}

// reportedGap reports whether a relay logged a WAL gap that includes the commit LSN.
func (j *journal) reportedGap(commit pglogrepl.LSN) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.gaps, func(g [2]pglogrepl.LSN) bool { return g[0] <= commit && commit <= g[1] })
}

// reportedRange is like reportedGap, but also accepts a warning about an unverified range.
func (j *journal) reportedRange(commit pglogrepl.LSN) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.ranges, func(g [2]pglogrepl.LSN) bool { return g[0] <= commit && commit <= g[1] })
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := string(bytes.Join(j.first, nil))
	if j.left > 0 {
		s += fmt.Sprintf("... %d lines ...\n", j.left)
	}
	return s + string(bytes.Join(j.last, nil))
}

// prefixed adds a prefix to each line written to a journal.
type prefixed struct {
	to     *journal
	prefix string
}

func (p *prefixed) Write(line []byte) (int, error) {
	p.to.add(append([]byte(p.prefix), line...))
	return len(line), nil
}

// shortTime formats log times as seconds since the start of the synctest bubble.
func shortTime(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.TimeKey {
		return slog.String("t", fmt.Sprintf("%.3fs", a.Value.Time().Sub(bubbleStart).Seconds()))
	}
	return a
}

var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
