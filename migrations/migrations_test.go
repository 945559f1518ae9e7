package migrations

import (
	"crypto/sha256"
	"fmt"
	"maps"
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

// Databases store the checksums of these files, and the tests compare the current migrations with them.
func TestReleasedFilesAreUnchanged(t *testing.T) {
	checksums := map[string]string{
		"append.sql":      "6bbef880d115463b96ac4ef6db97c4e03750f9736a87a9748bb6b2af7dca383b",
		"inbox.sql":       "8af90e5fcc7bb19d8b2d389ae13d8b64beeaac009f725b3f70938587cd82a7f1", // as release 0.17.0 prints it
		"inbox_first.sql": "2b0174bbac9c8aad14d0380c3a83536049d170779bee776bedf2364d6ea39424",
	}

	maps.Copy(checksums, releasedChecksums)
	for name, want := range checksums {
		text, err := os.ReadFile("testdata/released/" + name)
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
		o.Columns.PublishedAt = published
		o.Published = "status=SENT,note"
		if sql, err := Role(o, "relay", "mark"); err != nil || !strings.Contains(sql, want) {
			t.Errorf("%s: the SQL lacks %s: %v\n%s", published, want, err, sql)
		}
	}

	if _, err := Role(defaults(t), "relay", "burn"); err == nil {
		t.Error("an unknown mode was accepted")
	}
}
