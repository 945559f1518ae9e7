package relay

import (
	"errors"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay/admission"
)

func TestValidateReportsEveryProblem(t *testing.T) {
	good := Config{Mode: Auto, Delivery: AtLeastOnce, AfterPublish: "mark", OnPoison: SetAside, PoisonScope: KeyScope,
		ExistingRows: admission.AutoRows, SweepInterval: time.Minute, MemoryLimit: 64 << 20, ShutdownTimeout: time.Second}
	if errs := good.Validate(); len(errs) > 0 {
		t.Errorf("valid configuration: %v", errs)
	}

	bad := Config{Mode: "fast", Delivery: "at-most-once", AfterPublish: "drop", OnPoison: "skip", PoisonScope: "table",
		ExistingRows: "some", SweepInterval: 1, MemoryLimit: 1, ShutdownTimeout: time.Hour}
	if errs := bad.Validate(); len(errs) != 9 {
		t.Errorf("%d problems, want 9: %v", len(errs), errs)
	}
}

func TestPollingCannotKeep(t *testing.T) {
	for _, mode := range []Mode{Polling, Auto} {
		c := Config{Mode: mode, Delivery: ExactlyOnce, AfterPublish: "keep", OnPoison: SetAside, PoisonScope: KeyScope,
			ExistingRows: admission.AutoRows, MemoryLimit: 64 << 20}
		if errs := c.Validate(); len(errs) != 1 || !strings.Contains(errs[0].Error(), "RELAY_AFTER_PUBLISH=keep") {
			t.Errorf("%s, keep: %v", mode, errs)
		}
	}
}

func TestRetentionRequiresMark(t *testing.T) {
	for _, c := range []struct {
		after checkpoint.AfterPublish
		keep  time.Duration
		want  string
	}{
		{"mark", 0, ""}, {"mark", time.Hour, ""}, {"keep", 0, ""},
		{"mark", time.Minute, "at least 1h"}, {"delete", time.Hour, "requires RELAY_AFTER_PUBLISH=mark"}, {"keep", time.Hour, "requires RELAY_AFTER_PUBLISH=mark"},
	} {
		errs := Config{Mode: WAL, Delivery: AtLeastOnce, AfterPublish: c.after, OnPoison: SetAside, PoisonScope: KeyScope,
			ExistingRows: admission.AutoRows, Retention: c.keep, MemoryLimit: 64 << 20}.Validate()
		if got := errors.Join(errs...); (got == nil) != (c.want == "") || got != nil && !strings.Contains(got.Error(), c.want) {
			t.Errorf("%s, %v: %v", c.after, c.keep, got)
		}
	}
}

func TestDeadLetterTopicRequiresDeadLettering(t *testing.T) {
	for _, c := range []struct {
		topic string
		on    OnPoison
		after checkpoint.AfterPublish
		want  string
	}{
		{"", Halt, "mark", ""}, {"shop.dead", SetAside, "mark", ""}, {"shop.dead", SetAside, "delete", ""},
		{"dead letters", SetAside, "mark", `RELAY_DEAD_LETTER_TOPIC: topic "dead letters" contains ' '`},
		{"shop.dead", Halt, "mark", "RELAY_ON_POISON=halt"}, {"shop.dead", SetAside, "keep", "RELAY_AFTER_PUBLISH=keep"},
	} {
		errs := Config{Mode: WAL, Delivery: AtLeastOnce, AfterPublish: c.after, OnPoison: c.on, PoisonScope: KeyScope,
			DeadLetterTopic: c.topic, ExistingRows: admission.AutoRows, MemoryLimit: 64 << 20}.Validate()
		if got := errors.Join(errs...); (got == nil) != (c.want == "") || got != nil && !strings.Contains(got.Error(), c.want) {
			t.Errorf("%q, %s, %s: %v", c.topic, c.on, c.after, got)
		}
	}
}
