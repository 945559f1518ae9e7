package docs

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The guide installs few of the optional objects, so this test installs all of them and follows the last steps.
func TestRemovalLeavesNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, "the commands of the guide", "psql is not on the PATH")
	}

	f := fixture.New(t, fixture.Bare())
	script := `walrelay migrate up --functions --notify
		psql "$ADMIN" -c 'create publication walrelay_1of2' -c 'create role ROLE'
		`
	_, steps, _ := strings.Cut(read(t, "docs/guide/removal.md"), "\n## 4. ")
	for _, block := range element.FindAllStringSubmatch(steps, -1) {
		script += block[2]
	}

	role := f.Slot + "_removed" // other tests share the server's roles
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", strings.NewReplacer("ROLE", role, " walrelay;", " "+role+";").Replace(script))
	cmd.Env = []string{"PATH=" + programs(t) + ":" + os.Getenv("PATH"), "ADMIN=" + f.DB.URL(), "DATABASE_URL=" + f.DB.URL(),
		"REPLICATION_MESSAGE_PREFIX=shop", "RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true"}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}

	left := f.DB.Text(t, `SELECT string_agg(name, ' ') FROM (SELECT pubname FROM pg_publication
		UNION ALL SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace
		UNION ALL SELECT typname FROM pg_type WHERE typnamespace = 'public'::regnamespace
		UNION ALL SELECT proname FROM pg_proc WHERE pronamespace = 'public'::regnamespace) objects (name)`)
	if left != "" {
		t.Errorf("these objects remain: %s", left)
	}
}
