package pause

import (
	"context"
	"fmt"
	"io"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/requests"
	"walrelay/config"
	"walrelay/postgres/deadletter"
	"walrelay/runner/supervisor"
)

// describeDeadLetters returns lines about the waiting dead letters, or "" if there are none. An operator who pauses in
// order to start another publisher could not tell their rows from published ones.
func describeDeadLetters(ctx context.Context, admin *deadletter.Admin, cfg config.Config, program string) (string, error) {
	waiting, err := admin.Count(ctx)
	if err != nil || waiting == 0 {
		return "", err
	}

	text := fmt.Sprintf("Not on Kafka, and not pending in the outbox: %s. See: %s dead-letter list\n", printer.Count(waiting, "dead letter"), program)
	if cfg.Relay.AfterPublish != checkpoint.Keep {
		text += fmt.Sprintf("Before another publisher takes over, make their rows pending again: %s dead-letter requeue\n", program)
	}
	return text, nil
}

func (f *flags) printFleetDeadLetters(ctx context.Context, w io.Writer, all *fleet.Fleet, tables []config.Pipeline) {
	requests.EachAdmin(ctx, &f.Session, all, tables, func(admin *deadletter.Admin, p config.Pipeline) (string, error) {
		return describeDeadLetters(ctx, admin, p.Config, supervisor.Program(p.Name))
	}, func(_ config.Pipeline, text string) { fmt.Fprint(w, text) })
}
