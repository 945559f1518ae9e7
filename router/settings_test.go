package router

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

func TestHeadersFromColumns(t *testing.T) {
	cfg := defaults()
	cfg.Headers = " id , type={kind}, source=shop, at = {a}/{b} ,empty=,Content-Type={ContentType},"
	r := newRouter(t, cfg)
	for _, c := range []struct {
		columns []outbox.Value // id, kind, a, b, ContentType
		want    string
	}{
		{values("7", "Order=Paid", "1", "2", "text/plain"), "id=7 type=Order=Paid source=shop at=1/2 empty= Content-Type=text/plain"},
		{values(nil, "", nil, "2", nil), "type= source=shop empty="},
	} {
		ev := outbox.Event{Topic: []byte("t"), Columns: c.columns, Headers: []byte(`{"own": 1}`)}
		var rec Record
		if err := r.Route(&ev, &rec); err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, h := range rec.Headers[1:] { // skip event_id
			got = append(got, h.Key+"="+string(h.Value))
		}
		if want := c.want + " own=1"; strings.Join(got, " ") != want {
			t.Errorf("headers %q, want %q", got, want)
		}
	}
}

func TestPartitionAndTimestamp(t *testing.T) {
	cfg := defaults()
	cfg.Partition = "part"
	cfg.Timestamp = "at"
	r := newRouter(t, cfg)
	const zoned, number = pgtype.TimestamptzOID, pgtype.Int8OID
	for _, c := range []struct {
		part, at  any
		typ       uint32
		partition int32
		placed    bool
		timestamp string
		reason    string
	}{
		{part: "3", at: "2020-01-02 03:04:05.678901+01", typ: zoned, partition: 3, placed: true, timestamp: "2020-01-02T02:04:05.678901Z"},
		{part: "0", at: "2020-01-02 03:04:05", placed: true, timestamp: "2020-01-02T03:04:05Z"},
		{part: nil, at: nil},
		{at: "1577934245678", typ: number, timestamp: "2020-01-02T03:04:05.678Z"},
		{part: "-1", reason: `ROUTER_PARTITION: "-1" is not a partition number`},
		{part: "2147483648", reason: "is not a partition number"},
		{part: "one", reason: "is not a partition number"},
		{part: "", reason: "is not a partition number"},
		{at: "infinity", typ: zoned, reason: `ROUTER_TIMESTAMP: "infinity" is not a valid time`},
		{at: "1577934245678901", typ: number, reason: "is not a valid time in milliseconds since 1970"},
		{at: "-1", typ: number, reason: "is not a valid time in milliseconds"},
		{at: "1969-12-31", reason: "use a timestamp in 1970 or later"},
	} {
		ev := event()
		ev.Columns = values(c.part, c.at)
		ev.Columns[1].Type = c.typ
		var rec Record
		err := r.Route(&ev, &rec)
		var u *Unroutable
		if c.reason != "" {
			if !errors.As(err, &u) || !strings.Contains(u.Reason, c.reason) || rec.Topic != "" || rec.Placed {
				t.Errorf("%v %v: error %v, record %+v; want %q", c.part, c.at, err, rec, c.reason)
			}
			continue
		}

		at := ""
		if !rec.Timestamp.IsZero() {
			at = rec.Timestamp.UTC().Format(time.RFC3339Nano)
		}
		if err != nil || rec.Partition != c.partition || rec.Placed != c.placed || at != c.timestamp {
			t.Errorf("%v %v: partition %d %v, timestamp %s, error %v", c.part, c.at, rec.Partition, rec.Placed, at, err)
		}
	}
}

func TestTimestampWithoutTimeZone(t *testing.T) {
	for _, c := range []struct {
		format, at string
		typ        uint32
		want       string
	}{
		{"native", "2020-01-02 03:04:05.5", pgtype.TimestampOID, "2020-01-01T18:04:05.5Z"},
		{"cloudevents", "2020-01-02", pgtype.DateOID, "2020-01-01T15:00:00Z"},
		{"native", "2020-01-02 03:04:05+00", pgtype.TimestamptzOID, "2020-01-02T03:04:05Z"},
		{"native", "2020-01-02T03:04:05", pgtype.TextOID, "2020-01-02T03:04:05Z"},
		{"debezium", "2020-01-02 03:04:05", pgtype.TimestampOID, "2020-01-02T03:04:05Z"},
	} {
		cfg := defaults()
		cfg.Format = c.format
		cfg.Timestamp = "at"
		ev := event()
		ev.Columns = values(c.at)
		ev.Zone = time.FixedZone("Tokyo", 9*3600)
		ev.Columns[0].Type = c.typ
		var rec Record
		err := newRouter(t, cfg).Route(&ev, &rec)
		if got := rec.Timestamp.UTC().Format(time.RFC3339Nano); err != nil || got != c.want {
			t.Errorf("%s, %s: got %s, want %s: %v", c.format, c.at, got, c.want, err)
		}
	}
}

func TestParseTime(t *testing.T) {
	for text, want := range map[string]string{
		"2026-11-30 12:00:00.123456+02":    "2026-11-30T10:00:00.123456Z",
		"2026-11-30 12:00:00.1-03:30":      "2026-11-30T15:30:00.1Z",
		"1900-01-01 00:00:00+00:19:32":     "1899-12-31T23:40:28Z",
		"2026-11-30":                       "2026-11-30T00:00:00Z",
		"2026-11-30T12:00:00Z":             "2026-11-30T12:00:00Z",
		"2026-11-30T12:00:00.123456789+01": "2026-11-30T11:00:00.123456789Z",
		"2024-02-29 24:00:00":              "2024-03-01T00:00:00Z",
		"infinity":                         "", "": "", "2026-02-30": "", "2026-13-01": "", "0044-03-15 BC": "", "2026-11-30 12:00:00 ": "",
		"2026-11-30 12:00": "", "12/01/2026 10:00:00": "", "2026-11-30 12:00:00+": "", "2026-11-30 12:00:00.": "", "2026-11-30 12:00:00 CET": "",
	} {
		at, ok := parseTime([]byte(text))
		got := ""
		if ok {
			got = at.Format(time.RFC3339Nano)
		}
		if got != want {
			t.Errorf("%q is %q, want %q", text, got, want)
		}
	}
}

func TestTopicAllow(t *testing.T) {
	cfg := defaults()
	cfg.TopicAllow = "shop.order.*, *.audit"
	r := newRouter(t, cfg)
	for _, c := range []struct {
		aggregate, own any
		reason         string
	}{
		{"Order", nil, ""},
		{"Oder", nil, `topic "shop.oder.created" matches no pattern of ROUTER_TOPIC_ALLOW`},
		{"Order", "eu.audit", ""},
		{"Order", "audit", `topic "audit" matches no pattern`},
	} {
		for range 2 { // the second call hits the cache
			ev := outbox.Event{AggregateType: column(c.aggregate), EventType: []byte("created"), Topic: column(c.own)}
			err := r.Route(&ev, &Record{})
			if (err != nil) != (c.reason != "") || err != nil && !strings.Contains(err.Error(), c.reason) {
				t.Errorf("%v %v: error %v, want %q", c.aggregate, c.own, err, c.reason)
			}
		}
	}
}

// Known decides on which topic a dead letter blocks its key. "" means every topic.
func TestKnownTopicOutsideTheAllowList(t *testing.T) {
	for _, c := range []struct {
		format         string
		aggregate, own any
		want           string
	}{
		{"native", "Invoice", nil, "shop.Invoice"},
		{"cloudevents", "Invoice", nil, "shop.Invoice"},
		{"debezium", "Invoice", nil, "shop.Invoice"},
		{"debezium", "Invoice", "other", "shop.Invoice"}, // this format ignores the column
		{"native", "In voice", nil, ""},
		{"native", "Order", "other", "shop.Order"},
		{"native", "Invoice", "shop.Order", "shop.Order"},
		{"native", "Invoice", "other", ""},
		{"native", "Invoice", "shop.Invoice", ""},
		{"native", "Invoice", "not a topic", ""},
	} {
		r := newRouter(t, fromEnv(t, map[string]string{"ROUTER_FORMAT": c.format, "ROUTER_TOPIC": "shop.{aggregate_type}", "ROUTER_TOPIC_ALLOW": "shop.Order"}))
		ev := outbox.Event{AggregateType: column(c.aggregate), EventType: []byte("created"), Topic: column(c.own)}
		if got := r.Known(&ev); got != c.want {
			t.Errorf("%v: known topic %q", c, got)
		}

		var rec Record
		if err := r.Route(&ev, &rec); (err == nil) != (c.own == "shop.Order") {
			t.Errorf("%v: after Known, Route returns topic %q and error %v", c, rec.Topic, err)
		}
	}
}

func TestNoRouteLeadsToTheCheckpointTopic(t *testing.T) {
	const name, want = "walrelay.checkpoints", "is reserved for the relay's checkpoints"
	for _, c := range []struct {
		env            map[string]string
		aggregate, own any
	}{
		{nil, "Order", name},
		{nil, "Order", "walrelay_checkpoints"}, // Kafka would then refuse to create the other
		{map[string]string{"ROUTER_TOPIC_ALLOW": "walrelay.*"}, "Order", name},
		{map[string]string{"ROUTER_TOPIC": name}, "Order", nil},
		{map[string]string{"ROUTER_TOPIC": "{service}.checkpoints", "ROUTER_SERVICE": "walrelay"}, "Order", nil},
		{map[string]string{"ROUTER_TOPIC": "walrelay.{aggregate}"}, "Checkpoints", nil},
		{map[string]string{"ROUTER_TOPIC_MAP": "order=" + name}, "Order", nil},
		{map[string]string{"ROUTER_TOPIC": "shop.{1}", "ROUTER_TOPIC_REGEX": "(Order)"}, name, nil},
		{map[string]string{"ROUTER_FORMAT": "debezium", "ROUTER_TOPIC_RENAME": ".*=>" + name}, "Order", nil},
	} {
		r, err := New(fromEnv(t, c.env), "shop")
		if err == nil {
			err = r.Route(&outbox.Event{AggregateType: column(c.aggregate), EventType: []byte("created"), Topic: column(c.own)}, &Record{})
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: error %v, want %q", c, err, want)
		}
	}
}

func TestNoRowNamesAnInternalTopicOfKafka(t *testing.T) {
	r, err := New(fromEnv(t, nil), "shop")
	if err != nil {
		t.Fatal(err)
	}

	for name, reserved := range map[string]bool{
		"__consumer_offsets": true, "__transaction_state": true, "__share_group_state": true, "__cluster_metadata": true,
		"__remote_log_metadata": true, "__consumer.offsets": true, "._transaction_state": true,
		"__orders": false, "consumer_offsets": false, "__consumer_offsets2": false,
	} {
		err := r.Route(&outbox.Event{AggregateType: []byte("Order"), EventType: []byte("created"), Topic: []byte(name)}, &Record{})
		if (err != nil) != reserved || (reserved && !strings.Contains(err.Error(), "is reserved by Kafka")) {
			t.Errorf("%s: error %v, want reserved: %t", name, err, reserved)
		}
	}
}

func TestValidateColumnAndAllowSettings(t *testing.T) {
	for _, c := range []struct {
		env  map[string]string
		want string // substring of the only error
	}{
		{map[string]string{"ROUTER_HEADERS": "a={b"}, "ROUTER_HEADERS: unbalanced braces"},
		{map[string]string{"ROUTER_HEADERS": "={b}"}, "has no name"},
		{map[string]string{"ROUTER_HEADERS": "{b}"}, `ROUTER_HEADERS: entry "{b}" has no name`},
		{map[string]string{"ROUTER_HEADERS": "a={}"}, `ROUTER_HEADERS: "" is not a column reference`},
		{map[string]string{"ROUTER_HEADERS": "a,b=1,a=2"}, `ROUTER_HEADERS has "a" twice`},
		{map[string]string{"ROUTER_PARTITION": "a."}, `ROUTER_PARTITION: "a." is not a column reference`},
		{map[string]string{"ROUTER_TOPIC_ALLOW": "orders.[a"}, `ROUTER_TOPIC_ALLOW: "orders.[a" is not a valid topic pattern`},
		{map[string]string{"ROUTER_TOPIC_ALLOW": "{service}.*"}, "is not a valid topic pattern"},
		{map[string]string{"ROUTER_TOPIC_ALLOW": "orders", "ROUTER_TOPIC_MAP": "order=oders"}, "ROUTER_TOPIC_MAP sends order to oders, which matches no pattern"},
		{map[string]string{"ROUTER_TOPIC_ALLOW": "orders", "ROUTER_TOPIC": "oders"}, "ROUTER_TOPIC is oders, which matches no pattern"},
	} {
		cfg := fromEnv(t, c.env)
		errs := cfg.Validate()
		if len(errs) != 1 || !strings.Contains(errs[0].Error(), c.want) {
			t.Errorf("%v: errors %v, want %q", c.env, errs, c.want)
		}
	}
}
