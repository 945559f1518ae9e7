package doctor

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"walrelay/internal/plain"
	"walrelay/outbox/identity"
)

// traceHeader matches the headers of tracing libraries, which give each sending its own values.
var traceHeader = regexp.MustCompile(`(?i)^((ce_|elastic-?apm-?)?trace(parent|state)|baggage|b3|newrelic|sentry-trace|diagnostic-id|x-amzn-trace-id|` +
	`x-cloud-trace-context|(x-b3|x-datadog|dd-pathway|uber|ot-tracer|x-instana|sw8).*|(x-)?(trace|span)[-_]?id)$`)

// formatHeader matches the headers by which consumers choose a deserializer. Any other may hold a secret, so no fix quotes its value.
var formatHeader = regexp.MustCompile(`(?i)^(__(key|content)?_?typeid__|content[-_]?type)$`)

// headerText matches the names and constants that ROUTER_HEADERS can express.
var headerText = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\w.$/+;:-]{1,199}$`) })

// compareHeaders compares the headers that the records in Kafka have. The relay may add others.
func (c *checker) compareHeaders(pairs []pair) {
	uses := make(map[string][]pair)
	for _, p := range pairs {
		for name := range p.record.headers {
			describesDelivery := p.record.hasID && (name == identity.PositionHeader || name == identity.ReplayedHeader)
			if !describesDelivery {
				uses[name] = append(uses[name], p)
			}
		}
	}

	// A setting has one value, so all findings show the ROUTER_HEADERS that fixes them together.
	entries := strings.FieldsFunc(c.cfg.Router.Headers, func(r rune) bool { return r == ',' })
	var reports []func()
	for _, name := range slices.Sorted(maps.Keys(uses)) {
		differing := c.differInHeader(name, uses[name])
		if len(differing) == 0 || traceHeader.MatchString(name) {
			continue
		}

		text := fmt.Sprintf("the relay would send another value in the header %q than another producer has", name)
		if differing[0].row.headers[name] == nil {
			text = fmt.Sprintf("the relay would omit the header %q, which another producer has sent", name)
		}

		fix := c.headerFix(name, uses[name], &entries)
		reports = append(reports, func() {
			if fix == (Step{}) {
				fix = set("ROUTER_HEADERS=%s", plain.Quote(strings.Join(entries, ",")))
			}
			c.reportDifference(differing, text, func(r *record) []datum { return r.headers[name] }, fix)
		})
	}

	for _, report := range reports {
		report()
	}
}

// differInHeader returns those of the pairs whose row lacks the record's values of a header. An uncertain pair counts
// only if no record at all has the value of any of these rows.
func (c *checker) differInHeader(name string, pairs []pair) []pair {
	ours := make(map[datum]bool)
	for _, p := range pairs {
		if values := p.row.headers[name]; values != nil {
			ours[values[0].asText()] = true
		}
	}
	noneAgrees := !slices.ContainsFunc(pairs, func(p pair) bool { return ours[p.record.headers[name][0].asText()] })

	return filter(pairs, func(p pair) bool {
		reliable := p.certain || (noneAgrees && p.row.maybeSentAs(p.record, c.sampled))
		same := slices.EqualFunc(p.record.headers[name], p.row.headers[name], func(a, b datum) bool { return a.asText() == b.asText() })
		return p.row.headers[name] == nil || (reliable && !same)
	})
}

// headerFix returns the step that gives a header the values that it has in Kafka. If an entry of ROUTER_HEADERS
// does that, it puts it among the entries instead, and returns the zero Step.
func (c *checker) headerFix(name string, uses []pair, entries *[]string) Step {
	s, found := commonSource(uses, func(r *record) []datum { return r.headers[name] })
	first := uses[0].record.headers[name]
	constant := formatHeader.MatchString(name) && headerText().MatchString(first[0].head) &&
		!slices.ContainsFunc(uses, func(p pair) bool { return !slices.Equal(p.record.headers[name], first) })

	template := first[0].head
	if found {
		template = "{" + s.name + "}"
	}

	mapped := slices.Contains([]string{"event_id", "event_type", "aggregate_type", "aggregate_id", "created_at"}, name) && uses[0].row.headers[name] != nil
	switch {
	case mapped && found && name != "created_at":
		return set("OUTBOX_COLUMN_%s=%s", strings.ToUpper(name), s.name)
	case mapped, identity.Reserved(name), strings.HasPrefix(c.cfg.Router.Format, string(identity.CloudEvents)):
		return do("check that consumers accept this difference, or change the ROUTER_* or OUTBOX_COLUMN_* setting from which the header comes")
	case !headerText().MatchString(name) || (!found && !constant):
		return do("no column has its value: if consumers need that, add name=text or name={column} to ROUTER_HEADERS, " +
			"or make the application write it as a string to a headers column")
	}

	*entries = append(slices.DeleteFunc(*entries, func(entry string) bool {
		configured, _, _ := strings.Cut(entry, "=")
		return strings.TrimSpace(configured) == name
	}), name+"="+template)
	return Step{}
}
