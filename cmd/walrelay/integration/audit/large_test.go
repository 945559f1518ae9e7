//go:build linux

package audit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/internal/localdev/child"
	"walrelay/test/integration/fixture"
)

// envEvents overrides the number of events.
const envEvents = "WALRELAY_AUDIT_EVENTS"

func TestMemoryIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("publishes many events")
	}

	events := 20_000
	if text := os.Getenv(envEvents); text != "" {
		var err error
		if events, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}

	// With zstd, a fetch decompresses to many times its size, which stresses the memory limit.
	f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "zstd"))
	began := time.Now()
	relay := f.Relay(t).Ready(t)

	const piece = 50_000
	for left := events; left > 0; left -= piece {
		f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
			SELECT 'Order', 'k' || n %% 10000, 'OrderPlaced', jsonb_build_object('n', n, 'pad', repeat(md5(n::text), CASE WHEN n <= 2000 THEN 1500 ELSE 8 END)) `+
			`FROM generate_series(1, %d) n`, min(left, piece)))
	}
	f.DB.Eventually(fixture.Within(t, 10*time.Minute), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	relay.Stop(t)
	t.Logf("published within %v", time.Since(began).Round(time.Second))

	began = time.Now()
	read := consume(t, f, events)
	t.Logf("a consumer reads %d records in %v", read, time.Since(began).Round(time.Millisecond))

	cmd := exec.CommandContext(t.Context(), fixture.Build(t), "audit", "--json")
	// Clear GOGC, which make test sets for the compiler, so that it does not affect the audit.
	cmd.Env = append(f.Environ(), "PATH="+os.Getenv("PATH"), "TMPDIR="+t.TempDir(), "GOGC=")
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = os.Stderr
	began = time.Now()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	peak := make(chan int64)
	// Sample the audit's memory while it runs. The maxrss that wait reports would include this test
	// process, from which the audit was forked.
	go func() {
		var most int64
		for {
			now, err := child.Peak(cmd.Process.Pid)
			if err != nil || now == 0 {
				peak <- most
				return
			}
			most = max(most, now)
			time.Sleep(5 * time.Millisecond)
		}
	}()
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, out.Bytes())
	}

	took := time.Since(began)
	memory := <-peak
	var r audit.Report
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	if r.Found != int64(events) || r.Missing+r.OutOfOrder != 0 {
		t.Errorf("of %d events: %+v", events, r)
	}

	const most = 64 << 20
	t.Logf("an audit takes %v, %v of CPU and %d MiB",
		took.Round(time.Millisecond), (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Millisecond), memory>>20)
	if memory == 0 || memory > most {
		t.Errorf("%d bytes of memory, %d at most", memory, most)
	}
}

// consume reads and discards the topic with default client settings.
func consume(t *testing.T, f *fixture.Fixture, events int) (read int) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(f.Kafka.Brokers()), kgo.ConsumeTopics(f.Service+".order.placed"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	for ctx := fixture.Within(t, 5*time.Minute); read < events; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatal(err)
		}
		read += fetches.NumRecords()
	}
	return read
}
