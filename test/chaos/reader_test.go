package chaos

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The consumers bypass the proxy, so network faults do not affect them.

// readOrders consumes all topics except the audit topic.
func (w *world) readOrders() {
	w.consume(0, kgo.ConsumeRegex(), kgo.ConsumeTopics("^"+regexp.QuoteMeta(w.f.Service)+`\.order\.`))
}

// readAudit consumes the current generation of the audit topic. A client does not follow a
// recreated topic, so each generation needs a new one.
func (w *world) readAudit() {
	w.stopAudit = w.consume(w.generation, kgo.ConsumeTopics(w.auditTopic()))
}

func (w *world) auditTopic() string { return w.f.Service + ".audit" }

// consume reads in the background until the returned function is called, or the run ends.
func (w *world) consume(generation int, opts ...kgo.Opt) (stop func()) {
	client := w.f.Kafka.DirectClient(w.t, append(opts, kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())...)
	ctx, cancel := context.WithCancel(w.ctx)
	ended := make(chan struct{})
	w.group.Go(func() error {
		defer close(ended)
		for ctx.Err() == nil {
			client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { w.ledger.read(r, generation) })
		}
		return nil
	})

	return func() {
		cancel()
		<-ended
		client.Close()
	}
}

// readToEnd waits until the relay's topics were read to their ends.
func (w *world) readToEnd(ctx context.Context) error {
	admin := kadm.NewClient(w.f.Kafka.DirectClient(w.t))
	topics, err := admin.ListTopics(ctx)
	if err != nil {
		return fmt.Errorf("list topics: %w", err)
	}

	topics.FilterInternal()
	ends, err := admin.ListEndOffsets(ctx, topics.Names()...)
	if err == nil {
		err = ends.Error()
	}
	if err != nil {
		return fmt.Errorf("ask for the ends of the topics: %w", err)
	}

	want := map[string]int64{}
	ends.Each(func(o kadm.ListedOffset) {
		if strings.HasPrefix(o.Topic, w.f.Service+".") {
			want[o.Topic] += o.Offset
		}
	})

	return until(ctx, "every record was read", func() (bool, string) {
		for topic, n := range want {
			if got := w.ledger.consumedOffsets(topic); got < n {
				return false, fmt.Sprintf("offset %d of %d of %s", got, n, topic)
			}
		}
		return true, ""
	})
}

// until polls a condition every 20 ms until it holds or ctx ends.
func until(ctx context.Context, what string, is func() (bool, string)) error {
	for {
		yes, state := is()
		if yes {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("timed out waiting until %s: %s", what, state)
		case <-time.After(20 * time.Millisecond):
		}
	}
}
