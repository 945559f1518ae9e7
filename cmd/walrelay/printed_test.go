package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// Operators paste what messages, the help and the manual show, so each command in them must parse.
func TestPrintedCommandsParse(t *testing.T) {
	commands := 0
	check := func(where, text string) {
		for _, line := range commandLines(text) {
			commands++
			if err := line.parse(newRoot()); err != nil {
				t.Errorf("%s: walrelay %s: %v", where, strings.Join(line.words, " "), err)
			}
		}
	}

	for _, p := range listPackages(t) {
		if !strings.HasPrefix(p.ImportPath, "walrelay/test/") {
			eachMessage(t, p, check)
		}
	}

	inMessages := commands
	eachPage(t, check)
	if inMessages < 200 || commands-inMessages < 400 {
		t.Errorf("only %d commands were found in messages, and %d in pages", inMessages, commands-inMessages)
	}
}

func TestWrongCommandsAreFound(t *testing.T) {
	for text, want := range map[string]string{
		"run walrelay slot recover, and then start walrelay again":       "",
		"journalctl -u walrelay -n 20":                                   "",
		"walrelay needs PostgreSQL 14":                                   "",
		"walrelay status shows --nothing":                                "",
		"`walrelay audit --since TIME` or `walrelay replay --from-id 7`": "",
		"run walrelay slot recover --undecided publish --yse to go on":   "unknown flag",
		"run: walrelay pause --topic 'a b' \\\n  --wait soon":            "invalid duration",
		"`walrelay slot recovr`":                                         "unknown command",
		"then run walrelay slots drop":                                   "unknown command",
		"run walrelay migrate marks":                                     "unknown command",
		"`walrelay dead-letter list 42`":                                 "takes no arguments",
	} {
		got := ""
		for _, line := range commandLines(text) {
			if err := line.parse(newRoot()); err != nil {
				got += err.Error()
			}
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// commandLine is what follows the program's name in a text.
type commandLine struct {
	words    []string
	intended bool // the context shows that the first word is meant as a command
	quoted   bool // no prose follows the command
}

var (
	programName = regexp.MustCompile("(?m)(`|\"|^\\$ |[Rr]un:? |bin/|^| )walrelay ")
	// A word is quoted text or a run of other characters. Punctuation and the operators of the shell end a command.
	nextWord    = regexp.MustCompile(`^ +('[^'\n]*'|"[^"\s][^"\n]*"|<\w[\w -]*>|(?:[^\s"'|<>#&;(),.:` + "`" + `]|[,.:]\w)+)`)
	placeholder = regexp.MustCompile(`[%$<…{]|^[A-Z_]+$`)
)

func commandLines(text string) (lines []commandLine) {
	text = strings.ReplaceAll(text, "\\\n", " ")
	for _, at := range programName.FindAllStringSubmatchIndex(text, -1) {
		before := text[at[2]:at[3]]
		rest := text[at[1]-1:]
		var line commandLine
		for word := nextWord.FindStringSubmatch(rest); word != nil; word = nextWord.FindStringSubmatch(rest) {
			line.words = append(line.words, strings.Trim(word[1], `'"`))
			rest = rest[len(word[0]):]
		}

		line.quoted = before == "`" && strings.HasPrefix(rest, "`") || before == "$ "
		if before == " " && len(line.words) > 0 && strings.HasPrefix(line.words[0], "-") { // the name is an argument of another program
			continue
		}
		line.intended = line.quoted || strings.HasPrefix(strings.ToLower(before), "run") || before == "bin/"
		lines = append(lines, line)
	}
	return lines
}

// parse finds the command, and gives it the flags that follow it. The first other word begins prose, unless the line is quoted.
func (l commandLine) parse(root *cobra.Command) error {
	root.InitDefaultHelpCmd()
	cmd := root
	words := l.words
	for len(words) > 0 {
		word := words[0]
		words = words[1:]
		i := slices.IndexFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word })
		switch {
		case i >= 0:
			cmd = cmd.Commands()[i]
		case strings.HasPrefix(word, "-") && len(word) > 1:
			var err error
			if words, err = parseFlag(cmd, word, words); err != nil {
				return err
			}
		case placeholder.MatchString(word):
			return nil
		case l.quoted, l.intended && cmd.HasSubCommands() && !slices.Contains([]string{"with", "as", "again", "in", "on"}, word):
			return cmd.ValidateArgs([]string{word})
		default:
			return nil
		}
	}
	return nil
}

// parseFlag parses a flag with its value, and returns the remaining words. Prose may name a flag without a value.
func parseFlag(cmd *cobra.Command, word string, rest []string) ([]string, error) {
	cmd.InitDefaultHelpFlag()
	name, value, hasValue := strings.Cut(strings.TrimLeft(word, "-"), "=")
	flag := cmd.Flag(name)
	if !strings.HasPrefix(word, "--") && len(name) == 1 {
		flag = cmd.Flags().ShorthandLookup(name)
	}

	switch {
	case placeholder.MatchString(name):
		return rest, nil
	case flag == nil:
		return nil, fmt.Errorf("unknown flag %s", word)
	case !hasValue && flag.NoOptDefVal == "" && len(rest) > 0:
		value = rest[0]
		hasValue = true
		rest = rest[1:]
	}
	if !hasValue || placeholder.MatchString(value) {
		return rest, nil
	}
	return rest, flag.Value.Set(value)
}

// eachMessage visits the string expressions of a package.
func eachMessage(t *testing.T, p goPackage, visit func(where, text string)) {
	files := token.NewFileSet()
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		ast.Inspect(file, func(node ast.Node) bool {
			if e, ok := node.(ast.Expr); ok {
				if text := messageText(e); strings.Contains(text, "walrelay ") {
					visit(files.Position(node.Pos()).String(), text)
				}
			}
			return true
		})
	}
}

// messageText approximates the value of an expression. It is "%s" for what only the running program knows.
func messageText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		return messageText(e.X) + messageText(e.Y)
	case *ast.CallExpr:
		return callText(e)
	}
	return "%s"
}

var verb = regexp.MustCompile(`%[^a-zA-Z%]*[a-zA-Z]`)

// callText knows the functions that insert the program's name, which includes any --pipeline, and fills in format strings.
func callText(call *ast.CallExpr) string {
	name := ""
	switch f := call.Fun.(type) {
	case *ast.Ident:
		name = f.Name
	case *ast.SelectorExpr:
		name = f.Sel.Name
	}

	switch {
	case name == "program":
		return "walrelay"
	case name == "Command" && len(call.Args) == 1:
		return "run walrelay " + messageText(call.Args[0])
	}

	for i, arg := range call.Args {
		if _, isCall := arg.(*ast.CallExpr); isCall {
			continue
		}
		if format := messageText(arg); format != "%s" && verb.MatchString(format) {
			values := call.Args[i+1:]
			return verb.ReplaceAllStringFunc(format, func(v string) string {
				if len(values) == 0 || strings.Contains(v, "[") {
					values = nil
					return "%s"
				}
				v = messageText(values[0])
				values = values[1:]
				return v
			})
		}
	}
	return "%s"
}

// eachPage visits the manual, the examples' pages, and the files that are deployed, such as the alerts.
func eachPage(t *testing.T, visit func(where, text string)) {
	root := os.DirFS("../..")
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (path == "test" || path != "." && path[0] == '.' || entry.Name() == "node_modules"):
			return fs.SkipDir
		case !slices.Contains([]string{".md", ".yml", ".yaml", ".html", ".txt"}, filepath.Ext(path)):
			return nil
		}

		text, err := fs.ReadFile(root, path)
		visit(path, string(text))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
