package polling

import (
	"os"
	"testing"
	"time"

	"walrelay/internal/size"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func TestValidateReportsEverySetting(t *testing.T) {
	good := Config{Interval: time.Second, BatchRows: 100, BatchBytes: size.Bytes(1 << 20), Notify: Auto}
	if errs := good.Validate(); len(errs) > 0 {
		t.Errorf("valid config: %v", errs)
	}
	if errs := (Config{Interval: time.Hour, BatchRows: 0, BatchBytes: 1, Notify: "sometimes"}).Validate(); len(errs) != 4 {
		t.Errorf("%d problems, want 4: %v", len(errs), errs)
	}
}
