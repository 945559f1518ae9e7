package guess

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// summary prints what a guess says about the columns and the rows.
func summary(g Guess) string {
	var all strings.Builder
	for _, f := range g.Columns {
		fmt.Fprintf(&all, "[%s: %s]\n", f.Column, f.Roles)
	}
	for _, p := range g.Problems {
		fmt.Fprintln(&all, p.Text)
	}
	return all.String() + formatSettings(g) + strings.Join(g.Warnings, "\n") + g.Refused
}

func TestGuessesAndGivenSettings(t *testing.T) {
	const timestamp = " timestamp with time zone"
	const short = " character varying(255)"
	for _, c := range []struct {
		name, given  string
		columns      []string
		want, absent []string
	}{
		{name: "short payload", columns: []string{"payload" + short, "extra jsonb"}, want: []string{"[payload: payload]", "[extra: ]"}},
		{name: "XML payload", columns: []string{"payload xml"}, want: []string{"no payload column"}},
		{name: "short body", columns: []string{"event" + short, "body" + short}, want: []string{"[body: payload]", "[event: event type]", "body is assumed"}},
		{name: "short JSON", columns: []string{"wire" + short + " | seen={}", "note" + short + " | seen=x"}, want: []string{"[wire: payload]"}},
		{name: "short message and JSON", columns: []string{"message" + short, "stuff jsonb"}, want: []string{"[stuff: payload]"}},
		{name: "unrecognized payload", columns: []string{"wire" + short}, want: []string{"set OUTBOX_COLUMN_PAYLOAD"}},
		{name: "given payload", given: "OUTBOX_COLUMN_PAYLOAD=wire", columns: []string{"wire" + short}, want: []string{"\nOUTBOX_COLUMN_PAYLOAD=wire\n"}},
		{name: "ambiguous payload", given: "OUTBOX_COLUMN_PAYLOAD=after.body", columns: []string{"before jsonb", "after jsonb"},
			want: []string{"[after: payload]", "\nOUTBOX_COLUMN_PAYLOAD=after.body\n"}},

		{name: "UTC names", columns: []string{"payload jsonb", "SentAtUtc" + timestamp, "OccurredAtUtc" + timestamp + " | notnull", "AbandonedAtUtc" + timestamp},
			want: []string{"[SentAtUtc: published at]", "[OccurredAtUtc: created at]", "\nOUTBOX_PENDING=SentAtUtc,AbandonedAtUtc\n"}},
		{name: "a time that writers may set", columns: []string{"payload jsonb", "produced_time" + timestamp}, absent: []string{"published at]"}},
		{name: "two UTC names", columns: []string{"payload jsonb", "SentAtUtc" + timestamp, "ProcessedAt" + timestamp, "Created" + timestamp},
			want: []string{"SentAtUtc could also be"}},
		{name: "unrelated UTC names", columns: []string{"payload jsonb", "LockedUntilUtc" + timestamp, "SendAtUtc" + timestamp + " | notnull"},
			absent: []string{"PUBLISHED_AT=LockedUntilUtc", "published at]"}},

		{name: "Y/N flag", columns: []string{"payload jsonb", "sent character(1) | notnull seen=Y"},
			want: []string{"\nOUTBOX_PENDING=sent=N\nOUTBOX_PUBLISHED=sent=Y\n"}},
		{name: "numeric flag", columns: []string{"payload jsonb", "is_processed_flg numeric(1,0) | notnull"},
			want: []string{"\nOUTBOX_PENDING=is_processed_flg=0\nOUTBOX_PUBLISHED=is_processed_flg=1\n"}},
		{name: "inverted text flag", columns: []string{"payload jsonb", "pending_yn text | notnull default='T'"},
			want: []string{"\nOUTBOX_PENDING=pending_yn=T\nOUTBOX_PUBLISHED=pending_yn=F\n"}},
		{name: "unknown flag", columns: []string{"payload jsonb", "sent character(1) | notnull seen=J"},
			want: []string{"sent seems to record"}, absent: []string{"migrate mark", "\nOUTBOX_PENDING"}},
		{name: "time as text", columns: []string{"payload jsonb", "sent_at text"}, want: []string{"sent_at seems to record"}, absent: []string{"migrate mark"}},
		{name: "time as a number", columns: []string{"payload jsonb", "sent_at bigint | seen=1700000000"},
			want: []string{"\nOUTBOX_PENDING=sent_at\n# OUTBOX_PUBLISHED=sent_at=1\n", "as a number"}, absent: []string{"migrate mark"}},
		{name: "time that starts at 0", columns: []string{"payload jsonb", "published_at_ms bigint | notnull default=0"},
			want: []string{"\nOUTBOX_PENDING=published_at_ms=0\n"}},
		{name: "number next to a timestamp", columns: []string{"payload jsonb", "published_at" + timestamp, "sent_at bigint | seen=1700000000"},
			want: []string{"\nOUTBOX_PENDING=published_at,sent_at\n"}},
		{name: "soft deletion", columns: []string{"payload jsonb", "deleted_at" + timestamp + " | seen=2026-01-01"},
			want: []string{"\nOUTBOX_COLUMN_PUBLISHED_AT=deleted_at\n"}},
		{name: "unused soft deletion", columns: []string{"payload jsonb", "deleted_at" + timestamp},
			want: []string{"# OUTBOX_COLUMN_PUBLISHED_AT=deleted_at | -"}},
		{name: "soft deletion next to a mark", columns: []string{"payload jsonb", "sent_at" + timestamp, "is_deleted boolean | notnull seen=true"},
			want: []string{"\nOUTBOX_PENDING=sent_at,is_deleted=false\n"}},
		{name: "archived flag", columns: []string{"payload jsonb", "archived boolean | notnull default=false seen=true,false"},
			want: []string{"\nOUTBOX_PENDING=archived=false\nOUTBOX_PUBLISHED=archived=true\n"}, absent: []string{"migrate mark"}},
		{name: "archived time", columns: []string{"payload jsonb", "archived_at" + timestamp + " | seen=2026-01-01"},
			want: []string{"\nOUTBOX_COLUMN_PUBLISHED_AT=archived_at\n"}},
		{name: "flags with unknown names", columns: []string{"payload jsonb", "fertig boolean", "enviado smallint | seen=0,1", "version integer | seen=1"},
			want: []string{"fertig is a flag", "enviado is a flag"}, absent: []string{"version is a flag"}},
		{name: "unknown flag next to a mark", columns: []string{"payload jsonb", "sent_at" + timestamp, "urgent boolean"}, absent: []string{"is a flag"}},
		{name: "data next to a mark in use", columns: []string{"payload jsonb", "sent_at" + timestamp + " | seen=a", "deleted boolean | notnull seen=true"},
			want: []string{"set OUTBOX_PENDING=sent_at,deleted=false."}, absent: []string{"\nOUTBOX_PENDING"}},
		{name: "event data next to a status in use", columns: []string{"payload jsonb", "status text | seen=NEW,SENT", "delivered_date date | seen=a,b"},
			want: []string{"\nOUTBOX_PENDING=status=NEW\n", "set OUTBOX_PENDING=status=NEW,delivered_date."}},
		{name: "flag that most sent rows lack", columns: []string{"payload jsonb", "sent_at" + timestamp + " | seen=a,b", "was_delivered boolean | seen=true,false"},
			absent: []string{"\nOUTBOX_PENDING", "\nOUTBOX_PUBLISHED"}},
		{name: "flag and time of the same mark", columns: []string{"payload jsonb", "sent_at" + timestamp + " | seen=a,NULL", "sent_yn text | notnull seen=Y,N"},
			want: []string{"\nOUTBOX_PENDING=sent_yn=N\n"}},
		{name: "flag before a status", columns: []string{"payload jsonb", "was_acked boolean", "status text | values=NEW,SENT"},
			want: []string{"\nOUTBOX_PENDING=status=NEW\n"}},
		{name: "status that resembles SQL", columns: []string{"payload jsonb", "status text | notnull default='null' seen=sent"},
			want: []string{`OUTBOX_PENDING=status="null"`}},

		{name: "number", columns: []string{"payload jsonb", "status smallint | notnull seen=1"},
			want: []string{"# OUTBOX_PENDING=status=0 | status=1 | status=2\n", "# OUTBOX_PUBLISHED=status=1 | status=2 | status=0\n", "does not show which"}},
		{name: "number in an index", columns: []string{"payload jsonb", "status smallint | notnull only=(status~=~1)"}, absent: []string{"\nOUTBOX_PENDING"}},
		{name: "one code", columns: []string{"payload jsonb", "status text | notnull seen=S"},
			want: []string{"# OUTBOX_PENDING=status=S | status=PENDING", "# OUTBOX_PUBLISHED=status=PENDING"}},
		{name: "given pending number", given: "OUTBOX_PENDING=status=1", columns: []string{"payload jsonb", "status smallint | notnull seen=1"},
			want: []string{"# OUTBOX_PUBLISHED=status=2 | status=0\n", "match OUTBOX_PENDING=status=1 "}, absent: []string{"does not show which"}},
		{name: "given published number", given: "OUTBOX_PUBLISHED=status=0", columns: []string{"payload jsonb", "status smallint | notnull seen=1"},
			want: []string{"# OUTBOX_PENDING=status=1 | status=2\n"}},
		{name: "given status", given: "OUTBOX_PENDING=status=RETRY", columns: []string{"payload jsonb", "status text | values=NEW,RETRY,SENT"},
			want: []string{"\nOUTBOX_PENDING=status=NEW\n", "# OUTBOX_PENDING=status=RETRY\n", "match OUTBOX_PENDING=status=RETRY "}},
		{name: "unrecognized status", given: "OUTBOX_PENDING=fertig=f OUTBOX_PUBLISHED=fertig=t", columns: []string{"payload jsonb", "fertig boolean"},
			want: []string{"[fertig: state]", "match OUTBOX_PENDING=fertig=false "}, absent: []string{"no column tracks", "RELAY_AFTER_PUBLISH"}},
		{name: "given timestamp", given: "OUTBOX_COLUMN_PUBLISHED_AT=enviado", columns: []string{"payload jsonb", "enviado" + timestamp, "sent_at" + timestamp},
			want: []string{"[enviado: published at]", "[sent_at: ]", "enviado is assumed to be NULL"}},
		{name: "given key", given: "OUTBOX_COLUMN_AGGREGATE_ID=customer", columns: []string{"payload jsonb", "customer text"},
			want: []string{"[customer: aggregate id]", "# OUTBOX_COLUMN_AGGREGATE_ID=customer\n"}, absent: []string{"have no key"}},
		{name: "unmapped event id", given: "OUTBOX_COLUMN_EVENT_ID=-", columns: []string{"payload jsonb", "event_id uuid | notnull unique"},
			want: []string{"[id: row id, event id]", "[event_id: ]"}},
		{name: "another table's settings", given: "OUTBOX_COLUMN_PAYLOAD=body OUTBOX_PENDING=state=0", columns: []string{"payload jsonb", "sent_at" + timestamp},
			want: []string{"[payload: payload]", "sent_at is assumed to be NULL"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := describe(t, "outbox", slices.Insert(c.columns, 0, "id bigint | pk serial")...)
			table.Given = map[string]string{}
			for setting := range strings.FieldsSeq(c.given) {
				name, value, _ := strings.Cut(setting, "=")
				table.Given[name] = value
			}

			g := Of(table)
			g.Answer(table.Given)
			got := summary(g)
			for _, text := range slices.Concat(c.want, c.absent) {
				if want := slices.Contains(c.want, text); strings.Contains(got, text) != want {
					t.Errorf("%q should appear: %t\n%s", text, want, got)
				}
			}
		})
	}
}

// Otherwise inspect would no longer choose the outbox next to it.
func TestAuditLogIsNoLikelyOutbox(t *testing.T) {
	table := describe(t, "audit_events", "id bigint | pk serial", "entity_id text", "event_type text", "message character varying(255)")
	g := Of(table)
	if why := g.Likely(table); why != "" {
		t.Errorf("it looks like an outbox because of %s", why)
	}
}

func TestTableWithGenericNamesIsPossiblyAnOutbox(t *testing.T) {
	for _, c := range []struct {
		table Table
		want  bool
	}{
		{describe(t, "payment_events", "id uuid | pk", "order_id text", "type text", "body jsonb", "sent_at timestamp with time zone"), true},
		{describe(t, "dispatches", "id bigint | pk serial", "type text", "data jsonb", "processed_at timestamp with time zone"), true},
		{describe(t, "messages", "id bigint | pk serial", "content jsonb", "sent_at timestamp with time zone"), true},
		{describe(t, "domain_events", "id uuid | pk", "type text", "data jsonb"), true},
		{describe(t, "products", "id bigint | pk serial", "type text", "data jsonb"), false},
		{describe(t, "audit_events", "id bigint | pk serial", "event_type text", "message character varying(255)"), false},
	} {
		g := Of(c.table)
		if why := g.Possibly(c.table); (why != "") != c.want {
			t.Errorf("%s: the evidence is %q", c.table.Name, why)
		}
	}
}
