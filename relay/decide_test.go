package relay

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/delivery"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/relay/admission"
	"walrelay/replication/slotlifecycle"
	"walrelay/sink"
)

func TestDecideMode(t *testing.T) {
	obstacle := &postgres.ModeError{Cause: postgres.CauseWALLevel}
	for name, c := range map[string]struct {
		session outcome
		want    Mode
		why     *postgres.ModeError
	}{
		"a stream stops":                   {outcome{mode: WAL}, WAL, nil},
		"a stream loses its connection":    {outcome{mode: WAL, err: io.EOF}, WAL, nil},
		"rows predate the slot":            {outcome{mode: WAL, err: slotlifecycle.ErrNeedsPolling}, Polling, nil},
		"streaming is impossible":          {outcome{mode: WAL, err: fmt.Errorf("open: %w", obstacle)}, Polling, obstacle},
		"it is impossible at a shutdown":   {outcome{mode: WAL, err: obstacle, cancelled: true}, WAL, nil},
		"a poller loses its connection":    {outcome{mode: Polling, err: io.EOF}, Polling, nil},
		"a poller gets no slot":            {outcome{mode: Polling, err: obstacle}, Polling, nil},
		"the backlog is published":         {outcome{mode: Polling, err: polling.ErrYielded}, WAL, nil},
		"it is published at a shutdown":    {outcome{mode: Polling, err: polling.ErrYielded, cancelled: true}, WAL, nil},
		"a poller finds a slot":            {outcome{mode: Polling, err: errPrefersWAL}, WAL, nil},
		"RELAY_MODE=polling never streams": {outcome{mode: Polling, configured: Polling, err: errPrefersWAL}, Polling, nil},
	} {
		if got, why := decideMode(c.session); got != c.want || why != c.why {
			t.Errorf("%s: got %s and %v, want %s and %v", name, got, why, c.want, c.why)
		}
	}
}

func TestClassify(t *testing.T) {
	for name, c := range map[string]struct {
		session outcome
		want    retryPolicy
	}{
		"lost connection":      {outcome{err: io.EOF}, retryLater},
		"operator request":     {outcome{err: delivery.ErrOperatorRequest}, retryNow},
		"abandoned records":    {outcome{err: &delivery.PublishError{Err: sink.ErrAbandoned}}, retryNow},
		"routine restart":      {outcome{err: delivery.ErrCutover}, retryNowIfAdvanced},
		"changed columns":      {outcome{err: delivery.ErrColumnsChanged}, retryLater},
		"fatal error":          {outcome{err: new(postgres.FatalError)}, exit},
		"cannot stream":        {outcome{err: new(postgres.ModeError)}, exit},
		"cannot stream yet":    {outcome{err: &postgres.ModeError{Transient: true}}, retryLater},
		"may not poll yet":     {outcome{err: new(postgres.ModeError), fallback: fallbackPostponed}, retryLater},
		"poison event":         {outcome{err: &delivery.PoisonError{Err: io.EOF}}, retryIfPassable},
		"rejected record":      {outcome{err: &delivery.PublishError{Err: kerr.MessageTooLarge}}, retryIfPassable},
		"failed record":        {outcome{err: &delivery.PublishError{Err: context.Canceled}}, retryLater},
		"refused by Kafka":     {outcome{err: &delivery.PublishError{Err: kerr.ClusterAuthorizationFailed}}, exit},
		"refused at its start": {outcome{err: kerr.ClusterAuthorizationFailed}, exit},
	} {
		if got := classify(c.session); got != c.want {
			t.Errorf("%s: policy %d, want %d", name, got, c.want)
		}
	}
}

func TestDecideNext(t *testing.T) {
	var (
		settings  = new(admission.WaitError)
		sharding  = new(admission.ClosedError)
		fatal     = &postgres.FatalError{Reason: "no table"}
		obstacle  = &postgres.ModeError{Reason: "no publication"}
		stuck     = &postgres.ModeError{Reason: "stuck"}
		exhausted = &postgres.ModeError{Reason: "out of memory", Transient: true}
		routine   = delivery.ErrCutover
	)

	for name, c := range map[string]struct {
		session outcome
		want    decision
	}{
		"other settings":                {outcome{err: settings}, decision{stepAwaitGate, settings}},
		"other settings in a pool":      {outcome{err: settings, pooled: true}, decision{stepAwaitGate, settings}},
		"another shard count":           {outcome{err: sharding}, decision{stepAwaitGate, sharding}},
		"another shard count in a pool": {outcome{err: sharding, pooled: true}, decision{stepBackOff, sharding}},

		"shutdown":                {outcome{err: io.EOF, stopping: true}, decision{stepStop, nil}},
		"shutdown while yielding": {outcome{stopping: true, yielded: true}, decision{stepStop, nil}},
		"yielded":                 {outcome{err: context.Canceled, yielded: true}, decision{stepAwaitSuccessor, errYielded}},
		"switched":                {outcome{switched: true}, decision{stepAwaitSwitch, nil}},
		"no error":                {outcome{}, decision{stepExit, nil}},

		"transient error":          {outcome{err: io.EOF, advanced: true}, decision{stepBackOff, io.EOF}},
		"removed table":            {outcome{err: io.EOF, tableRemoved: true}, decision{stepExit, io.EOF}},
		"retry at once":            {outcome{err: io.EOF, policy: retryNow}, decision{stepRestart, io.EOF}},
		"restart with progress":    {outcome{err: routine, policy: retryNowIfAdvanced, advanced: true}, decision{stepRestart, routine}},
		"restart without progress": {outcome{err: routine, policy: retryNowIfAdvanced}, decision{stepBackOff, routine}},

		"fatal error":                 {outcome{err: fatal, policy: exit, sinceEnd: time.Minute}, decision{stepExit, fatal}},
		"obstacle":                    {outcome{err: obstacle, policy: exit}, decision{stepExit, obstacle}},
		"obstacle after a long drain": {outcome{err: obstacle, policy: exit, sinceEnd: time.Minute}, decision{stepRestart, nil}},

		"stuck, and may poll":             {outcome{err: io.EOF, stuck: stuck, fallback: fallbackAllowed}, decision{stepFallBack, stuck}},
		"stuck, and may not poll yet":     {outcome{err: io.EOF, stuck: stuck, fallback: fallbackPostponed}, decision{stepBackOff, stuck}},
		"stuck, and may not poll":         {outcome{err: io.EOF, stuck: stuck}, decision{stepExit, stuck}},
		"out of memory, and may not poll": {outcome{err: io.EOF, stuck: exhausted}, decision{stepBackOff, exhausted}},
	} {
		if got := decideNext(c.session); got != c.want {
			t.Errorf("%s: got step %d with %v, want step %d with %v", name, got.step, got.err, c.want.step, c.want.err)
		}
	}
}

func TestMayHideCrash(t *testing.T) {
	refused := &delivery.PublishError{Err: io.EOF}
	for name, c := range map[string]struct {
		session outcome
		want    bool
	}{
		"lost connection":      {outcome{mode: WAL, err: io.EOF}, true},
		"switch":               {outcome{mode: WAL, switched: true}, false},
		"routine restart":      {outcome{mode: Polling, err: delivery.ErrCutover}, false},
		"Kafka fails a stream": {outcome{mode: WAL, err: refused}, false},
		"Kafka fails a poller": {outcome{mode: Polling, err: refused}, true},
	} {
		if got := c.session.mayHideCrash(); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
