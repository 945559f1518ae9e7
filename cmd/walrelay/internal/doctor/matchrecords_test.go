package doctor

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// Rows and records are written as topic/key/value, newest first. A row's event type is the first letter of its value.
func TestPairsOfRowsAndRecords(t *testing.T) {
	now := time.Now()
	parse := func(text string, at time.Time) record {
		parts := strings.Split(text, "/")
		return record{topic: parts[0], key: datumOf([]byte(parts[1])), value: datumOf([]byte(parts[2])), time: at}
	}

	for _, c := range []struct {
		name, rows, records string
		compacted, unmarked bool
		shared              bool      // the records were read before the rows
		since               time.Time // of topic a
		want                string
	}{
		{name: "equal", rows: "a/1/x2 a/1/x1", records: "a/1/x2 a/1/x1", want: "1/x2=a/1/x2 1/x1=a/1/x1"},
		{name: "another key", rows: "a/1/x1", records: "a/9/x1", want: "1/x1=a/9/x1"},
		{name: "another value", rows: "a/1/y1 a/1/x1", records: "a/1/z a/1/x1", want: "1/x1=a/1/x1 1/y1~a/1/z"},
		{name: "another topic", rows: "a/1/y1 b/1/x1", records: "b/1/y1 b/1/x1", want: "1/x1=b/1/x1 1/y1~b/1/y1"},
		{name: "also on another topic", rows: "a/1/x1", records: "b/1/x1 a/1/x1", want: "1/x1=a/1/x1"},
		{name: "equal rows", rows: "a/1/x a/1/x", records: "a/1/x", want: "1/x~a/1/x"},
		{name: "a common value", rows: "a/1/x a/2/x", records: "a/3/x a/1/x a/2/x", want: "1/x=a/1/x 2/x=a/2/x"},
		{name: "missing", rows: "a/3/x3 a/2/x2 a/1/x1", records: "a/3/x3 a/1/x1", want: "3/x3=a/3/x3 1/x1=a/1/x1 x2?"},
		{name: "older than the topic", rows: "a/2/x2 a/1/x1", records: "a/2/x2", want: "2/x2=a/2/x2"},
		{name: "only the oldest differs", rows: "a/2/x2 a/1/x1", records: "a/2/x2 a/1/z", want: "2/x2=a/2/x2 1/x1~a/1/z"},
		{name: "a duplicate is no other row's record", rows: "a/1/x2 a/1/x1", records: "a/1/x2 a/1/x2", want: "1/x2~a/1/x2"},
		{name: "sent after the topic was read for another table", rows: "a/2/x2 a/1/x1", records: "a/1/x1", shared: true, want: "1/x1=a/1/x1"},
		{name: "no mark", rows: "a/2/x2 a/1/x1", records: "a/1/x1", unmarked: true, want: "1/x1=a/1/x1"},
		{name: "compacted", rows: "a/1/y1 a/1/x1", records: "a/1/y1", compacted: true, want: "1/y1=a/1/y1"},
		{name: "expired", rows: "a/1/y1 a/1/x1", records: "a/1/y1", since: now, want: "1/y1=a/1/y1"},
		{name: "after the expired ones", rows: "a/1/y1 a/1/x1", records: "a/1/y1", since: now.Add(-time.Hour), want: "1/y1=a/1/y1 x1?"},
		{name: "no value matches in a long topic", rows: "a/1/x1 a/2/x2", records: "a/1/z", since: now, want: "1/x1~a/1/z"},
	} {
		m := matcher{sampled: now.Add(time.Second), found: make(map[*sampledRow]bool), taken: make(map[*record]bool)}
		m.read = m.sampled
		if c.shared {
			m.read = now
		}
		if !c.since.IsZero() {
			m.completeSince = map[string]time.Time{"a": c.since}
		}
		for text := range strings.FieldsSeq(c.rows) {
			r := parse(text, now.Add(-time.Second))
			m.rows = append(m.rows, sampledRow{record: r, eventType: r.value.head[:1], published: !c.unmarked, kept: c.unmarked})
		}
		for text := range strings.FieldsSeq(c.records) {
			m.records = append(m.records, new(parse(text, now)))
		}

		m.pairByValue()
		missing := m.pairRemaining(&recordSample{retainsAll: map[string]bool{"a": !c.compacted, "b": true}})

		var got []string
		for _, p := range m.pairs {
			relation := map[bool]string{true: "=", false: "~"}[p.certain]
			got = append(got, fmt.Sprintf("%s/%s%s%s/%s/%s", p.row.key.head, p.row.value.head, relation, p.record.topic, p.record.key.head, p.record.value.head))
		}
		for _, p := range missing {
			got = append(got, p.row.value.head+"?")
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %s", c.name, got, c.want)
		}
	}
}

// Rows with equal keys and values may be paired with each other's records.
func TestHeadersOfUncertainPairs(t *testing.T) {
	c := checker{sampled: time.Now()}
	with := func(value string) record { return record{headers: map[string][]datum{"h": {datumOf([]byte(value))}}} }
	for values, want := range map[string]int{"1=2 2=3": 0, "[1]=1 [2]=2": 2, "1.10=1.1": 1, "[1.10]=[1.1]": 0} {
		var pairs []pair
		for both := range strings.FieldsSeq(values) {
			ours, theirs, _ := strings.Cut(both, "=")
			pairs = append(pairs, pair{row: &sampledRow{record: with(ours), published: true}, record: new(with(theirs))})
		}
		if got := len(c.differInHeader("h", pairs)); got != want {
			t.Errorf("%s: %d pairs differ, want %d", values, got, want)
		}
	}
}

func TestSimilarTopic(t *testing.T) {
	topics := []string{"billing.invoice.sent", "prod.shop.payments", "shop-order-created", "users"}
	for name, want := range map[string]string{
		"shop.order.created": "shop-order-created", "shop.orders.created": "shop-order-created", "shop.payments": "prod.shop.payments", "User": "users",
		"shop.parcel.scanned": "", "orders": "",
	} {
		if got := similarTopic(name, topics); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
