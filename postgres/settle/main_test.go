package settle

import (
	"os"
	"testing"

	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }
