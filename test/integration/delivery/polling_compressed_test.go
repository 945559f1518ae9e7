package delivery

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// backlogSQL inserts runs of small, incompressible and highly compressible events, so that the
// compression ratio changes suddenly and also within a batch. Its arguments are the topic and the
// expression that converts the JSON text "body" to the type of the payload.
const backlogSQL = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic, payload)
SELECT 'Order', i, 'created', %s, %s FROM generate_series(1, 400) i, LATERAL (SELECT '{"text": "' || CASE
  WHEN i <= 100 THEN 'small'
  WHEN i BETWEEN 201 AND 250 OR i > 300 AND i %% 2 = 0 THEN (SELECT string_agg(md5(i || '.' || n), '') FROM generate_series(1, 200) n)
  ELSE repeat('compressible ', 2500) END || '"}') b (body)`

// PostgreSQL sends each row of a backlog once, however well its payload is compressed. The relay
// must also know that rows remain after each batch, because it would otherwise wait for a minute.
func TestBacklogIsFetchedOnce(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		payload, compression, mode string
		deadLetters                bool
	}{
		{payload: "jsonb", compression: "pglz", mode: "polling"},
		{payload: "json", compression: "lz4", mode: "polling"},
		{payload: "bytea", compression: "pglz", mode: "polling"},
		{payload: "text", compression: "lz4", mode: "wal"}, // copied by id before the stream starts
		{payload: "jsonb", compression: "pglz", mode: "polling", deadLetters: true},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			f := polling(t, fixture.Payload(c.payload), fixture.Set("RELAY_MODE", c.mode),
				fixture.Set("POLLING_BATCH_BYTES", "256KiB"), fixture.Set("POLLING_INTERVAL", "1m"))
			if f.DB.Text(t, "SELECT '"+c.compression+"' = ANY (enumvals) FROM pg_settings WHERE name = 'default_toast_compression'") != "t" {
				t.Logf("this PostgreSQL was built without %s: using pglz", c.compression)
				c.compression = "pglz"
			}

			f.DB.Exec(t, "ALTER TABLE outbox ALTER payload SET COMPRESSION "+c.compression)
			topic := "NULL"
			payload := "body::" + c.payload
			if c.deadLetters {
				topic = "'not a topic'"
			}

			f.DB.Exec(t, fmt.Sprintf(backlogSQL, topic, payload))
			size, err := strconv.ParseInt(f.DB.Text(t, "SELECT sum(octet_length(payload::text)) FROM outbox"), 10, 64)
			if err != nil {
				t.Fatal(err)
			}

			f.UseRelayRole(t)
			if c.deadLetters {
				r := f.Relay(t)
				f.Settled(t)
				r.Stop(t)
				f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")
			}

			proxy := throughProxy(t, f)
			r := f.Relay(t)
			f.Events(t, 400)
			f.Settled(t)
			r.Stop(t)
			if sent := proxy.Received(); sent < size || sent > size+size/10 {
				t.Errorf("PostgreSQL sent %d bytes for payloads of %d bytes", sent, size)
			}
			if v := f.Verify(t, f.Rows(t)); v.Duplicates > 0 {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
		})
	}
}

// PostgreSQL fetches a payload from the TOAST table each time that it converts or decompresses it. It must
// convert each once, and leave those of later batches alone. A compressed one is also fetched for its size.
func TestPayloadsAreConvertedOnce(t *testing.T) {
	t.Parallel()
	const rows = 100
	for _, c := range []struct {
		payload, storage string
		fetches          int
	}{{"jsonb", "EXTERNAL", 1}, {"bytea", "EXTERNAL", 1}, {"jsonb", "EXTENDED", 2}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			f := polling(t, fixture.Payload(c.payload), fixture.Set("POLLING_BATCH_BYTES", "512KiB"))
			f.DB.Exec(t, fmt.Sprintf(`ALTER TABLE outbox ALTER payload SET STORAGE %s, SET (autovacuum_enabled = off, toast.autovacuum_enabled = off);
				INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
				SELECT 'Order', i, 'created', (SELECT json_agg(repeat(md5(n::text), 3))::text::%s FROM generate_series(1, 600) n)
				FROM generate_series(1, %d) i`, c.storage, c.payload, rows))

			r := f.Relay(t)
			f.Settled(t)
			r.Stop(t)

			// Storing a value takes one scan, to choose its OID. A backend reports its counts when it exits.
			var fetches int
			fixture.Await(t, "the fetches are reported", func() bool {
				scans, _ := strconv.Atoi(f.DB.Text(t, `SELECT idx_scan FROM pg_stat_all_tables
					WHERE relid = (SELECT reltoastrelid FROM pg_class WHERE oid = 'outbox'::regclass)`))
				fetches = scans - rows
				return fetches >= c.fetches*rows
			})
			if limit := c.fetches*rows + rows/2; fetches > limit {
				t.Errorf("%d payloads were fetched %d times, want at most %d", rows, fetches, limit)
			}
		})
	}
}

// A row above the size limit ends its batch although its payload is not sent. The next poll must
// follow at once.
func TestPollingContinuesAfterOversizedRow(t *testing.T) {
	t.Parallel()
	f := polling(t, fixture.Payload("text"), fixture.Set("POLLING_BATCH_BYTES", "64KiB"), fixture.Set("POLLING_INTERVAL", "1m"))
	f.DB.Exec(t, `ALTER TABLE outbox ALTER payload SET STORAGE EXTERNAL;
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', i, 'created', repeat('x', CASE WHEN i < 3 THEN 3000000 ELSE 1 END) FROM generate_series(1, 3) i`)
	r := f.Relay(t)
	f.Settled(t)
	r.Stop(t)
}

// throughProxy makes later relays connect to PostgreSQL through a proxy.
func throughProxy(t *testing.T, f *fixture.Fixture) *harness.Proxy {
	t.Helper()
	direct := f.Config(t).Database.URL
	u, err := url.Parse(direct)
	if err != nil {
		t.Fatal(err)
	}

	proxy := harness.NewProxy(t)
	proxy.To(u.Host)
	f.Setenv("DATABASE_URL", strings.Replace(direct, u.Host, proxy.Addr(), 1))
	return proxy
}
