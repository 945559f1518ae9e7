package sink

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The tests of ordering cannot provoke every one of the messages, so this one reads the library's source.
func TestClientHasTheLogMessages(t *testing.T) {
	const format = `{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}`
	files, err := exec.CommandContext(t.Context(), "go", "list", "-f", format, "github.com/twmb/franz-go/pkg/kgo").Output()
	if err != nil {
		t.Fatal(err)
	}

	var source strings.Builder
	for file := range strings.Lines(string(files)) {
		text, err := os.ReadFile(strings.TrimSpace(file))
		if err != nil {
			t.Fatal(err)
		}
		source.Write(text)
	}

	for _, literal := range []string{
		`"` + logBatchFailed + `"`,
		`"` + logTopicWaitFailed + `"`,
		`"` + logPartitionLoadError + `"`,
		`"will_fail"`,
		logSequenceResetSuffix + `"`,
		`"` + logProduced + `"`,
		`"` + logMetadataUpdate + `"`,
		logInnerErrors,
		logMissingPartition,
	} {
		if !strings.Contains(source.String(), literal) {
			t.Errorf("franz-go no longer logs %s", literal)
		}
	}
}
