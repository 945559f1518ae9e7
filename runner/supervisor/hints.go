package supervisor

import (
	"regexp"
	"strings"

	"walrelay/internal/plain"
)

// Program returns the start of a suggested command for a pipeline, whose name may be empty.
func Program(pipeline string) string {
	if pipeline == "" {
		return "walrelay"
	}
	return "walrelay --pipeline " + plain.Quote(pipeline)
}

// Command adds --pipeline to a suggested walrelay command, or to those mentioned in other advice.
func Command(pipeline, command string) string {
	if args, ok := strings.CutPrefix(command, "walrelay "); ok && args != "run" && args != "accept" && !strings.HasPrefix(args, "--pipeline ") {
		command = Program(pipeline) + " " + args
	}
	return Hints(pipeline, command)
}

var needsPipeline = regexp.MustCompile(`\bwalrelay (migrate|slot|pause|resume|dead-letter|audit|replay|reshard|inspect)\b`)

// Hints adds --pipeline to the commands that require it, in the output of a command or a status.
// A running relay writes its own advice with control.Options.Program.
func Hints(pipeline, message string) string {
	return needsPipeline.ReplaceAllStringFunc(message, func(command string) string {
		return Program(pipeline) + strings.TrimPrefix(command, "walrelay")
	})
}
