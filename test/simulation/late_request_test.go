package simulation

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/relay"
)

// lateSetup spreads the events over two brokers, so that a late commit can find a transaction written in part.
func lateSetup(kafka3 bool) Setup {
	setup := withStateTable(relay.WAL)
	setup.Exact = true
	setup.Kafka3 = kafka3
	setup.Slot = true
	setup.Brokers = 2
	setup.Delay = 2 * time.Millisecond
	return setup
}

// Each request of a transaction can arrive after its connection has closed, with either protocol.
func TestLateRequestsOfTransactions(t *testing.T) {
	const s = time.Second
	for _, key := range []kmsg.Key{kmsg.EndTxn, kmsg.Produce, kmsg.AddPartitionsToTxn, kmsg.InitProducerID} {
		for _, kafka3 := range []bool{true, false} {
			t.Run(fmt.Sprint(key.Name(), " ", kafka3), func(t *testing.T) {
				t.Parallel()
				for n := 1; n <= 3; n++ {
					faults := []Step{{At: 2 * s, Do: LateRequest{Key: key, Before: kmsg.Produce, N: n, For: 5 * s}}}
					if key == kmsg.InitProducerID {
						faults = append(faults, Step{At: 2*s + 1, Do: Kill{Relay: 0, Down: s}})
					}

					r := mustPass(t, Plan{Setup: lateSetup(kafka3), Steps: steps(faults, every(s+s/8, 6*s, s/4, Write{Rows: 6, Keys: 5}))})
					if !strings.Contains(r.Log, "request arrives") {
						t.Errorf("no request was late\n%s", r.Log)
					}
					if key == kmsg.EndTxn && strings.Contains(r.Log, "session ended") {
						t.Errorf("a resent commit has ended the session\n%s", r.Log)
					}
				}
			})
		}
	}
}

// A relay that stops during a resent commit publishes what it has read, and exits without an error.
func TestStopDuringResentCommit(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	for after := 10 * ms; after < 130*ms; after += 20 * ms {
		r := mustPass(t, Plan{Setup: lateSetup(true), Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 6, Keys: 5}},
			{At: 4 * s, Do: LateRequest{Key: kmsg.EndTxn, Before: kmsg.Produce, N: 2, For: 5 * s}},
			{At: 4 * s, Do: Write{Seed: 2, Rows: 6, Keys: 5}},
			{At: 4*s + after - 5*ms, Do: Write{Seed: 3, Rows: 6, Keys: 5}},
			{At: 4*s + after, Do: Term{Relay: 0, Timeout: 12 * s, Down: s}},
		}})
		if !strings.Contains(r.Log, "epoch renewed") || strings.Contains(r.Log, "session ended") || strings.Contains(r.Log, "level=ERROR") {
			t.Errorf("SIGTERM after %v: want a new epoch, and no error\n%s", after, r.Log)
		}
		if strings.Count(r.Log, " ended: ") != strings.Count(r.Log, " ended: <nil>") {
			t.Errorf("SIGTERM after %v: a relay has exited with an error\n%s", after, r.Log)
		}
	}
}

// franz-go does not resend the request for the new epoch, and a stopping relay starts no further session (seed 2154061458).
func TestStopDuringFailedRenewal(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	r := mustPass(t, Plan{Setup: lateSetup(true), Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 6, Keys: 5}},
		{At: 8 * s, Do: LateRequest{Key: kmsg.EndTxn, Before: kmsg.Produce, N: 2, For: 5 * s}},
		{At: 8 * s, Do: LateRequest{Key: kmsg.InitProducerID, Before: kmsg.Produce, N: 2, For: s / 2}},
		{At: 8 * s, Do: Write{Seed: 2, Rows: 6, Keys: 5}},
		{At: 8*s + 45*ms, Do: Write{Seed: 3, Rows: 6, Keys: 5}},
		{At: 8*s + 50*ms, Do: Term{Relay: 0, Timeout: 12 * s, Down: s}},
	}})
	if !strings.Contains(r.Log, "ended: stopped before everything in flight was confirmed") {
		t.Errorf("the renewal has not failed during the shutdown\n%s", r.Log)
	}
}
