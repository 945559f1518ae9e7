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

// journal keeps the first and last log lines of all relays in a scenario, and their reports of lost events. The checker
// compares those reports with the facts, and takes no fact from them.
type journal struct {
	mu          sync.Mutex
	first, last [][]byte
	left        int // number of lines dropped between first and last
	ranges      []loggedRange
	stateless   bool // a relay has warned that it cannot detect gaps
	kafkaLoss   bool // a relay has reported that Kafka lost records
	deleted     []deletedRow
}

const (
	firstLines = 150
	lastLines  = 40
)

func (j *journal) add(line []byte) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if r := parseRange(line); r.report != unreported {
		j.ranges = append(j.ranges, r)
	}

	j.stateless = j.stateless || bytes.Contains(line, []byte("gaps cannot be detected"))
	j.kafkaLoss = j.kafkaLoss || bytes.Contains(line, []byte("kafka lost acknowledged records"))
	if m := deletedReport.FindSubmatch(line); m != nil {
		n, _ := strconv.Atoi(string(m[1])) // the pattern admits only digits
		row, err := strconv.Unquote(string(m[2]))
		if err != nil { // slog quotes a value only if necessary
			row = string(m[2])
		}
		j.deleted = append(j.deleted, deletedRow{process: n, row: row, at: time.Now()})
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

// report is how clearly a relay has logged that events are missing.
type report uint8

const (
	unreported report = iota
	reportedUnverified
	reportedGap
	reportedIncomplete
)

func (r report) String() string {
	return [...]string{"nothing", "an unverified range", "a gap", "a gap with recovery=incomplete"}[r]
}

type loggedRange struct {
	from, to pglogrepl.LSN
	report   report
}

// logAttribute matches a key and its value. It consumes a quoted value whole, so that no text in a message passes for a key.
var logAttribute = regexp.MustCompile(`(\w+)=("(?:[^"\\]|\\.)*"|\S*)`)

// parseRange recognizes a report by its keys, whatever its message. A range of a slot is a gap if it has a recovery, and
// otherwise unverified. The ranges without a slot warn of a changed publication or of duplicates.
func parseRange(line []byte) loggedRange {
	if !bytes.Contains(line, []byte("from_lsn=")) {
		return loggedRange{}
	}

	values := make(map[string]string)
	for _, m := range logAttribute.FindAllStringSubmatch(string(line), -1) {
		values[m[1]] = m[2]
	}

	from, fromErr := pglogrepl.ParseLSN(values["from_lsn"])
	to, toErr := pglogrepl.ParseLSN(values["to_lsn"])
	switch {
	case fromErr != nil, toErr != nil, values["slot"] == "":
		return loggedRange{}
	case values["recovery"] == "":
		return loggedRange{from: from, to: to, report: reportedUnverified}
	case values["recovery"] == "incomplete":
		return loggedRange{from: from, to: to, report: reportedIncomplete}
	}
	return loggedRange{from: from, to: to, report: reportedGap}
}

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

// report returns the clearest report of a range that includes the commit LSN.
func (j *journal) report(commit pglogrepl.LSN) (clearest report) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, r := range j.ranges {
		if r.from <= commit && commit <= r.to {
			clearest = max(clearest, r.report)
		}
	}
	return clearest
}

func (j *journal) warnedOfGaps() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.stateless
}

func (j *journal) reportedKafkaLoss() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.kafkaLoss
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
