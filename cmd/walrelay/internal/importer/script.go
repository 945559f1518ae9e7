package importer

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

const maxScriptSize = 64 << 10 // bytes; bounds the recursion of the shell parser

var (
	commandLine = regexp.MustCompile(`(?m)^[ \t]*(\$ |sudo |(docker|kubectl) .* |\w+="?\$\(|[^#!/\s].*\|[ \t]*)?(curl(\.exe)?|(docker|podman) run)\s`)
	prompt      = regexp.MustCompile(`(?m)^\$ `)
	bodyOption  = regexp.MustCompile(`^(--json|--data(-raw|-binary|-ascii)?|-[fiksSvL]*d)`)
)

// parseScript reads the curl and docker run commands and the exported variables of a shell script.
// The script is only parsed: whatever a shell would substitute becomes unknownValue.
func (f *File) parseScript(text []byte) error {
	if len(text) > maxScriptSize {
		return errors.New("the script is larger than 64 KiB: give only the command that creates the connector")
	}

	script, err := syntax.NewParser().Parse(bytes.NewReader(prompt.ReplaceAll(text, nil)), "")
	if err != nil {
		return scriptError(err)
	}

	exported := make(map[string]string)
	piped := make(map[*syntax.Stmt]*syntax.Stmt) // the command that writes to each command's input
	syntax.Walk(script, func(node syntax.Node) bool {
		switch node := node.(type) {
		case *syntax.Assign:
			if node.Name != nil && !node.Naked {
				assign(exported, node.Name.Value, wordText(node.Value, unquotedEscape))
			}
		case *syntax.BinaryCmd:
			if node.Op == syntax.Pipe {
				piped[node.Y] = node.X
			}
		case *syntax.Stmt:
			if err == nil {
				err = f.addCommand(node, piped[node])
			}
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	if len(f.connectors) > 0 {
		return nil
	}

	return f.addContainer(exported, false)
}

// assign records a shell's assignment. Which of several different ones runs is unknown.
func assign(environment map[string]string, name, value string) {
	if previous, found := environment[name]; found && previous != value {
		value = unknownValue
	}
	environment[name] = value
}

func scriptError(err error) error {
	const fix = "check the quotes and here-documents, or give only the JSON"
	if invalid, ok := errors.AsType[syntax.ParseError](err); ok {
		return fmt.Errorf("line %d: invalid shell script: %s", invalid.Pos.Line(), fix)
	}
	return errors.New("invalid shell script: " + fix)
}

func arguments(command *syntax.Stmt) (args []string) {
	if call, ok := command.Cmd.(*syntax.CallExpr); ok {
		for _, word := range call.Args {
			args = append(args, wordText(word, unquotedEscape))
		}
	}
	return args
}

// addCommand adds what a curl or docker run command configures. source is nil unless it reads a pipe.
func (f *File) addCommand(command, source *syntax.Stmt) (err error) {
	args := arguments(command)
	isCurl := func(arg string) bool { return strings.TrimSuffix(path.Base(arg), ".exe") == "curl" }
	if at := slices.IndexFunc(args, isCurl); at >= 0 {
		err = f.addCurl(args[at+1:], standardInput(command, source))
	} else if slices.Contains(args, "run") {
		err = f.addDockerRun(args)
	}
	if err != nil {
		return fmt.Errorf("the command on line %d: %w", command.Pos().Line(), err)
	}
	return nil
}

func (f *File) addCurl(args []string, input string) error {
	var target, bodies []string
	for i := 0; i < len(args); i++ {
		option := bodyOption.FindString(args[i])
		switch {
		case option == "":
			target = append(target, args[i])
		case option != args[i]:
			bodies = append(bodies, strings.TrimPrefix(args[i][len(option):], "="))
		case i+1 < len(args):
			i++
			bodies = append(bodies, args[i])
		}
	}

	for _, body := range bodies {
		if body == "@-" || body == "@/dev/stdin" {
			body = input
		}
		if err := f.addRequest(strings.Join(target, " "), body); err != nil {
			return err
		}
	}

	return nil
}

// standardInput returns the text of a here-document, also if cat or echo passes it through a pipe.
func standardInput(command, source *syntax.Stmt) string {
	for _, r := range command.Redirs {
		switch r.Op {
		case syntax.WordHdoc:
			return wordText(r.Word, unquotedEscape)
		case syntax.Hdoc, syntax.DashHdoc:
			if delimiter := r.Word.Lit(); delimiter == "" || strings.Contains(delimiter, `\`) {
				return wordText(r.Hdoc, nil)
			}
			return wordText(r.Hdoc, documentEscape)
		case syntax.RdrIn:
			return "@file"
		}
	}

	if source != nil {
		switch args := arguments(source); {
		case slices.Equal(args, []string{"cat"}):
			return standardInput(source, nil)
		case len(args) == 2 && args[0] == "echo" && !strings.Contains(args[1], `\`): // shells differ on backslashes
			return args[1]
		}
	}

	return unknownValue
}

func (f *File) addDockerRun(args []string) error {
	environment := make(map[string]string)
	partial := false
	for i, arg := range args {
		entry, attached := strings.CutPrefix(arg, "--env=")
		switch {
		case attached:
			setVariable(environment, entry)
		case arg == "-e" || arg == "--env":
			if i+1 < len(args) {
				setVariable(environment, args[i+1])
			}
		case strings.HasPrefix(arg, "--env-file"), configMount.MatchString(arg):
			partial = true
		case strings.HasPrefix(arg, "-e"):
			setVariable(environment, arg[2:])
		}
	}
	return f.addContainer(environment, partial)
}

// What a backslash escapes in each context. The parser has already removed line continuations.
var (
	unquotedEscape = regexp.MustCompile(`\\(.)`)
	quotedEscape   = regexp.MustCompile("\\\\([$`\"\\\\])")
	documentEscape = regexp.MustCompile("\\\\([$`\\\\])")
	// These are the escapes of $'...' that browsers write in "Copy as cURL".
	ansiEscapes = strings.NewReplacer(`\\`, `\`, `\'`, `'`, `\"`, `"`, `\n`, "\n", `\r`, "\r", `\t`, "\t", `\`, unknownValue)
)

// wordText returns a word without its quotes. escape is nil if backslashes are literal.
func wordText(word *syntax.Word, escape *regexp.Regexp) string {
	if word == nil {
		return ""
	}

	var text strings.Builder
	for _, part := range word.Parts {
		switch part := part.(type) {
		case *syntax.Lit:
			if escape == nil {
				text.WriteString(part.Value)
			} else {
				text.WriteString(escape.ReplaceAllString(part.Value, "$1"))
			}
		case *syntax.SglQuoted:
			if part.Dollar {
				text.WriteString(ansiEscapes.Replace(part.Value))
			} else {
				text.WriteString(part.Value)
			}
		case *syntax.DblQuoted:
			text.WriteString(wordText(&syntax.Word{Parts: part.Parts}, quotedEscape))
		default:
			text.WriteString(unknownValue)
		}
	}

	return text.String()
}

// assignedValue returns the value that a shell gives to NAME in NAME=text.
func assignedValue(text string) (value string, ok bool) {
	if len(text) > maxScriptSize {
		return "", false
	}

	script, err := syntax.NewParser().Parse(strings.NewReader("NAME="+text), "")
	if err != nil || len(script.Stmts) != 1 || strings.HasSuffix(text, `\`) {
		return "", false
	}

	call, ok := script.Stmts[0].Cmd.(*syntax.CallExpr)
	if !ok || len(call.Assigns) != 1 || len(call.Args) > 0 {
		return "", false
	}

	return wordText(call.Assigns[0].Value, unquotedEscape), true
}
