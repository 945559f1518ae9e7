//go:build unix

package docs

import (
	"fmt"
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
	f := fixture.New(t)
	relay := f.Binary(t).Ready(t)
	fixture.Await(t, "the relay to stream", func() bool { return relay.Status(t).Phase == "streaming" })
	f.DB.Exec(t, blocks[1])
	r := f.Events(t, 1)[0]
	relay.Stop(t)

	got := fmt.Sprintf("topic %s\nkey %s\nvalue %s\nheaders", strings.Replace(r.Topic, f.Service, "shop", 1), r.Key, r.Value)
	for _, h := range r.Headers {
		got += fmt.Sprintf(" %s=%s", h.Key, h.Value)
	}
	if !showsOutput(blocks[2], got, false) {
		t.Errorf("README.md shows:\n%s\nThe relay published:\n%s", blocks[2], got)
	}
}
