package router

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"
)

func routeLimited(t *testing.T, cfg Config, limit int, payload string) (rec Record, err error) {
	t.Helper()
	cfg.Format = formatDebezium
	cfg.ExpandJSON = "true"
	r := newRouter(t, cfg)
	r.LimitExpansion(limit)

	ev := event()
	ev.Payload = []byte(payload)
	ev.PayloadType = pgtype.JSONOID
	err = r.Route(&ev, &rec)
	return rec, err
}

// Without a limit, each of these payloads of at most 60 kB takes more than 80 MB.
func TestExpansionStopsAtTheLimit(t *testing.T) {
	long := `"` + strings.Repeat("n", 20_000) + `"`
	fields := func(value string) string {
		var all []string
		for i := range 4100 {
			all = append(all, fmt.Sprintf(`"%d":%s`, i, value))
		}
		return "{" + strings.Join(all, ",") + "}"
	}

	deep := strings.Repeat(`{"a":`, 9000) + "1" + strings.Repeat("}", 9000)
	for name, c := range map[string]struct {
		cfg      Config
		payload  string
		tooLarge bool
	}{
		"deep schema":                {Config{ValueConverter: "json-schema"}, deep, true},
		"deep schema in envelope":    {Config{ValueConverter: "json-schema", Envelope: "version=1"}, deep, true},
		"long name above structs":    {Config{ValueConverter: "json-schema"}, "{" + long + ":" + fields("{}") + "}", true},
		"long name above scalars":    {Config{ValueConverter: "json-schema"}, "{" + long + ":" + fields("1") + "}", false},
		"field that elements lack":   {Config{ValueConverter: "json"}, `{"a":[{` + long + ":1}" + strings.Repeat(",{}", 5000) + "]}", true},
		"deep, but without a schema": {Config{ValueConverter: "json"}, deep, false},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		rec, err := routeLimited(t, c.cfg, 1<<20, c.payload)
		runtime.ReadMemStats(&after)

		rejection, rejected := errors.AsType[*ExpansionError](err)
		switch {
		case !c.tooLarge && err != nil:
			t.Errorf("%s: %v", name, err)
		case c.tooLarge && (!rejected || rejection.Topic == "" || rec.Value != nil):
			t.Errorf("%s: error %v and a value of %d bytes, want an ExpansionError with the topic", name, err, len(rec.Value))
		}
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 32<<20 {
			t.Errorf("%s: allocated %d MiB", name, allocated>>20)
		}
	}
}

// Wherever the limit falls, the value is complete or there is none.
func TestLimitNeverTruncatesAValue(t *testing.T) {
	const payload = `{"a":{"b":[{"c":1},{"d":{"e":[[{"f":{}}]]}},{}]},"g":null}`
	for _, converter := range []string{"string", "json", "json-schema"} {
		for _, envelope := range []string{"", "version=1"} {
			cfg := Config{ValueConverter: converter, Envelope: envelope}
			whole, err := routeLimited(t, cfg, 1<<20, payload)
			if err != nil {
				t.Fatal(err)
			}

			for limit := 1; limit <= len(whole.Value); limit++ {
				rec, err := routeLimited(t, cfg, limit, payload)
				if fits := limit == len(whole.Value); fits != (err == nil) || fits != bytes.Equal(rec.Value, whole.Value) {
					t.Fatalf("%s, limit %d of %d: error %v, value %s", converter, limit, len(whole.Value), err, rec.Value)
				}
			}
		}
	}
}
