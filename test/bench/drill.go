package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"walrelay/internal/localdev/child"
)

// drillLimit bounds the drill of one incident.
const drillLimit = 30 * time.Minute

// drill causes one incident while another topic gets events, restarts the relay, and recovers as the runbook says.
type drill struct {
	*database
	incident incident
	events   int

	launch  launch
	relay   *process
	logs    []string // of each relay
	healthy *healthyTopic
}

func (b *bench) drills(ctx context.Context) error {
	var failed []error
	for _, events := range b.drillEvents {
		for _, in := range incidents() {
			if !slices.Contains(b.incidents, in.name) {
				continue
			}

			db, err := b.database(ctx, fmt.Sprintf("drill_%s_%d", in.name, events))
			if err != nil {
				return err
			}
			d := &drill{database: db, incident: in, events: events}
			if err := errors.Join(d.run(ctx), db.close()); err != nil {
				b.logf("%s failed: %v", d.name, err)
				failed = append(failed, fmt.Errorf("%s: %w", d.name, err))
			}
		}
	}
	return errors.Join(failed...)
}

func (d *drill) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, drillLimit)
	defer cancel()
	if _, err := d.conn.Exec(ctx, "REVOKE DELETE ON outbox FROM "+relayRole); err != nil { // the default role only marks rows
		return err
	}

	d.launch = launch{url: d.url(), slot: d.slot("relay"), after: "mark", env: strings.Fields(d.drillEnv)}
	if err := d.startRelay(ctx); err != nil {
		return err
	}
	defer d.deleteTopics(d.relay.topic)
	defer func() { d.relay.Kill() }()

	d.healthy, err = d.startHealthyTopic(ctx)
	if err != nil {
		return err
	}
	defer d.healthy.close()

	if err := sleepUntil(ctx, time.Now().Add(d.warmUp)); err != nil {
		return err
	}
	if err := d.measureLatency(ctx, "before the incident"); err != nil {
		return err
	}
	if err := d.cause(ctx); err != nil {
		return err
	}

	// The service keeps writing to the keys of the incident.
	later := d.startWriter(ctx, laterRate, d.events+1, overrides{key: d.incident.keySQL(d.events)})
	defer later.stop()
	if err := d.measureLatency(ctx, "while the dead letters wait"); err != nil {
		return err
	}
	if err := d.measureWait(ctx, "restart", d.restart); err != nil {
		return err
	}
	if err := d.inspect(ctx); err != nil {
		return err
	}
	if err := d.measureWait(ctx, "recovery", d.recover); err != nil {
		return err
	}

	if err := errors.Join(later.stop(), d.healthy.writer.stop()); err != nil {
		return err
	}
	return d.finish(ctx, int(later.last.Load()))
}

func (d *drill) report(what string, value float64, unit string) {
	what = fmt.Sprintf("drill %s, %d events: %s", d.incident.name, d.events, what)
	d.logf("%s: %s %s", what, number(value), unit)
	d.result.record(what, value, unit)
}

func (d *drill) startRelay(ctx context.Context) error {
	relay, err := d.start(ctx, d.launch)
	if err != nil {
		return err
	}
	d.relay = relay
	d.logs = append(d.logs, relay.log)
	return nil
}

func (d *drill) stopRelay(ordinal string) error {
	peak, err := child.Peak(d.relay.Pid())
	if err != nil {
		return errors.Join(err, d.relay.checkRunning())
	}
	d.report("memory of the "+ordinal+" relay", float64(peak)/(1<<20), "MiB")
	return d.relay.stop()
}

func (d *drill) restart(ctx context.Context) error {
	if err := d.stopRelay("first"); err != nil {
		return err
	}
	d.launch.name = d.launch.slot + "_restarted"
	return d.startRelay(ctx)
}

// cause writes the events of the incident, and waits until they are dead letters.
func (d *drill) cause(ctx context.Context) error {
	if d.incident.begin != nil {
		if err := d.incident.begin(d, ctx); err != nil {
			return err
		}
	}
	if err := d.fill(ctx, d.events, perTransaction, overrides{key: d.incident.keySQL(d.events), topic: d.incident.topicSQL}); err != nil {
		return err
	}
	return d.await(ctx, "the dead letters", fmt.Sprintf("SELECT count(*) >= %d FROM outbox_dead_letter", d.events))
}

// inspect runs the commands with which an operator finds the cause.
func (d *drill) inspect(ctx context.Context) error {
	if !d.incident.listed {
		return nil
	}
	for _, command := range []string{"dead-letter list --limit 0", "dead-letter list --json"} {
		if err := d.operate(ctx, strings.Fields(command)...); err != nil {
			return err
		}
	}
	return nil
}

const noDeadLetterSQL = "SELECT min(letter) IS NULL FROM outbox_dead_letter WHERE letter_done_at IS NULL"

func (d *drill) recover(ctx context.Context) error {
	began := time.Now()
	if err := d.incident.end(d, ctx); err != nil {
		return err
	}
	if err := d.await(ctx, "the recovery", noDeadLetterSQL); err != nil {
		return err
	}
	d.report("time to recover", time.Since(began).Seconds(), "s")
	return nil
}

// await waits for a condition whose query is too expensive to repeat without a pause.
func (d *drill) await(ctx context.Context, what, sql string) error {
	return d.relay.await(ctx, what, drillLimit, func() (done bool, err error) {
		began := time.Now()
		if err := d.conn.QueryRow(ctx, sql).Scan(&done); err != nil {
			return done, err
		}
		if done {
			return true, nil
		}
		return false, sleepUntil(ctx, time.Now().Add(min(20*time.Since(began), 3*time.Second)))
	})
}

// operate runs a command with the relay's role, and reports its memory.
func (d *drill) operate(ctx context.Context, args ...string) error {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, d.binary, args...)
	cmd.Env = slices.Concat(minimalEnv(os.Environ()), []string{"DATABASE_URL=" + d.url()}, d.launch.env)
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	var peak int64 // sampled, because the resource usage of a child includes the memory of its parent
	for ; len(exited) == 0; time.Sleep(sampleInterval) {
		if bytes, err := child.Peak(cmd.Process.Pid); err == nil {
			peak = max(peak, bytes)
		}
	}

	name := strings.ReplaceAll(strings.Join(args, " "), " "+d.relay.topic, "")
	d.report("memory of "+name, float64(peak)/(1<<20), "MiB")
	if err := <-exited; err != nil {
		return fmt.Errorf("walrelay %s: %w\n%s\n%s", name, err, &stderr, d.relay.tail())
	}
	return nil
}

// finish stops the relay, and checks its logs and both topics. last is the number of the last event of the incident's topic.
func (d *drill) finish(ctx context.Context, last int) error {
	if err := d.await(ctx, "the last events", "SELECT min(id) IS NULL AND ("+noDeadLetterSQL+") FROM outbox WHERE published_at IS NULL"); err != nil {
		return err
	}
	if err := d.stopRelay("second"); err != nil {
		return err
	}

	first := 1
	if d.incident.discards {
		first = d.events + 1
	}

	return errors.Join(
		d.checkLogs(),
		d.verify(ctx, "the incident's topic", d.relay.topic, first, last),
		d.verify(ctx, "the other topic", d.healthy.name, 1, int(d.healthy.writer.last.Load())),
	)
}

func (d *drill) checkLogs() error {
	sessions := 0
	for _, path := range d.logs {
		log, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "SQLSTATE 57014") {
				return fmt.Errorf("a statement has timed out: %s", line)
			}
			if sessionStart.MatchString(line) {
				sessions++
			}
		}
	}
	d.report("sessions", float64(sessions), "")
	return nil
}

var sessionStart = regexp.MustCompile(`msg(=|":")(streaming|polling)[ "]`)
