package doctor

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/plain"
	"walrelay/outbox/identity"
	"walrelay/postgres/state"
)

const recordsCheck = "records"

// compareRecords compares the recent records of an earlier publisher, such as a polling worker, with those that
// the relay would send for the same rows.
func (c *checker) compareRecords(s *recordSample) {
	if len(s.denied) > 0 && len(c.rows) > 0 {
		c.skip(recordsCheck, "not compared with those of an earlier publisher without the Read ACL on "+printer.List(s.denied, maxListed))
	}
	if s.err != nil {
		c.skip(recordsCheck, "not compared with those of an earlier publisher: cannot read existing records: "+s.err.Error())
		return
	}

	foreign := c.foreignRecords(s)
	pairs := pairByValue(foreign, c.rows)
	unpaired := make(map[string]bool)
	for _, r := range foreign {
		unpaired[r.topic] = true
	}

	for _, p := range pairs {
		delete(unpaired, p.record.topic)
	}

	switch text := "nothing was compared on " + printer.List(slices.Sorted(maps.Keys(unpaired)), maxListed); {
	case len(unpaired) == 0:
	case len(c.rows) == 0:
		c.skip(recordsCheck, text+": there are records of another producer, but no complete row was read")
	default:
		c.skip(recordsCheck, text+": the recent records of another producer match no recent row. "+
			"If your worker wrote them, their values differ from those that the relay would send")
	}

	if len(pairs) == 0 {
		return
	}

	sameKeys := c.compareKeys(pairs)
	sameHeaders := c.compareHeaders(pairs)
	if sameKeys && sameHeaders {
		c.ok(recordsCheck, "the relay would keep the keys, values and header names of %d recent records of another producer on %s", len(pairs), topicsOf(pairs))
	}
}

// foreignRecords returns the records that the relay has not written. A worker can send an event id too, so that identifies
// the relay only once it may have published. In Debezium's format, records with an id are the connector's.
func (c *checker) foreignRecords(s *recordSample) []sampledRecord {
	if c.history == state.NeverPublished && c.cfg.Router.Format != string(identity.Debezium) {
		return s.records
	}
	return slices.DeleteFunc(slices.Clone(s.records), func(r sampledRecord) bool { return r.hasID })
}

// reportDifference warns only before the cutover. Afterwards, records with the values of rows may well be another service's.
func (c *checker) reportDifference(text string, fix ...Step) {
	if c.history == state.Published {
		c.skip(recordsCheck, "for information only, because a relay has already published this table: "+text)
		return
	}
	c.warn(recordsCheck, text, fix...)
}

func topicsOf(pairs []pair) string {
	var all []string
	for _, p := range pairs {
		all = append(all, p.record.topic)
	}
	slices.Sort(all)
	return printer.List(slices.Compact(all), maxListed)
}

// compareKeys reports a difference and returns false if the relay would send other keys.
func (c *checker) compareKeys(pairs []pair) bool {
	differing := slices.DeleteFunc(slices.Clone(pairs), func(p pair) bool { return p.record.key == p.row.key })
	if len(differing) == 0 {
		return true
	}

	c.reportDifference(fmt.Sprintf("the relay would send another key than %d of %d recent records of another producer have, on %s: "+
		"consumers that use the key can fail, and events can move to other partitions", len(differing), len(pairs), topicsOf(differing)), c.keyFix(pairs)...)
	return false
}

func (c *checker) keyFix(pairs []pair) []Step {
	setting := "OUTBOX_COLUMN_PARTITION_KEY"
	if c.cfg.Router.Format == string(identity.Debezium) {
		setting = "OUTBOX_COLUMN_AGGREGATE_ID"
	}
	if !slices.ContainsFunc(pairs, func(p pair) bool { return p.record.key != null }) {
		return []Step{do("those records have no key, and so no order: keep the relay's keys unless consumers fail, " +
			"or set OUTBOX_COLUMN_AGGREGATE_ID=- and OUTBOX_COLUMN_PARTITION_KEY=-")}
	}

	for _, s := range pairs[0].row.sources {
		if s.canBeKey && !slices.ContainsFunc(pairs, func(p pair) bool { return !p.row.has(s.name, p.record.key) }) {
			return []Step{set("%s=%s", setting, s.name)}
		}
	}

	return []Step{do("no column has that key: make the application store it in one, and set %s to that column", setting)}
}

// headerUse is a header of a pair's record.
type headerUse struct {
	sampledHeader
	row *sampledRow
}

// compareHeaders reports a difference and returns false if the relay would omit headers.
func (c *checker) compareHeaders(pairs []pair) bool {
	uses := make(map[string][]headerUse)
	lacking := make(map[string]bool)
	var differing []pair
	for _, p := range pairs {
		for _, h := range p.record.headers {
			uses[h.name] = append(uses[h.name], headerUse{h, p.row})
			if !slices.Contains(p.row.headers, h.name) {
				lacking[h.name] = true
				differing = append(differing, p)
			}
		}
	}

	if len(lacking) == 0 {
		return true
	}

	var names, entries, unexplained []string
	if configured := c.cfg.Router.Headers; configured != "" {
		entries = append(entries, configured)
	}

	for _, name := range slices.Sorted(maps.Keys(lacking)) {
		names = append(names, strconv.Quote(name))
		if template := headerTemplate(uses[name]); template != "" && !c.configuresHeader(name) {
			entries = append(entries, name+"="+template)
		} else {
			unexplained = append(unexplained, strconv.Quote(name))
		}
	}

	var fix []Step
	if len(unexplained) < len(names) {
		fix = append(fix, set("ROUTER_HEADERS=%s", plain.Quote(strings.Join(entries, ","))))
	}
	if len(unexplained) > 0 {
		fix = append(fix, do("no column was found for %s: if consumers need such a header, add name=text or name={column} to ROUTER_HEADERS, "+
			"or make the application write it to a headers column", printer.List(unexplained, maxListed)))
	}

	c.reportDifference(fmt.Sprintf("the relay would omit headers that recent records of another producer have, on %s: %s",
		topicsOf(differing), printer.List(names, maxListed)), fix...)
	return false
}

// configuresHeader reports whether ROUTER_HEADERS has an entry with this name. It may have only one.
func (c *checker) configuresHeader(name string) bool {
	return slices.ContainsFunc(strings.Split(c.cfg.Router.Headers, ","), func(entry string) bool {
		configured, _, _ := strings.Cut(entry, "=")
		return strings.TrimSpace(configured) == name
	})
}

// headerText matches the names and constants that ROUTER_HEADERS can express.
var headerText = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\w.$/+;:-]{1,200}$`) })

// headerTemplate returns the template for ROUTER_HEADERS that yields all these values of one header, or "".
func headerTemplate(uses []headerUse) string {
	first := uses[0]
	if !headerText().MatchString(first.name) || identity.Reserved(first.name) {
		return ""
	}

	for _, s := range first.row.sources {
		if !slices.ContainsFunc(uses, func(u headerUse) bool { return !u.row.has(s.name, u.value) }) {
			return "{" + s.name + "}"
		}
	}

	if headerText().MatchString(first.text) && !slices.ContainsFunc(uses, func(u headerUse) bool { return u.value != first.value }) {
		return first.text
	}

	return ""
}
