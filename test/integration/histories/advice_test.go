package histories

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	"walrelay/postgres"
)

const (
	// maxRounds exceeds the number of repairs that the migrations of one history can need.
	maxRounds = 20

	waitingDeadLetters = "outbox_dead_letter WHERE letter_done_at IS NULL"
	failedDeadLetters  = waitingDeadLetters + " AND letter_reason = 'poison'"
)

var (
	advisedSetting    = regexp.MustCompile(`and set OUTBOX_COLUMN_(\w+)=(\w+)`)
	unknownFormerName = regexp.MustCompile(`(?s)\(published: ([^)]*)\).*OUTBOX_COLUMN_(\w+)=<its former name>`)
	storedValue       = regexp.MustCompile(`if it is the stored value "(\w+)":\s+(.*;)`)
)

// deliver ends the pauses, raises the size limit, and follows the relay's advice until nothing waits.
func (w *world) deliver() {
	w.do("start", "resume-all", "sync", "resume", "raise-limit")

	for range maxRounds {
		w.do("start", "resume-all", "resume")
		if w.allPaused || w.topicPaused {
			w.stop()
			w.followError(w.lastFailure)
			continue
		}

		w.sync()
		w.awaitDeadLetters()
		switch {
		case !w.running():
			w.followError(w.relay.Log())
		case w.exists(waitingDeadLetters):
			w.repairDeadLetters()
			w.do("retry")
		default:
			return
		}
	}

	w.t.Fatalf("dead end: events still wait after %d rounds of following the advice", maxRounds)
}

// awaitDeadLetters waits until the relay has published all dead letters, or one of them needs the operator.
func (w *world) awaitDeadLetters() {
	w.awaitNone(failedDeadLetters + " AND letter_request IS NOT NULL")
	w.awaitNone(waitingDeadLetters + " AND NOT EXISTS (SELECT FROM " + failedDeadLetters + ")")
}

// followError does what the error at the end of a process's output advises, but never discards an event.
func (w *world) followError(output string) {
	_, message, _ := strings.Cut("\n"+output, "\nwalrelay: ")
	w.t.Logf("error: %s", message)
	message = w.fillInFormerName(message)

	if strings.Contains(message, "walrelay migrate role") {
		w.exec(w.Walrelay(w.t, 0, "migrate", "role", "--name", w.Role()))
		return
	}

	advice, _, _ := strings.Cut(message, "or discard the event")
	var statements []string
	for part, isSQL := range postgres.SplitSQL(advice) {
		if isSQL {
			statements = append(statements, part)
		}
	}
	if len(statements) == 0 {
		w.t.Fatal("dead end: the error has no statement that keeps the events")
	}

	for _, statement := range statements {
		w.exec(statement)
	}
	for _, setting := range advisedSetting.FindAllStringSubmatch(message, -1) {
		w.table.columns[field(setting[1])].setName(setting[2])
	}
	w.set(w.table.settings())
}

// fillInFormerName replaces a placeholder with the name that the column has in the error's list of published columns.
func (w *world) fillInFormerName(message string) string {
	match := unknownFormerName.FindStringSubmatch(message)
	if match == nil {
		return message
	}

	c := w.table.columns[field(match[2])]
	for name := range strings.SplitSeq(match[1], ", ") {
		if slices.Contains(c.formerNames, name) {
			return strings.ReplaceAll(message, "<its former name>", name)
		}
	}

	w.t.Fatal("dead end: the error lists no former name of the column")
	return ""
}

// repairDeadLetters supplies the missing values of the failed dead letters, as dead-letter show advises.
func (w *world) repairDeadLetters() {
	for line := range strings.Lines(w.Walrelay(w.t, 0, "dead-letter", "list", "--json", "--reason", "poison")) {
		var deadLetter struct {
			EventID string `json:"event_id"`
		}
		if err := json.Unmarshal([]byte(line), &deadLetter); err != nil {
			w.t.Fatalf("%v: %s", err, line)
		}

		output := w.Walrelay(w.t, 0, "dead-letter", "show", deadLetter.EventID)
		for advice := range strings.SplitSeq(output, "supply the ") {
			switch {
			case strings.HasPrefix(advice, "payload"):
				w.supplyStoredValue(w.table.columns[payload], advice)
			case strings.HasPrefix(advice, "aggregate id"):
				w.supplyStoredValue(w.table.columns[aggregateID], advice)
			}
		}
	}
}

// supplyStoredValue chooses among the printed statements as an operator would, who knows the column's former names
// but not the event.
func (w *world) supplyStoredValue(c *column, advice string) {
	for _, choice := range storedValue.FindAllStringSubmatch(advice, -1) {
		if choice[1] == c.name || slices.Contains(c.formerNames, choice[1]) {
			w.t.Logf("repair: %s", choice[2])
			w.exec(choice[2])
			return
		}
	}
	w.t.Fatalf("lost: no stored value is offered for the %s", advice)
}
