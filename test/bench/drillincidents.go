package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// incident is a reason why many events become dead letters, and its fix.
type incident struct {
	name     string
	oneKey   bool   // otherwise each event has its own
	topicSQL string // the topic column of event n
	discards bool   // the events are never published
	listed   bool   // the drill also measures dead-letter list, whose cost depends only on whether the rows are blocked

	begin func(*drill, context.Context) error // optional; precedes the events
	end   func(*drill, context.Context) error
}

func incidents() []incident {
	const invalid = "'" + noTopic + "'"
	return []incident{
		{name: "retry", listed: true, topicSQL: invalid, end: (*drill).correctAndRetry},
		{name: "discard", topicSQL: invalid, discards: true, end: (*drill).discard},
		{name: "key", listed: true, oneKey: true, topicSQL: "CASE n WHEN 1 THEN " + invalid + " END", end: (*drill).correctAndRetry},
		{name: "denied", begin: (*drill).denyWrite, end: (*drill).allowWrite},
		{name: "paused", begin: (*drill).pause, end: (*drill).resume},
	}
}

func incidentNames() (names []string) {
	for _, in := range incidents() {
		names = append(names, in.name)
	}
	return names
}

// keySQL returns the key of event n. Of the events after the incident's own, every second has a blocked key.
func (in incident) keySQL(events int) string {
	if in.oneKey {
		return "'customer'"
	}
	return fmt.Sprintf("md5((CASE n %% 2 WHEN 0 THEN n %% %d ELSE n END)::text)::uuid::text", events)
}

func (d *drill) correctAndRetry(ctx context.Context) error {
	if _, err := d.conn.Exec(ctx, "UPDATE outbox_dead_letter SET topic = NULL WHERE topic = $1", noTopic); err != nil {
		return fmt.Errorf("correct the dead letters: %w", err)
	}
	return d.operate(ctx, "dead-letter", "retry")
}

func (d *drill) discard(ctx context.Context) error {
	return d.operate(ctx, "dead-letter", "discard", "--code", "unroutable", "--yes", "--json")
}

func (d *drill) pause(ctx context.Context) error {
	return d.operate(ctx, "pause", "--topic", d.relay.topic)
}

func (d *drill) resume(ctx context.Context) error {
	return d.operate(ctx, "resume", "--topic", d.relay.topic)
}

// denyWrite creates the topic's first ACL, after which the broker denies all that no ACL allows.
func (d *drill) denyWrite(ctx context.Context) error {
	return d.allow(ctx, kadm.OpRead, kadm.OpDescribeConfigs, kadm.OpDelete)
}

func (d *drill) allowWrite(ctx context.Context) error { return d.allow(ctx, kadm.OpWrite) }

func (d *drill) allow(ctx context.Context, operations ...kadm.ACLOperation) error {
	acl := kadm.NewACLs().Allow("User:ANONYMOUS").AllowHosts().Topics(d.relay.topic).ResourcePatternType(kadm.ACLPatternLiteral)
	results, err := d.admin.CreateACLs(ctx, acl.Operations(operations...))
	for _, r := range results {
		err = errors.Join(err, r.Err)
	}
	if err != nil {
		return fmt.Errorf("create an ACL: %w", err)
	}
	return sleepUntil(ctx, time.Now().Add(time.Second)) // the broker applies it asynchronously
}
