package fleet

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"walrelay/config"
	"walrelay/internal/commalist"
	"walrelay/runner/supervisor"
)

// Fleet is the tables of one OUTBOX_TABLES setting, and those on which a command has failed so far.
// It is used by one goroutine.
type Fleet struct {
	Template config.Pipeline
	Tables   []config.Pipeline // oldest first

	// Progress, if set, is called before each result of Run.
	Progress func(done, total int)

	unusable []error // of matching tables that have no valid settings
	failures []failure
}

type failure struct {
	pipeline string
	err      error
}

// New returns the resolved tables of a template. It fails if there are only errors, for example
// because the database is unavailable.
func New(template config.Pipeline, tables []config.Pipeline, errs []error) (*Fleet, error) {
	if len(tables) == 0 && len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return &Fleet{Template: template, Tables: tables, unusable: errs}, nil
}

// Run calls do for the tables as Each does. It passes the results to done, and records the errors
// for Err.
func Run[Result any](ctx context.Context, f *Fleet, tables []config.Pipeline, do func(config.Pipeline) (Result, error), done func(config.Pipeline, Result)) {
	finished := 0
	Each(ctx, tables, do, func(p config.Pipeline, result Result, err error) {
		finished++
		if f.Progress != nil {
			f.Progress(finished, len(tables))
		}
		if err != nil {
			f.Fail(p, err)
			return
		}
		done(p, result)
	})
}

// Fail records that the command has failed on a table. Call it at most once per table.
func (f *Fleet) Fail(p config.Pipeline, err error) {
	f.failures = append(f.failures, failure{p.Name, err})
}

// Succeeded returns the number of tables that have not failed.
func (f *Fleet) Succeeded() int { return len(f.Tables) - len(f.failures) }

// Err returns an error that names every failed table, or nil. Tables with the same error share a line.
func (f *Fleet) Err() error {
	failed := len(f.unusable) + len(f.failures)
	if failed == 0 {
		return nil
	}

	e := &tablesError{lines: []string{fmt.Sprintf("%d of %d tables failed:", failed, len(f.unusable)+len(f.Tables))}}
	for _, err := range f.unusable {
		e.lines = append(e.lines, err.Error())
	}

	var messages []string
	names := make(map[string][]string) // by message
	for _, one := range f.failures {
		message := one.err.Error()
		if names[message] == nil {
			messages = append(messages, message)
			e.causes = append(e.causes, one.err)
		}
		names[message] = append(names[message], one.pipeline)
	}

	for _, message := range messages {
		if all := names[message]; len(all) == 1 {
			e.lines = append(e.lines, fmt.Sprintf("pipeline %s: %s", all[0], supervisor.Hints(all[0], message)))
		} else {
			e.lines = append(e.lines, fmt.Sprintf("pipelines %s: %s", strings.Join(all, ", "), message))
		}
	}

	return e
}

// tablesError lists failed tables. It wraps their errors, which determine the exit code.
type tablesError struct {
	lines  []string
	causes []error
}

func (e *tablesError) Error() string {
	return strings.ReplaceAll(strings.Join(e.lines, "\n"), "\n", "\n  ")
}

func (e *tablesError) Unwrap() []error { return e.causes }

// Names lists the first few names and counts the rest.
func Names(names []string) string {
	return commalist.Join(names, 10)
}
