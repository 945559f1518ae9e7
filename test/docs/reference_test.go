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

const commandsIntro = `<!-- Generated from the program's help by "make manual". -->
# Commands

This page has the text of ` + "`walrelay --help`" + ` and of each command's help. Commands take their settings from the same
[environment variables](configuration.md) as the relay. If a process has several [pipelines](../advanced/pipelines.md), the flag
` + "`--pipeline`" + ` selects one for any command.

| Command | Purpose |
|---|---|
`

// helpBoilerplate matches the parts of the help that are the same for every command.
var helpBoilerplate = regexp.MustCompile(`(?m)^ +-h, --help .*\n|^Global Flags:\n( .*\n)+|^Use "walrelay .* for more information.*\n`)

func TestCommandReference(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the program: not with -short")
	}

	program := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), fixture.Build(t), args...)
		cmd.Env = []string{}
		output, err := cmd.Output()
		if err != nil {
			t.Fatalf("walrelay %q: %v", args, err)
		}
		return string(output)
	}

	var index, sections strings.Builder
	var describe func(command string)
	describe = func(command string) {
		args := strings.Fields(command)[1:]
		help := strings.TrimSpace(helpBoilerplate.ReplaceAllString(program(append(args, "--help")...), ""))
		fmt.Fprintf(&sections, "\n%s %s\n\n```\n%s\n```\n", strings.Repeat("#", max(2, 1+len(args))), command, strings.TrimSuffix(help, "\n\nFlags:"))

		// Shell completion lists the subcommands as lines of a name, a tab and a summary.
		for line := range strings.Lines(program(append(append([]string{"__complete"}, args...), "")...)) {
			name, summary, found := strings.Cut(strings.TrimSpace(line), "\t")
			if !found || name == "help" || strings.HasPrefix(name, "-") {
				continue
			}
			fmt.Fprintf(&index, "| [`%s`](#%s) | %s |\n", strings.Join(append(args, name), " "), strings.ReplaceAll(command+" "+name, " ", "-"), summary)
			describe(command + " " + name)
		}
	}

	describe("walrelay")
	const page = "docs/reference/commands.md"
	if want := commandsIntro + index.String() + sections.String(); *update {
		rewrite(t, page, want)
	} else if read(t, page) != want {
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

// The first column of the page's tables quotes the program's messages, with "…" for their variable parts.
func TestQuotedMessagesExist(t *testing.T) {
	const page = "docs/operate/troubleshooting.md"
	texts := programTexts(t)
	tables, _, _ := strings.Cut(read(t, page), "\n## Doctor\n") // the last section, whose tables list no messages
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
