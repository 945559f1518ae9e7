package config

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

func pipelineEnviron(extra string) []string {
	return strings.Fields("KAFKA_BROKERS=k:9092 DATABASE_URL=postgres://u@db/shop RELAY_PIPELINES=a,b PIPELINE_B_OUTBOX_TABLE=events " + extra)
}

func TestPipelinesInheritAndOverride(t *testing.T) {
	secret := t.TempDir() + "/url"
	if err := os.WriteFile(secret, []byte("postgres://u@db/billing"), 0o600); err != nil {
		t.Fatal(err)
	}

	all, warnings, err := LoadAll(pipelineEnviron(`RELAY_PIPELINES=A,b,a-relay RELAY_MODE=wal PIPELINE_ID=7
		PIPELINE_A_RELAY_MODE=polling PIPELINE_A_RELAY_RELAY_MODE= PIPELINE_C_RELAY_MODE=wal
		PIPELINE_A_RELAY_DATABASE_URL_FILE=` + secret))
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, p := range all {
		c := p.Config
		got = append(got, fmt.Sprintf("%s %s %s %s %v", p.Name, c.Database.Redacted(), c.Outbox.Table, c.Relay.Mode, c.Relay.MemoryLimit))
	}

	want := []string{
		"a postgres://u@db:5432/shop public.outbox polling 96MiB",
		"b postgres://u@db:5432/shop events wal 96MiB",
		"a-relay postgres://u@db:5432/billing public.outbox auto 96MiB",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if len(warnings) != 1 || !strings.HasPrefix(warnings[0], "PIPELINE_C_RELAY_MODE has no effect") {
		t.Errorf("warnings: %q", warnings)
	}
}

func TestPipelineValidation(t *testing.T) {
	for _, c := range []struct{ extra, want string }{
		{"RELAY_PIPELINES=a,b.c", "not a valid name"},
		{"RELAY_PIPELINES=a-b,a_b", "same prefix"},
		{"RELAY_PIPELINES=" + strings.Repeat("a,", 257), "maximum of 256"},
		{"OUTBOX_TABLES=t_*.outbox ROUTER_SERVICE={schema}", ""},
		{"OUTBOX_TABLES=t_*.outbox OUTBOX_TABLE=outbox", "are both set"},
		{"OUTBOX_TABLES=t_*.outbox RELAY_EXISTING_ROWS=skip", "would discard the first events"},
		{"OUTBOX_TABLES=t_*.outbox RELAY_MODE=wal RELAY_AFTER_PUBLISH=keep", "set RELAY_EXISTING_ROWS=publish"},
		{"OUTBOX_TABLES=t_%.outbox", "the only wildcard is *"},
		{"OUTBOX_TABLES=t_.*.outbox", "not a table name"},
		{"OUTBOX_TABLES=t_*.outbox PIPELINE_A_REPLICATION_SLOT=s", "unset REPLICATION_SLOT"},
		{"OUTBOX_TABLES=t_*.outbox RELAY_SHARDS=2", "cannot be combined with RELAY_SHARDS"},
		{"OUTBOX_TABLE=a,b=c.outbox ROUTER_HEADERS=tenant={schema}", "cannot replace {schema}"},
		{"RELAY_SHARDS=4 RELAY_MEMORY_LIMIT=64MiB", "at least 88MiB"},
		{"PIPELINE_B_OUTBOX_TABLE=outbox", "a and b both use table public.outbox"},
		{"REPLICATION_SLOT=s PIPELINE_B_DATABASE_URL=postgres://u@db/other", "both use slot s"},
		{"REPLICATION_PUBLICATION=p", "both use slot walrelay"},
		{"REPLICATION_SLOT=s PIPELINE_B_DATABASE_URL=postgres://u@other/shop", ""},
		{"REPLICATION_SLOT=s PIPELINE_B_RELAY_MODE=polling", ""},
		{"PIPELINE_A_HTTP_ADDR=off", "whole process"},
		{"PIPELINE_A_RELAY_MOD=wal", "did you mean PIPELINE_A_RELAY_MODE?"},
		{"PIPELINE_B_RELAY_MODE=fast", "pipeline b: RELAY_MODE"},
		{"RELAY_MEMORY_LIMIT=32MiB", "at least 40MiB"},
	} {
		_, _, err := LoadAll(pipelineEnviron(c.extra))
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.extra, err, c.want)
		}
	}
}
