// Package compat checks ROUTER_FORMAT=debezium against recordings of Debezium's outbox event
// router. The same rows must produce the same records, except for the differences listed in
// docs/migrate/from-debezium.md.
package compat

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/caarlos0/env/v11"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/router"
)

// result is the outcome of comparing one recorded Debezium statement with the relay's output.
type result string

const (
	equal     result = "equal"
	nothing   result = "no insert, no record"
	different result = "different on purpose"
	stopped   result = "Debezium stopped here"
)

func TestRecordings(t *testing.T) {
	lines := readRecordings(t)
	failed := make(map[string]string) // task failure by configuration name
	for _, l := range lines {
		for _, state := range l.TaskState {
			if state.State == "FAILED" {
				failed[l.Config] = state.Trace
			}
		}
	}

	partitions := partitionCount(lines)
	page, err := os.ReadFile("../../docs/migrate/from-debezium.md")
	if err != nil {
		t.Fatal(err)
	}

	counts := make(map[result]int)
	reasons := make(map[string]int)
	for _, l := range lines {
		if l.TaskState != nil {
			continue
		}

		outcome, reason, err := compare(&l, failed[l.Config], partitions)
		if err != nil {
			t.Errorf("%s %s: %v\n\tstatement %s", l.at, l.Config, err, l.Statement)
			continue
		}

		counts[outcome]++
		if reason != "" {
			reasons[reason]++
			if !bytes.Contains(page, []byte(reason)) {
				t.Errorf("%s %s: the page on formats does not list the difference %q", l.at, l.Config, reason)
			}
		}
	}

	for _, outcome := range []result{equal, nothing, different, stopped} {
		t.Logf("%4d %s", counts[outcome], outcome)
	}

	for _, reason := range slices.Sorted(maps.Keys(reasons)) {
		t.Logf("%4d    %s", reasons[reason], reason)
	}
	if counts[equal] == 0 {
		t.Error("no record was compared")
	}
}

// compare routes a line's row and compares the record. reason identifies an intended difference.
func compare(l *line, failure string, partitions int) (outcome result, reason string, err error) {
	if !strings.HasPrefix(strings.ToLower(strings.TrimSpace(l.Statement)), "insert") {
		if len(l.Records) > 0 {
			return "", "", fmt.Errorf("a statement that inserts nothing gave %d records", len(l.Records))
		}
		return nothing, "", nil
	}
	if len(l.Records) == 0 && failure == "" {
		return "", "", fmt.Errorf("the row gave no record, and the task ran on")
	}
	if len(l.Records) > 1 {
		return "", "", fmt.Errorf("the row gave %d records", len(l.Records))
	}

	rec, err := route(l)
	if len(l.Records) == 0 {
		if _, unknown := errors.AsType[*unknownProperty](err); unknown {
			return "", "", err
		}
		return stopped, "", nil // Debezium failed, so either a record or a routing error is acceptable
	}
	if err != nil {
		return "", "", err
	}

	want := l.Records[0]
	want.Headers = slices.DeleteFunc(slices.Clone(want.Headers), func(h header) bool { return strings.HasPrefix(h.Name, "__debezium.context.") })
	problems := diff(rec, &want, partitions)
	if len(problems) == 0 {
		return equal, "", nil
	}
	if reason = intendedDifference(l, rec, &want, partitions); reason != "" {
		return different, reason, nil
	}
	return "", "", fmt.Errorf("%s", strings.Join(problems, "\n\t"))
}

// route builds the record for a line's row, using settings equivalent to its connector's.
func route(l *line) (*router.Record, error) {
	columns := parseTable(l.Table)
	vars, err := settings(l, columns)
	if err != nil {
		return nil, err
	}

	var cfg struct {
		Router router.Config
		Outbox outbox.Config
	}
	if err := env.ParseWithOptions(&cfg, env.Options{Environment: vars}); err != nil {
		return nil, err
	}

	r, err := router.New(cfg.Router, "shop")
	if err != nil {
		return nil, err
	}

	requested := r.Columns()
	for _, name := range requested {
		if !slices.ContainsFunc(columns, func(c column) bool { return c.name == name }) {
			if err := r.Missing(name); err != nil {
				return nil, err
			}
		}
	}

	ev, err := event(l, columns, cfg.Outbox.Columns, requested)
	if err != nil {
		return nil, err
	}
	rec := new(router.Record)
	return rec, r.Route(ev, rec)
}

// diff lists the differences from the recorded record.
func diff(got *router.Record, want *record, partitions int) []string {
	var problems []string
	report := func(what string, got, want any) {
		problems = append(problems, fmt.Sprintf("%s\n\t\tgot  %v\n\t\twant %v", what, got, want))
	}

	same := func(what string, got, want []byte) {
		if !bytes.Equal(got, want) || (got == nil) != (want == nil) {
			report(what, shown(got), shown(want))
		}
	}
	if got.Topic != want.Topic {
		report("topic", got.Topic, want.Topic)
	}

	same("key", got.Key, content(want.Key, want.KeyB64))
	same("value", got.Value, content(want.Value, want.ValueB64))
	if len(got.Headers) != len(want.Headers) {
		report("number of headers", len(got.Headers), len(want.Headers))
	}

	for i := range min(len(got.Headers), len(want.Headers)) {
		if got.Headers[i].Key != want.Headers[i].Name {
			report("name of a header", got.Headers[i].Key, want.Headers[i].Name)
		}
		same("header "+want.Headers[i].Name, got.Headers[i].Value, content(want.Headers[i].Value, want.Headers[i].ValueB64))
	}

	if !got.Timestamp.IsZero() && got.Timestamp.UnixMilli() != want.Timestamp {
		report("timestamp", got.Timestamp.UnixMilli(), want.Timestamp)
	}
	if got.Placed || got.Key != nil {
		partition := got.Partition
		if !got.Placed {
			partition = byKey(got.Key, partitions)
		}
		if partition != want.Partition {
			report("partition", partition, want.Partition)
		}
	}
	return problems
}

func shown(b []byte) string {
	if b == nil {
		return "null"
	}
	return fmt.Sprintf("%q", b)
}

// byKey returns the partition that Kafka's default partitioner chooses for a key.
func byKey(key []byte, partitions int) int32 {
	return int32(kgo.StickyKeyPartitioner(nil).ForTopic("").Partition(&kgo.Record{Key: key}, partitions))
}

// partitionCount infers the smallest partition count consistent with all recorded keys.
func partitionCount(lines []line) int {
	for n := 1; n < 1000; n++ {
		if !slices.ContainsFunc(lines, func(l line) bool {
			placed := strings.Contains(fmt.Sprint(l.Connector), ":partition")
			return !placed && slices.ContainsFunc(l.Records, func(r record) bool {
				key := content(r.Key, r.KeyB64)
				return key != nil && byKey(key, n) != r.Partition
			})
		}) {
			return n
		}
	}
	return 1
}
