package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/decoder"
	"walrelay/relay"
	"walrelay/router"
)

// maxRefusals limits the warnings of one check, because each row can have a reason of its own.
const maxRefusals = 5

// refusals warns of the reasons why sampled rows cannot be published, once for each.
type refusals struct {
	database *database
	check    string
	reasons  []string
}

// predictsFailure reports whether the relay will meet the row's error. If it publishes no existing rows,
// the newest one shows what the application writes.
func (d *database) predictsFailure(row *advice.Row) bool {
	if d.outbox.AfterPublish == checkpoint.Keep || d.cfg.Relay.ExistingRows == relay.SkipRows {
		return row.Err != nil && row.Pending && row.Newest
	}
	return row.Err != nil && row.Pending
}

// report takes an error of the decoder or the router.
func (r *refusals) report(err error) {
	var reason string
	var fix []Step
	if unroutable, ok := errors.AsType[*router.Unroutable](err); ok {
		reason = unroutable.Reason
	} else if undecodable, ok := errors.AsType[*decoder.RowError](err); ok {
		reason = fmt.Sprintf("column %q %v", undecodable.Column, undecodable.Err)
		fix = []Step{r.database.undecodableFix(undecodable.Column)}
	}

	if reason == "" || len(r.reasons) == maxRefusals || slices.Contains(r.reasons, reason) {
		return
	}

	r.reasons = append(r.reasons, reason)
	r.database.warn(r.check, r.database.rejectionEffect()+": "+reason, fix...)
}

// rejectionEffect says what the relay does with rows that it cannot publish.
func (c *checker) rejectionEffect() string {
	if c.cfg.Relay.UsesDeadLetters() {
		return "rows would be dead-lettered"
	}
	return "rows would halt the relay"
}

// undecodableFix names the settings that map a column, or one of its JSON fields.
func (d *database) undecodableFix(column string) Step {
	c := d.outbox.Columns
	failed, _ := decoder.Locate(d.server.Columns, column)
	var variables []string
	for _, s := range []struct{ suffix, value string }{
		{"ID", c.ID}, {"EVENT_ID", c.EventID}, {"AGGREGATE_TYPE", c.AggregateType}, {"AGGREGATE_ID", c.AggregateID}, {"EVENT_TYPE", c.EventType},
		{"PAYLOAD", c.Payload}, {"HEADERS", c.Headers}, {"TOPIC", c.Topic}, {"PARTITION_KEY", c.PartitionKey}, {"CREATED_AT", c.CreatedAt},
	} {
		if at, _ := decoder.Locate(d.server.Columns, s.value); at >= 0 && at == failed {
			variables = append(variables, "OUTBOX_COLUMN_"+s.suffix)
		}
	}

	const correct = "correct the rows and the application that writes them"
	switch {
	case len(variables) == 0:
		return do("%s, or change the ROUTER_* setting that uses the column", correct)
	case slices.Contains(variables, "OUTBOX_COLUMN_ID"), slices.Contains(variables, "OUTBOX_COLUMN_PAYLOAD"): // neither can be -
		return do("%s, or change %s", correct, strings.Join(variables, " or "))
	}
	return do("%s; or set %s to another column, or to - if events have no such value", correct, strings.Join(variables, " and "))
}
