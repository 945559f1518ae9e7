package admission

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// These bound the search for a row that names its topic.
const (
	namedTopicRows  = 1000
	namedTopicPages = 50
)

// Candidate is a relay that wants to lead, with what it knows about its servers.
type Candidate struct {
	Outbox      *table.Outbox // from setup.Routed
	Info        table.Info
	Cluster     string // the id of its Kafka cluster, or "" if it is unknown
	DatabaseOID uint32
	NamedTopic  string // in a copy of the database, an allowed topic that a recent row names in its topic column or as its aggregate type
	Seen        Seen

	// Strict disables the exemptions and RELAY_ACCEPT, because walrelay accept cannot know what a waiting relay has seen.
	Strict bool
}

// Seen is what a process remembers of the stored settings. The zero value is that of a new process.
type Seen struct {
	Any      bool
	Cluster  string       // a stored cluster id that it has found at its own KAFKA_BROKERS
	Led      string       // a stored cluster id whose leader was running while this relay could not confirm that id
	Origin   state.Origin // of a leader whose server it has found at its own DATABASE_URL
	Accepted time.Time    // the last walrelay accept that it agrees with, or that preceded it
}

// ReadCandidate returns a Candidate without Cluster and Seen. It reads the table only in a copy of the database, where a row that
// names its topic would go to the original's topic whatever the copy's template is.
func ReadCandidate(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, found state.OwnTables, last state.Record) (Candidate, error) {
	c := Candidate{Outbox: o, Info: info, DatabaseOID: found.Database}
	if !c.isClone(last) || slices.Contains(o.Choices.Accept, DatabaseVariable) {
		return c, nil
	}

	var err error
	if o.Choices.Variables["ROUTER_FORMAT"] != string(identity.Debezium) {
		c.NamedTopic, err = c.findTopic(ctx, conn, o.Columns.Topic, o.Choices.Allows)
	}

	const rename = "ROUTER_TOPIC_RENAME"
	sharesUnmatched := last.Current.Value("ROUTER_TOPIC_REGEX") != "" && last.Current.Value(rename) == o.Choices.Value(rename)
	if err != nil || c.NamedTopic != "" || !sharesUnmatched {
		return c, err
	}

	c.NamedTopic, err = c.findTopic(ctx, conn, o.Columns.AggregateType, o.Choices.TypeIsTopic)
	return c, err
}

// findTopic returns a value of the column in the newest rows that isTopic accepts, or "".
func (c Candidate) findTopic(ctx context.Context, conn *pgx.Conn, column string, isTopic func(string) bool) (string, error) {
	if at, path := decoder.Locate(c.Info.Columns, column); at < 0 || len(path) > 0 {
		return "", nil
	}

	list := fmt.Sprintf("left(coalesce(l.%s::text, ''), 256)", postgres.Ident(column))
	sql := "/* walrelay:named-topics */ " + c.Outbox.RecentRowsSQL(c.Info, list, namedTopicRows, namedTopicPages)
	values, err := postgres.Collect(postgres.Query(ctx, conn, sql), pgx.RowTo[string])
	if err != nil {
		return "", fmt.Errorf("read the topics of the newest rows of %s: %w", c.Outbox.Table, err)
	}

	if i := slices.IndexFunc(values, func(value string) bool { return value != "" && isTopic(value) }); i >= 0 {
		return values[i], nil
	}
	return "", nil
}

// Observe adds a reading of the stored settings to Seen. led is whether another relay is the leader.
func (c *Candidate) Observe(last state.Record, led bool) {
	own := c.origin()
	if !c.Seen.Any {
		c.Seen.Any = true
		c.Seen.Accepted = last.Changes.Accepted
	}
	if own.Instance == last.Origin.Instance {
		c.Seen.Origin = last.Origin
	}

	switch {
	case c.Cluster == last.Routing.Cluster:
		c.Seen.Cluster = c.Cluster
		c.Seen.Led = ""
	case led && (c.Cluster != "" || own.Brokers != last.Origin.Brokers):
		c.Seen.Led = last.Routing.Cluster
	}
}

// Succeed returns last with the Naming, Selection and Leaders that this relay stores as the leader.
func (c Candidate) Succeed(last state.Record) state.Settings {
	s := last.Settings
	s.Naming = last.NextNaming(c.Outbox)
	s.Selection = state.SelectionOf(c.Outbox, c.Info)
	s.Routing = state.Routing{Cluster: cmp.Or(c.Cluster, last.Routing.Cluster), Present: true}
	s.Origin = c.origin()

	// A difference that has not stopped the relay was accepted. The earlier settings of a copy are those of its original.
	final := len(c.differences(last)) > 0 || c.isCopy(last)
	s.Replace(c.Outbox.Choices.Profile, last.Now, final)
	return s
}

// Accepted returns the settings that walrelay accept stores in place of last.
func (c Candidate) Accepted(last state.Record) state.Settings {
	s := c.Succeed(last)
	s.Changes.Announced = !s.Changes.Topics.Equal(last.Changes.Topics)
	s.Changes.Accepted = last.Now
	return s
}

func (c Candidate) origin() state.Origin {
	o := c.Outbox
	return state.Origin{
		Brokers:  strings.ToLower(joinSorted(o.Choices.Brokers)),
		Hosts:    joinSorted(hostsOf(postgres.Addresses(&o.Database.Config))),
		Database: o.DatabaseName(),
		Table:    o.Table.String(),
		Instance: fmt.Sprintf("%s/%d", c.Info.ServerStart, c.DatabaseOID),
	}
}

func address(o state.Origin) string { return o.Hosts + "/" + o.Database }

func joinSorted(list []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), ",")
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// hostsOf drops the ports, which change whenever a test container is recreated.
func hostsOf(addresses []string) (hosts []string) {
	for _, address := range addresses {
		if host, _, err := net.SplitHostPort(address); err == nil {
			address = host
		}
		hosts = append(hosts, strings.ToLower(address))
	}
	return hosts
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}
