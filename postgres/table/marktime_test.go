package table

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/test/harness"
)

func markingOutbox(pending, published string) *Outbox {
	return &Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}, AfterPublish: checkpoint.Mark, Pending: pending, Published: published,
		Columns: outbox.Columns{ID: "id", CreatedAt: "created_at", PublishedAt: "published_at"}}
}

func TestMarkSatisfiesChecksOnTimes(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	conn := db.Connect(t)
	for _, c := range []struct{ definition, want string }{
		{"published_at timestamptz", "published_at < created_at"},
		{"published_at timestamptz CHECK (published_at >= created_at)", "published_at < created_at + '1 ms'"},
		{"published_at timestamp(0) CHECK (published_at IS NULL OR created_at < published_at)", "published_at < created_at + '2 s'"},
		{`published_at timestamptz CHECK ("Occurred" <= published_at)`, `published_at < "Occurred" + '1 ms'`},
		{`published_at timestamptz CHECK (published_at <= "Occurred")`, "published_at < created_at"},
		{"published_at timestamptz CHECK (updated_at >= created_at AND updated_at >= published_at)", "updated_at = published_at"},
	} {
		db.Exec(t, `DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id bigint PRIMARY KEY, created_at timestamptz, "Occurred" timestamptz,
			updated_at timestamptz, `+c.definition+`); INSERT INTO outbox VALUES (1, now() + '1 h', now() + '2 h'), (2, now() - interval '1 h', now() + '2 h')`)
		info, err := markingOutbox("", "updated_at=now()").Describe(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}

		db.Exec(t, "UPDATE outbox SET "+info.MarkSQL())
		if db.Text(t, "SELECT count(*) FROM outbox WHERE published_at > now() - interval '10 min' AND (id = 2 OR "+c.want+")") != "2" {
			t.Errorf("%s: after %s, want %s", c.definition, info.MarkSQL(), c.want)
		}
	}
}

func TestStagesDoNotSelectTheRelaysRows(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	conn := db.Connect(t)
	db.Exec(t, `CREATE TABLE outbox (id bigint PRIMARY KEY, target text, channel int, external bool, "Status" text, archived bool, deleted int,
		locked_by text, expires_at timestamp, published_at timestamptz)`)

	for pending, want := range map[string]string{
		"target=kafka,expires_at=infinity":              `"target" = 'kafka'`,
		"target=kafka,target":                           `("target" = 'kafka' OR "target" IS NULL)`,
		"channel=2,external=true":                       `"channel" = '2' AND "external" = 'true'`,
		"Status=NEW,archived=false,deleted=0,locked_by": "true",
	} {
		info, err := markingOutbox("published_at,"+pending, "").Describe(t.Context(), conn)
		if got := info.Model.OwnSQL(""); err != nil || got != want {
			t.Errorf("%s: the relay's rows are those with %s, want %s; error %v", pending, got, want, err)
		}
	}
}

func TestTimesInStatusSettings(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	conn := db.Connect(t)
	db.Exec(t, "CREATE TABLE outbox (id bigint PRIMARY KEY, status text, at timestamp, published_at timestamptz)")

	const sent = `t."status" = 'sent'`
	for _, c := range []struct{ pending, published, mark, state, refusal string }{
		{"status=new", "status=sent,at=now()", `, "at" = now(), "status" = 'sent'`, sent, ""},
		{"status=new", "status=sent,at=CURRENT_TIMESTAMP,published_at=now", `, "at" = now(), "status" = 'sent'`, sent, ""},
		{"at", "at=NOW()", `, "at" = now()`, `t."at" IS NOT NULL AND (t."at" IS NULL) IS NOT TRUE`, ""},
		{"", `status="now()"`, `, "status" = 'now()'`, `t."status" = 'now()'`, ""},
		{published: "status=now()", refusal: "no date or time type"},
		{published: "at=today", refusal: "only once"},
		{pending: "published_at,at=now()", refusal: "only once"},
	} {
		info, err := markingOutbox(c.pending, c.published).Describe(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}

		problems := postgres.Join(info.Problems...)
		if c.refusal != "" {
			if !strings.Contains(fmt.Sprint(problems), c.refusal) {
				t.Errorf("%s, %s: got %v, want %s", c.pending, c.published, problems, c.refusal)
			}
			continue
		}

		state := info.Model.PublishedStateSQL("t")
		if problems != nil || info.MarkSQL() != `"published_at" = now()`+c.mark || state != c.state {
			t.Errorf("%s: marks with %s, recognizes by %s, and reports %v", c.published, info.MarkSQL(), state, problems)
		}
	}
}
