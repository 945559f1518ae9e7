// Package frameworks tests the recipes of docs/events/frameworks.md and go.md with the real libraries.
//
// Each directory of testdata is a project whose files are templates: {{code 2}} stands for the second code block in
// the stack's section of the page, and {{span "a"}} for its first code span that starts with "a". The first block holds
// shell commands, which the test runs in the project. A section without blocks gets those of saveSQL.
package frameworks

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
