package relay

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/decoder"
	"walrelay/delivery"
)

func TestHelpListsEveryRestartReason(t *testing.T) {
	source, err := os.ReadFile("../delivery/restart.go")
	if err != nil {
		t.Fatal(err)
	}

	labels := []string{reason(errors.New("EOF")), reason(new(decoder.MalformedError)), reason(new(delivery.PoisonError)), reason(errYielded)}
	constants := regexp.MustCompile(`(?m)^\tReason\w+ += "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	if len(constants) != len(delivery.RestartReasons()) {
		t.Errorf("restart.go declares %d reasons, but RestartReasons returns %d", len(constants), len(delivery.RestartReasons()))
	}

	for _, c := range constants {
		labels = append(labels, c[1])
	}

	help := newMetrics(prometheus.NewRegistry()).sessions.WithLabelValues("any").Desc().String()
	words := strings.FieldsFunc(help, func(r rune) bool { return strings.ContainsRune(" ,.", r) })
	for _, label := range labels {
		if !slices.Contains(words, label) {
			t.Errorf("%s is missing in %s", label, help)
		}
	}
}
