package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"
)

// retainedTable is an outbox with a status column and no index for polling.
var retainedTable = shape{name: "uuid with a status", typ: "uuid", ids: "id uuid PRIMARY KEY DEFAULT gen_random_uuid()",
	mark: "status text NOT NULL DEFAULT 'NEW'", unindexed: true,
	settings: map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-", "OUTBOX_PENDING": "status=NEW", "OUTBOX_PUBLISHED": "status=SENT"}}

// pollRetained polls a table with many published rows, using the index that inspect recommends.
func (b *bench) pollRetained(ctx context.Context) (err error) {
	d, err := b.databaseOf(ctx, "standing", retainedTable)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	began := time.Now()
	// An unlogged table and sequential ids speed up loading and do not affect the poll query.
	if err := execute(ctx, d.adminURL(), "SET maintenance_work_mem = '1GB'", "DROP PUBLICATION "+publication,
		"ALTER TABLE outbox DROP CONSTRAINT outbox_pkey", "ALTER TABLE outbox SET UNLOGGED",
		fmt.Sprintf(`INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, payload, created_at, status)
			SELECT ('00000000-0000-4000-8000-' || lpad(to_hex(n), 12, '0'))::uuid, 'order', 'customer', 'OrderCreated', '{"n": 1}', `+
			`now() - (%[1]d - n) * interval '10 ms', 'SENT' FROM generate_series(1, %[1]d) n`, b.retainedRows),
		"ALTER TABLE outbox ADD PRIMARY KEY (id)", "VACUUM (ANALYZE) outbox"); err != nil {
		return err
	}
	d.logf("%d published rows in %.0f s", b.retainedRows, time.Since(began).Seconds())
	index, err := d.recommendedIndex(ctx)
	if err != nil {
		return err
	}
	began = time.Now()
	if err := execute(ctx, d.adminURL(), index); err != nil {
		return err
	}
	d.logf("%s, in %.1f s", index, time.Since(began).Seconds())

	p, err := d.start(ctx, launch{url: d.url(), slot: d.slot("poll"), after: "mark", mode: polling, env: append(d.shape.environ(), "POLLING_INTERVAL=10ms")})
	if err != nil {
		return err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)
	const commits = 300
	for range commits {
		if _, err := d.conn.Exec(ctx, insert("1", "3", overrides{})); err != nil {
			return fmt.Errorf("commit rows: %w", err)
		}
		if err := sleepUntil(ctx, time.Now().Add(20*time.Millisecond)); err != nil {
			return err
		}
	}
	if _, err := d.follow(ctx, p, 3*commits); err != nil {
		return err
	}
	polls, err := p.metric(ctx, "walrelay_poll_seconds_count")
	if err != nil {
		return err
	}
	sum, err := p.metric(ctx, "walrelay_poll_seconds_sum")
	if err != nil {
		return err
	}
	soon, err := p.metric(ctx, `walrelay_poll_seconds_bucket{le="0.004"}`)
	if err != nil {
		return err
	}
	what := fmt.Sprintf("a poll of a table with %d published rows", b.retainedRows)
	d.logf("%.0f polls, %.2f ms each, %.1f %% of them within 4 ms", polls, 1000*sum/polls, 100*soon/polls)
	d.result.record(what, 1000*sum/polls, "ms")
	d.result.record(what+", within 4 ms", 100*soon/polls, "%")
	return p.stop()
}

// recommendedIndex returns the CREATE INDEX statement that "walrelay inspect" prints.
func (d *database) recommendedIndex(ctx context.Context) (string, error) {
	cmd := exec.CommandContext(ctx, d.binary, "inspect", "public.outbox", "--json")
	cmd.Env, cmd.Stderr = append(minimalEnv(os.Environ()), append(d.shape.environ(), "DATABASE_URL="+d.adminURL())...), os.Stderr
	out, err := cmd.Output()
	var report struct{ Index string }
	if jsonErr := json.Unmarshal(out, &report); jsonErr != nil || report.Index == "" { // inspect may exit nonzero and still recommend an index
		return "", fmt.Errorf("walrelay inspect recommended no index: %w\n%s", errors.Join(err, jsonErr), out)
	}
	return report.Index, nil
}
