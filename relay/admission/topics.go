package admission

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/sink/keysample"
)

const (
	// The search for published rows reaches past the backlog that RELAY_EXISTING_ROWS=auto allows.
	historyRows  = 1000
	historyDepth = maxAutoRows + historyRows
	historyPages = 500

	topicsLimit = 3 * time.Second
	shownTopics = 3
)

// inheritedTopics returns the default topics of the newest marked rows, unless a setting names topics.
func (o Options) inheritedTopics(ctx context.Context, conn *pgx.Conn, info table.Info) (topics []string, err error) {
	p := o.Partitioner
	chosen := o.Outbox.Choices
	isSet := func(name string) bool { return chosen.Variables[name] != "" }
	if slices.Contains(chosen.Explicit, "ROUTER_TOPIC") || slices.ContainsFunc([]string{"ROUTER_TOPIC_MAP", "ROUTER_TOPIC_REGEX", "ROUTER_TOPIC_RENAME"}, isSet) {
		return nil, nil
	}

	if o.Outbox.MessagePrefix != "" { // a refusal can precede the slot, until which logical messages are lost
		return nil, nil
	}
	if o.Existing == SkipRows && !o.Outbox.Shard.Whole() { // the marks may be those of another shard's skip
		return nil, nil
	}

	search := func(list string) string {
		return fmt.Sprintf("SELECT * FROM (%s) l WHERE marked LIMIT %d", o.Outbox.RecentRowsSQL(info, list, historyDepth, historyPages), historyRows)
	}
	err = sampleRows(ctx, conn, o.Outbox, info, o.Outbox.MarkedSQL(info), search, func(ev *outbox.Event, _ bool) {
		if ev != nil && ev.Topic == nil {
			topics = p.addTopic(topics, p.Routes.Known(ev))
		}
	})
	return topics, err
}

// checkTopics refuses a first start that would create default topics for events that another publisher has sent elsewhere.
// It passes unless Kafka answers promptly.
func (o Options) checkTopics(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	topics, err := o.inheritedTopics(ctx, conn, info)
	if err != nil || len(topics) == 0 {
		return err
	}

	limited, done := context.WithTimeout(ctx, topicsLimit)
	defer done()

	missing, err := keysample.Missing(limited, o.Partitioner.Kafka, o.Partitioner.KafkaOpts, topics)
	if err != nil {
		o.Log.Info("the topics of the published rows were not looked up", "error", err)
		return ctx.Err()
	}
	if len(missing) == 0 {
		return nil
	}

	// A slot without a phase and some of the default topics show that the marks are the relay's own, and that walrelay_state was emptied.
	if len(missing) < len(topics) {
		own, err := state.For(o.Outbox).ReadOwnTables(ctx, conn)
		if err != nil {
			return err
		}
		stored, _, err := state.PhaseOf(o.Outbox).ReadIfAvailable(ctx, conn, info)
		if err != nil || (own.Slot && stored.Phase == state.Unknown) {
			return err
		}
	}

	if more := len(missing) - shownTopics; more > 0 {
		missing = append(missing[:shownTopics], fmt.Sprintf("and %d more", more))
	}
	return &postgres.FatalError{
		Reason: fmt.Sprintf("another publisher has marked rows of table %s, but Kafka lacks their default topics (%s), so consumers may not get the relay's events",
			o.Outbox.Table, strings.Join(missing, ", ")),
		Remedy: "set ROUTER_TOPIC to the topics that the consumers read; or, to use the default topics, set ROUTER_TOPIC=" + o.Outbox.Choices.Value("ROUTER_TOPIC"),
	}
}
