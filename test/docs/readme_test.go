//go:build unix

package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestReadmeInsertBecomesItsRecord(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}

	blocks := regexp.MustCompile("(?s)```sql\n(.*?)```.*?```\n(topic .*?)```").FindStringSubmatch(read(t, "README.md"))
	if blocks == nil {
		t.Fatal("README.md has no SQL block that is followed by a record")
	}

	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"))
	relay := f.Binary(t).Ready(t)
	fixture.Await(t, "the relay to stream", func() bool { return relay.Status(t).Phase == "streaming" })

	f.DB.Exec(t, blocks[1])
	r := f.Events(t, 1)[0]
	fixture.Await(t, "the limit of the slot in the status", func() bool { s := relay.Status(t).Slot; return s != nil && s.BytesUntilDrop != nil })

	f.Setenv("HTTP_ADDR", relay.Addr(t))
	status := strings.ReplaceAll(f.Walrelay(t, 0, "status"), f.Slot+":", "walrelay:")
	if _, line, _ := strings.Cut(read(t, "README.md"), "```text\nslot "); !showsOutput(strings.Split(line, "```")[0], status, true) {
		t.Errorf("README.md does not show the slot as the status does:\n%s", status)
	}
	relay.Stop(t)

	got := fmt.Sprintf("topic %s\nkey %s\nvalue %s\nheaders", strings.Replace(r.Topic, f.Service, "shop", 1), r.Key, r.Value)
	for _, h := range r.Headers {
		got += fmt.Sprintf(" %s=%s", h.Key, h.Value)
	}
	if !showsOutput(blocks[2], got, false) {
		t.Errorf("README.md shows:\n%s\nThe relay published:\n%s", blocks[2], got)
	}
}

func TestReadmeCommandsForRealServers(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}

	f := fixture.New(t, fixture.Bare(), fixture.Superuser())
	folder := t.TempDir()
	if err := os.Symlink(programs(t), filepath.Join(folder, "bin")); err != nil {
		t.Fatal(err)
	}

	script := strings.NewReplacer("make build\n", "", "bin/walrelay run", "exec bin/walrelay run", // the program is already built
		"postgres://postgres@localhost:5432/shop", "'"+f.DB.URL()+"'", "localhost:9092", f.Kafka.Brokers()).Replace(blocks(t, "README.md", "sh", 1)[0])
	f.Setenv("RELAY_MODE", "")
	relay := fixture.Program(t, "/bin/sh", f.Environ(), "-ec", "cd \"$0\"\n"+script, folder).Ready(t)
	f.DB.Exec(t, blocks(t, "README.md", "sql", 1)[0])
	if r := f.Events(t, 1)[0]; string(r.Key) != "41" {
		t.Errorf("the record has the key %q", r.Key)
	}
	relay.Stop(t)
}
