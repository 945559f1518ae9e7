package migrations

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/caarlos0/env/v11"

	"walrelay/outbox"
)

// defaults are the options that an empty environment gives.
func defaults(t testing.TB) Options {
	t.Helper()
	var c outbox.Config
	if err := env.ParseWithOptions(&c, env.Options{Environment: map[string]string{}}); err != nil {
		t.Fatal(err)
	}
	table, err := outbox.ParseTable(c.Table)
	if err != nil {
		t.Fatal(err)
	}
	return Options{Table: table, Columns: c.Columns, Publication: "walrelay"}
}

// Databases store each applied file's checksum, so not even a comment may change.
func TestReleasedFilesAreUnchanged(t *testing.T) {
	for name, want := range map[string]string{
		"0001_outbox.sql":              "202d696a1f68678faf04ef646e464b543e1bf96d9c87374da5926ae95670590c",
		"0001_outbox_partitioned.sql":  "1d574acd2cd50218794845043f53361727a08893e7b6161d8101bb8b754e8776",
		"0002_publication.sql":         "d70c6478c5e680581b09527689924d1dd2f1c7513160f0afec18daa20ae6da1a",
		"0003_notify.sql":              "e8d7cef9a3fb837130ffa619df1ad166cc14040ce0ef02be523c60b2e4ca3acc",
		"0004_state.sql":               "08efc766891ff9ec73c56622f2e611e53ea7bab4ea7aa2fdea21673de7a7c5fd",
		"0005_dead_letter.sql":         "ad9359bed3bc83d356dddabb980757a25f7e64487f2141bab6cd9086d2ab51d8",
		"0006_dead_letter_any_row.sql": "9c53f4e53656e450c8b9a39a6810521f2bb3608b8a59d3f26658e7c82476c0fc",
		"append.sql":                   "6bbef880d115463b96ac4ef6db97c4e03750f9736a87a9748bb6b2af7dca383b",
		"inbox.sql":                    "2b0174bbac9c8aad14d0380c3a83536049d170779bee776bedf2364d6ea39424",
	} {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%x", sha256.Sum256(text)); got != want {
			t.Errorf("%s was changed after its release", name)
		}
	}
}

func TestNamesFollowTheOptionsAndAreQuoted(t *testing.T) {
	o := defaults(t)
	o.Table = outbox.Table{Schema: "Sales", Name: `odd"name`}
	o.Publication = "my pub"
	o.Columns.EventID = "uid"
	o.Payload = "bytea"
	sql, err := Print(o)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		`create table "Sales"."odd""name" (`, `"uid" uuid not null`, `"payload" bytea,`,
		`create index "odd""name_unpublished" on "Sales"."odd""name" ("id")`,
		`create publication "my pub" for table "Sales"."odd""name"`,
		"publish = 'insert', publish_via_partition_root = true",
	} {
		if !strings.Contains(sql, want) {
			t.Errorf("the SQL lacks %s\n%s", want, sql)
		}
	}
}

func TestBadOptionsAreRefused(t *testing.T) {
	for name, invalidate := range map[string]func(*Options){
		"payload type":    func(o *Options) { o.Payload = "xml" },
		"line break":      func(o *Options) { o.Table.Name = "a\ndrop table b" },
		"empty column":    func(o *Options) { o.Columns.Topic = "" },
		"long":            func(o *Options) { o.Publication = strings.Repeat("p", 64) },
		"not UTF-8":       func(o *Options) { o.Columns.ID = "\xff" },
		"no table at all": func(o *Options) { o.Table = outbox.Table{} },
	} {
		o := defaults(t)
		invalidate(&o)
		if _, err := All(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestRoleGrantsPerMode(t *testing.T) {
	for mode, want := range map[string]string{
		"mark":   `grant select, update ("published_at") on "public"."outbox" to "re'lay"`,
		"delete": `grant select, update ("published_at"), delete on "public"."outbox" to "re'lay"`,
		"keep":   `grant select on "public"."outbox" to "re'lay"`,
	} {
		sql, err := Role(defaults(t), "re'lay", mode)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(sql, want) || !strings.Contains(sql, `quote_ident('re''lay')`) {
			t.Errorf("%s: the SQL lacks %s\n%s", mode, want, sql)
		}
	}
	for published, want := range map[string]string{
		"published_at": `'published_at'])`,
		"-":            `update ("status", "note")`,
	} {
		o := defaults(t)
		o.Columns.PublishedAt, o.Published = published, "status=SENT,note"
		if sql, err := Role(o, "relay", "mark"); err != nil || !strings.Contains(sql, want) {
			t.Errorf("%s: the SQL lacks %s: %v\n%s", published, want, err, sql)
		}
	}
	if _, err := Role(defaults(t), "relay", "burn"); err == nil {
		t.Error("an unknown mode was accepted")
	}
}
