package main

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
)

var listedName = regexp.MustCompile(`(?m)^[A-Z][A-Z0-9_]+`)

func TestConfigListsEverySettingWithinTheScreen(t *testing.T) {
	_, stdout, _ := call(t, nil, "config")
	if got, want := len(listedName.FindAllString(stdout, -1)), len(config.Settings()); got != want {
		t.Errorf("%d settings are listed, want %d", got, want)
	}
	for line := range strings.SplitSeq(stdout, "\n") {
		if utf8.RuneCountInString(line) > printer.Screen {
			t.Errorf("this line is wider than the screen: %s", line)
		}
	}
}

func TestConfigSearch(t *testing.T) {
	for search, want := range map[string][]string{
		"KAFKA_TLS":         {"KAFKA_TLS"}, // although other names and descriptions contain it
		"kafka_tls":         {"KAFKA_TLS"},
		"DATABASE_URL_FILE": {"DATABASE_URL"},
		"log_":              {"LOG_LEVEL", "LOG_FORMAT"},
		"minimum log level": {"LOG_LEVEL"},
	} {
		args := append([]string{"config"}, strings.Fields(search)...)
		code, stdout, stderr := call(t, nil, args...)
		if got := listedName.FindAllString(stdout, -1); code != cli.ExitOK || !slices.Equal(got, want) {
			t.Errorf("%s: exit code %d and %q, want %q\n%s", search, code, got, want, stderr)
		}

		var listed []struct{ Name string }
		_, stdout, _ = call(t, nil, append(args, "--json")...)
		if err := json.Unmarshal([]byte(stdout), &listed); err != nil || len(listed) != len(want) || listed[0].Name != want[0] {
			t.Errorf("%s --json: %v, %v", search, listed, err)
		}
	}
	for args, want := range map[string]string{"config nonesuch": `no variable matches "nonesuch"`, "config --check tls": "--check takes no arguments"} {
		if code, stdout, stderr := call(t, nil, strings.Fields(args)...); code != cli.ExitConfig || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d\n%s%s", args, code, stdout, stderr)
		}
	}
}

func TestCheckNotesAMisspeltPlaceholder(t *testing.T) {
	for topic, want := range map[string]string{
		"{service}.{aggregate}": "",
		"{service}.{agregate}":  "note: ROUTER_TOPIC takes {agregate} from a column of that name: did you mean {aggregate}?\n",
		"{service}.{region}":    "",
	} {
		environ := map[string]string{
			"DATABASE_URL":   "postgres://relay@127.0.0.1:1/shop",
			"KAFKA_BROKERS":  "127.0.0.1:1",
			"ROUTER_TOPIC":   topic,
			"ROUTER_HEADERS": "service",
		}
		if code, _, stderr := call(t, environ, "config", "--check"); code != cli.ExitOK || stderr != want {
			t.Errorf("%s: exit code %d and %q, want %q", topic, code, stderr, want)
		}
	}
}
