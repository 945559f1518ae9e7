package demo

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"walrelay/cmd/walrelay/internal/printer"
)

// view prints the demo's output. It is safe for concurrent use.
type view struct {
	out    io.Writer
	colour bool

	records, deadLetters atomic.Int64 // how many were shown in full

	mu struct {
		sync.Mutex
		last   time.Time // when the previous step finished
		prompt string    // of the console, while it waits for a line
	}
}

func newView(out io.Writer, colour bool) *view {
	v := &view{out: out, colour: colour}
	v.mu.last = time.Now()
	return v
}

// Styles of a terminal (ECMA-48, SGR).
const (
	bold  = "1"
	dim   = "2"
	green = "32"
	amber = "33"
	red   = "31"
)

func (v *view) paint(style, text string) string {
	if !v.colour {
		return text
	}
	return "\x1b[" + style + "m" + text + "\x1b[0m"
}

func (v *view) title() {
	fmt.Fprintf(v.out, "%s\n\n", v.paint(bold, "walrelay demo: temporary local servers, removed on exit"))
}

// progress reports on a step that is still running.
func (v *view) progress(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	fmt.Fprintf(v.out, "  %s\n", v.paint(dim, text))
}

// step reports a completed step and its duration.
func (v *view) step(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	now := time.Now()
	fmt.Fprintf(v.out, "  %-64s %s\n", text, v.paint(dim, fmt.Sprintf("%4.1f s", now.Sub(v.mu.last).Seconds())))
	v.mu.last = now
}

const row = "%-26s %-8s %-20s %10s\n"

// ready prints the addresses of the status page and of the servers.
func (v *view) ready(address, databaseURL string, brokers []string) {
	page := ""
	if address != "off" {
		page = ", status page on http://" + address + "/"
	}

	v.step("relay" + page)
	v.mu.Lock()
	defer v.mu.Unlock()

	fmt.Fprintf(v.out, "\nYour own programs can connect with:\n\n  export DATABASE_URL=%s\n  export KAFKA_BROKERS=%s\n",
		printer.ShellWord(databaseURL), strings.Join(brokers, ","))
}

func ending(d time.Duration) string {
	if d > 0 {
		return fmt.Sprintf("the demo stops after %s", d)
	}
	return "press Ctrl-C to stop"
}

// invite asks the user to write events.
func (v *view) invite(table string, d time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()

	fmt.Fprintf(v.out, "\nInsert events into %s from there, or paste SQL here, with a final\nsemicolon, and press Enter. "+
		"An empty line discards an unfinished statement.\nEach record is shown below; %s.\n\n", table, ending(d))
}

// tableHeader introduces the order service's events, with a note on ordering if each event type has its own topic.
func (v *view) tableHeader(rate float64, d time.Duration, topics int) {
	v.mu.Lock()
	defer v.mu.Unlock()

	fmt.Fprintf(v.out, "\nAn order service writes about %g events a second; %s.\nWith --rate 0, only you write events.\n\n", rate, ending(d))
	if topics == len(kinds) {
		fmt.Fprint(v.out, "Each event type has its own topic here, and Kafka keeps no order between topics,\n"+
			"so OrderConfirmed can overtake OrderCreated. To keep an aggregate's events in\n"+
			"order, set ROUTER_TOPIC='{service}.{aggregate}'.\n\n")
	}
	fmt.Fprint(v.out, v.paint(bold, fmt.Sprintf(row, "TOPIC", "KEY", "EVENT TYPE", "LATENCY")))
}

// event shows one event as a consumer sees it. The latency is from the return of COMMIT.
func (v *view) event(a arrival, latency time.Duration, warmUp bool) {
	style := green
	text := milliseconds(latency)
	switch {
	case warmUp:
		style = dim
	case latency == 0:
		text = "at once" // the consumer had it before COMMIT returned to the service
	case latency > 100*time.Millisecond:
		style = red
	case latency > 10*time.Millisecond:
		style = amber
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	// Pad before coloring, because escape sequences would count towards the width.
	fmt.Fprintf(v.out, "%-26s %-8s %-20s %s", a.topic, a.key, a.eventType, v.paint(style, fmt.Sprintf("%10s", text)))
	if warmUp {
		fmt.Fprint(v.out, v.paint(dim, "  first use of the topic"))
	}
	fmt.Fprintln(v.out)
}

func (v *view) summary(t totals, lag string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	outcome := v.paint(green, fmt.Sprintf("%d lost, %d duplicates", t.lost, t.duplicates))
	if t.lost+t.duplicates > 0 {
		outcome = v.paint(red, fmt.Sprintf("%d lost, %d duplicates", t.lost, t.duplicates))
	}

	fmt.Fprintf(v.out, "\n%s\n", v.paint(bold, "summary"))
	var lines [][2]string
	orders := t.transactions+t.declined > 0
	if orders {
		lines = [][2]string{
			{"events", fmt.Sprintf("%d from %s: %s", t.events, printer.Count(t.transactions, "transaction"), outcome)},
			{"rolled back", fmt.Sprintf("%s, %d of their events published", printer.Count(t.declined, "transaction"), t.uncommitted)},
			{"latency", fmt.Sprintf("p50 %s, p99 %s over %d events, from the return of COMMIT to the consumer", milliseconds(t.p50), milliseconds(t.p99), t.timed)},
		}
	}

	if records, deadLetters := int(v.records.Load()), int(v.deadLetters.Load()); !orders || records+deadLetters > 0 {
		lines = append(lines, [2]string{"yours", printer.Count(records, "record") + " and " + printer.Count(deadLetters, "dead letter") + " shown"})
	}

	for _, line := range append(lines, [2]string{"slot lag", lag}) {
		fmt.Fprintf(v.out, "  %-12s %s\n", line[0], line[1])
	}
}

func milliseconds(d time.Duration) string {
	ms := float64(d) / float64(time.Millisecond)
	if ms < 10 {
		return fmt.Sprintf("%.2f ms", ms)
	}
	return fmt.Sprintf("%.0f ms", ms)
}
