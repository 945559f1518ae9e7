package operations

import (
	"strings"
	"testing"

	"walrelay/internal/version"
	"walrelay/test/integration/fixture"
)

func TestEveryInterfaceNamesTheVersion(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	printed := strings.Fields(f.Walrelay(t, 0, "version"))[1]
	if !strings.HasPrefix(strings.TrimPrefix(printed, "v"), version.Number) {
		t.Errorf("the program prints the version %s, but the source has %s", printed, version.Number)
	}

	b := f.Binary(t).Ready(t)
	fixture.Contains(t, b.Metrics(t), `walrelay_build_info{version="`+printed+`"} 1`)
	f.Setenv("HTTP_ADDR", b.Addr(t))
	fixture.Contains(t, strings.ReplaceAll(f.Walrelay(t, 0, "status", "--json"), " ", ""), `"version":"`+printed+`"`)
}
