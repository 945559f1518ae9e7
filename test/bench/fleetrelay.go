package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/test/harness/delay"
)

const connectionInterval = 250 * time.Millisecond // between counts of the relay's connections

// startRelay gives the relay its own role, which identifies its connections and statements.
func (f *fleet) startRelay(ctx context.Context) error {
	options, err := defaultOptions()
	if err != nil {
		return err
	}
	if err := f.createRole(ctx, idleRole, options); err != nil {
		return err
	}

	// A new tenant then needs no grants, which would add to the time that is measured for it.
	if _, err := f.conn.Exec(ctx, "GRANT pg_read_all_data, pg_write_all_data TO "+idleRole); err != nil {
		return fmt.Errorf("give the relay access to all tenants: %w", err)
	}
	return f.launchRelay(ctx, f.binary)
}

// launchRelay starts a process, which takes the place of any previous one in f.
func (f *fleet) launchRelay(ctx context.Context, binary string) error {
	free, err := localdev.FreePorts(1)
	if err != nil {
		return err
	}

	f.addr = net.JoinHostPort("127.0.0.1", strconv.Itoa(free[0]))
	r := launch{url: f.urlOf(idleRole), slot: f.name, after: "mark", binary: binary, env: append([]string{
		tenantTables, "REPLICATION_SLOT_BUDGET=0", "REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "HTTP_ADDR=" + f.addr,
	}, f.env...)}
	if f.relay != nil {
		r.name = fmt.Sprintf("%s_%d", f.name, free[0])
	}

	p, err := f.start(ctx, r)
	if err == nil {
		f.relay = p
	}
	return err
}

// connectThrough makes the relay connect to PostgreSQL through proxy.
func (f *fleet) connectThrough(proxy *delay.Proxy) error {
	u, err := url.Parse(f.urlOf(idleRole))
	if err != nil {
		return err
	}
	proxy.To(u.Host)
	u.Host = proxy.Addr()
	f.env = append(f.env, "DATABASE_URL="+u.String())
	return nil
}

func (f *fleet) get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.addr+path, nil)
	if err != nil {
		return nil, err
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	text, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s", path, res.Status)
	}
	return text, err
}

func (f *fleet) ready(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, arriveWait)
	defer cancel()
	_, err := f.get(ctx, "/readyz")
	return err == nil
}

// wakesAll reports whether the relay has logged that its temporary slot covers every tenant.
func (f *fleet) wakesAll() (bool, error) {
	log, err := os.ReadFile(f.relay.log)
	if err != nil {
		return false, err
	}
	return regexp.Match(fmt.Sprintf(`waking pooled tables from the WAL.*\btables"?[=:]%d\b`, f.size), log)
}

// peakConnections samples the relay's connections until ctx is cancelled.
func (f *fleet) peakConnections(ctx context.Context) (peak int, err error) {
	conn, err := pgx.Connect(ctx, f.adminURL())
	if err != nil {
		return 0, fmt.Errorf("connect: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	for sleepUntil(ctx, time.Now().Add(connectionInterval)) == nil {
		var n int
		err := conn.QueryRow(context.WithoutCancel(ctx),
			"SELECT count(*) FROM pg_stat_activity WHERE usename = $1 AND backend_type IN ('client backend', 'walsender')", idleRole).Scan(&n)
		if err != nil {
			return 0, fmt.Errorf("count connections: %w", err)
		}
		peak = max(peak, n)
	}
	return peak, nil
}

// countSeries runs last, when every tenant has published, so it includes the series that appear on first use.
func (f *fleet) countSeries(ctx context.Context) error {
	text, err := f.get(ctx, "/metrics")
	if err != nil {
		return err
	}

	var all, labelled float64
	for line := range bytes.Lines(text) {
		if bytes.HasPrefix(line, []byte("#")) {
			continue
		}
		all++
		if bytes.Contains(line, []byte(`pipeline="tenant_`)) {
			labelled++
		}
	}
	if labelled == 0 {
		return errors.New("no metric has a tenant as its pipeline label")
	}

	f.record("metric series per table", labelled/float64(f.size+1), "")
	f.record("other metric series", all-labelled, "")
	return nil
}
