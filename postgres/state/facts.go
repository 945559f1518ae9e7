package state

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// These bound the search for a row that names its topic.
const (
	namedTopicRows  = 1000
	namedTopicPages = 50
)

// ReadFacts returns the Facts without Seen. It reads the table only in a copy of the database, where a row that names its
// topic would go to the original's topic whatever the copy's template is. The outbox must come from setup.Routed.
func (t Table) ReadFacts(ctx context.Context, conn *pgx.Conn, last Record, info table.Info, found OwnTables, cluster string) (Facts, error) {
	o := t.outbox
	f := Facts{Cluster: cluster, DatabaseOID: found.Database}
	at, path := decoder.Locate(info.Columns, o.Columns.Topic)
	usesColumn := at >= 0 && len(path) == 0 && o.Routing.Format != string(identity.Debezium)
	if !usesColumn || !isClone(last.Origin, t.origin(info, found.Database), Seen{}) || slices.Contains(o.Choices.Accept, DatabaseVariable) {
		return f, nil
	}

	list := fmt.Sprintf("left(coalesce(l.%s::text, ''), 256)", postgres.Ident(o.Columns.Topic))
	sql := "/* walrelay:named-topics */ " + o.RecentRowsSQL(info, list, namedTopicRows, namedTopicPages)
	topics, err := postgres.Collect(postgres.Query(ctx, conn, sql), pgx.RowTo[string])
	if err != nil {
		return f, fmt.Errorf("read the topics of the newest rows of %s: %w", o.Table, err)
	}

	if i := slices.IndexFunc(topics, func(topic string) bool { return topic != "" && o.Choices.Allows(topic) }); i >= 0 {
		f.NamedTopic = topics[i]
	}
	return f, nil
}
