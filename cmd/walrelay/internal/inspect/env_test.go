package inspect

import (
	"os/exec"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/config"
)

// A shell interprets each line, whereas Docker's --env-file passes it on verbatim.
func TestEnvSurvivesShellAndVerbatimLoading(t *testing.T) {
	for _, value := range []string{"s=NEW", "s=on(java.lang.Object)", "s=Outer$Inner", "s=$(echo x)`echo y`", `s="it's, new"`, "s=a #b;c", "s=a:~", "s=a'"} {
		line, err := envFile([]guess.Setting{{Name: "OUTBOX_PENDING", Value: value}})
		if err != nil {
			t.Fatal(err)
		}

		sourced, err := exec.CommandContext(t.Context(), "sh", "-c", line+`printf %s "$OUTBOX_PENDING"`).Output()
		if err != nil || string(sourced) != value {
			t.Errorf("sh read %q as %q: %v", line, sourced, err)
		}
		cfg, _, err := config.Load([]string{strings.TrimSpace(line)}, "DATABASE_URL", "KAFKA_BROKERS")
		if err != nil || cfg.Outbox.Pending != value {
			t.Errorf("the relay read %q as %q: %v", line, cfg.Outbox.Pending, err)
		}
	}
}
