package docs

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var update = flag.Bool("update", false, "rewrite the references of the commands and metrics, and the output in the guide")

func rewrite(t *testing.T, page, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(root, page), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// commandTable matches the generated part of the command reference, with its markers.
var commandTable = regexp.MustCompile(`(?s)(<!-- Generated from .*? -->\n).*(<!-- End of the generated table)`)

func TestCommandReference(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the program: not with -short")
	}

	// Shell completion lists the commands as lines of a name, a tab and a summary.
	cmd := exec.CommandContext(t.Context(), fixture.Build(t), "__complete", "")
	cmd.Env = []string{}
	output, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	var table strings.Builder
	table.WriteString("\n| Command | Purpose |\n|---|---|\n")
	for line := range strings.Lines(string(output)) {
		if name, summary, found := strings.Cut(strings.TrimSpace(line), "\t"); found && name != "help" {
			fmt.Fprintf(&table, "| `%s` | %s |\n", name, summary)
		}
	}

	const page = "docs/reference/commands.md"
	text := read(t, page)
	at := commandTable.FindStringSubmatchIndex(text)
	if at == nil {
		t.Fatalf("%s has no markers for the table", page)
	}

	if want := text[:at[3]] + table.String() + "\n" + text[at[4]:]; *update {
		rewrite(t, page, want)
	} else if text != want {
		t.Errorf("%s is out of date: run make manual", page)
	}
}

// programTexts returns the string literals of the program, one per line. Concatenated literals are joined.
func programTexts(t *testing.T) string {
	var texts strings.Builder
	inspectProgram(t, func(n ast.Node) {
		if e, ok := n.(ast.Expr); ok {
			if text := literalText(e); text != unknownText {
				texts.WriteString(text + "\n")
			}
		}
	})
	return texts.String()
}

// inspectProgram visits each node of the program's source, in the order of the files' paths.
func inspectProgram(t *testing.T, visit func(ast.Node)) {
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "test" || d.Name() == "examples") {
			return filepath.SkipDir
		}
		if err != nil {
			return err
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}

		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution|parser.ParseComments)
		if err != nil {
			return err
		}

		ast.Inspect(file, func(n ast.Node) bool {
			visit(n)
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// unknownText stands for an operand that is not a literal.
const unknownText = "%v"

func literalText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return literalText(e.X) + literalText(e.Y)
		}
	}
	return unknownText
}

// The first column of the runbook's last table quotes the program's messages, with "…" for their variable parts.
func TestQuotedMessagesExist(t *testing.T) {
	const page = "docs/operate/runbook.md"
	texts := programTexts(t)
	_, tables, _ := strings.Cut(read(t, page), "\n## Messages\n")
	cells := regexp.MustCompile("(?m)^\\| (`.*?) \\|").FindAllStringSubmatch(tables, -1)
	if len(cells) == 0 {
		t.Errorf("%s quotes no messages", page)
	}

	for _, cell := range cells {
		for _, quoted := range code.FindAllString(cell[1], -1) {
			pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.Trim(quoted, "`")), "…", ".+")
			if !regexp.MustCompile(pattern).MatchString(texts) {
				t.Errorf("%s quotes %s, which is not a message of the program", page, quoted)
			}
		}
	}
}
