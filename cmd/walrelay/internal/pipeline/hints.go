package pipeline

import (
	"context"
	"log/slog"
	"regexp"
	"strings"

	"walrelay/internal/base/plain"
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
	if args, ok := strings.CutPrefix(command, "walrelay "); ok && args != "run" {
		command = Program(pipeline) + " " + args
	}
	return Hints(pipeline, command)
}

var needsPipeline = regexp.MustCompile(`\bwalrelay (migrate|slot|pause|resume|dead-letter|audit|replay|reshard)\b`)

// Hints adds --pipeline to the commands in a message that require it.
func Hints(pipeline, message string) string {
	return needsPipeline.ReplaceAllStringFunc(message, func(command string) string {
		return Program(pipeline) + strings.TrimPrefix(command, "walrelay")
	})
}

// hintHandler applies Hints to the log of a relay, which does not know the name of its pipeline.
type hintHandler struct {
	slog.Handler
	pipeline string
}

func (h hintHandler) Handle(ctx context.Context, r slog.Record) error {
	out := slog.NewRecord(r.Time, r.Level, Hints(h.pipeline, r.Message), r.PC)
	for a := range r.Attrs {
		if text := a.Value.String(); needsPipeline.MatchString(text) {
			a.Value = slog.StringValue(Hints(h.pipeline, text))
		}
		out.AddAttrs(a)
	}
	return h.Handler.Handle(ctx, out)
}

func (h hintHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return hintHandler{h.Handler.WithAttrs(attrs), h.pipeline}
}
