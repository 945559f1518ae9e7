package logonce

import (
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestWarnOncePerScopeAndKey(t *testing.T) {
	var out strings.Builder
	var level slog.LevelVar
	root := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: &level}))
	tenants := Scope(root)

	level.Set(slog.LevelError)
	Warn(tenants, "a", "disabled")
	level.Set(slog.LevelInfo)

	Warn(Scope(tenants.With("pipeline", 1)), "a", "first")
	Warn(Scope(tenants.With("pipeline", 2).WithGroup("relay")), "a", "repeated")
	Warn(tenants, "b", "key")
	Warn(Scope(root), "a", "scope")

	got := regexp.MustCompile(`msg=.*`).FindAllString(out.String(), -1)
	if want := []string{"msg=first pipeline=1", "msg=key", "msg=scope"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
