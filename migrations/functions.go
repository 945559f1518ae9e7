package migrations

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/internal/rowstatus"
	"walrelay/outbox"
	"walrelay/postgres"
)

// functionsVersion is the version of the repeatable migrations, which run whenever
// Options.Functions is set. Each installs its functions or upgrades them in place.
const functionsVersion = 0

// The names of the repeatable migrations.
const (
	appendName = "append"
	inboxName  = "inbox"
	emitName   = "emit"
)

// The current definitions. Earlier ones are in testdata; tests upgrade from them and roll back to them.
//
// appendFile generates outbox_append from its [rows] lines and outbox_emit from its [messages] lines.
// No file may contain a question mark, which Knex replaces with a parameter even in a string.
const (
	appendFile     = "functions/append.sql"
	inboxFile      = "functions/inbox.sql"
	searchPathFile = "functions/search_path.sql" // included by both as {{.SearchPath}}
	batchFile      = "functions/append_many.sql" // included by appendFile as {{.Batch}}
	messageFile    = "functions/message.sql"     // included by appendFile as {{.Message}}

	notifyRepairFile   = "functions/notify.sql" // a PL/pgSQL block that substitutes safeChannel in an installed NOTIFY trigger
	unsafeTriggersFile = "functions/unsafe_triggers.sql"
)

// includes lists the placeholders that stand for a file. A file may include those that follow it.
var includes = [][2]string{
	{"{{.SearchPath}}", searchPathFile}, {"{{.Batch}}", batchFile}, {"{{.Message}}", messageFile}, {"{{.NotifyRepair}}", notifyRepairFile},
	{"{{.CheckTriggers}}", "functions/check_triggers.sql"}, // completes a block that declares the inputs of unsafeTriggersFile
	{"{{.UnsafeTriggers}}", unsafeTriggersFile},
}

// The NOTIFY trigger runs as the owner of outbox_append. Earlier releases joined text and an OID
// with an operator that another role could overload, so notifyRepairFile substitutes the expression.
const (
	releasedChannel = "'walrelay_' || tg_relid"
	safeChannel     = "pg_catalog.concat('walrelay_', tg_relid)"
)

// idLimit is the maximum length in bytes of a type, id or key passed to outbox_append. A longer
// value is probably a payload in the wrong positional argument.
const idLimit = 4096

// inboxIDLimit is the maximum combined length in bytes of a consumer name and an event id. A B-tree
// index entry holds at most 2,704 bytes.
const inboxIDLimit = 2000

// functions returns the repeatable migrations for producers and consumers.
func functions(o Options) ([]Migration, error) {
	producer, err := appendPlaceholders(o)
	if err != nil {
		return nil, err
	}

	pairs := slices.Concat(placeholders(o), producer, inboxPlaceholders(outbox.Table{Schema: o.Table.Schema, Name: "inbox"}))
	fill := strings.NewReplacer(pairs...)
	all := []Migration{load(appendFile, fill, map[string]bool{"rows": true}), load(inboxFile, fill, nil)}

	o.MessagePrefix = cmp.Or(o.MessagePrefix, o.unsafe.emit.Prefix)
	if o.MessagePrefix != "" {
		all = append(all, loadEmit(o, pairs))
	}
	return all, nil
}

// Inbox returns the SQL that installs or upgrades an inbox. The database needs no outbox.
func Inbox(table outbox.Table) (string, error) {
	if err := cmp.Or(validateName(table.Schema), validateName(table.Name)); err != nil {
		return "", err
	}
	return load(inboxFile, strings.NewReplacer(inboxPlaceholders(table)...), nil).SQL, nil
}

func appendPlaceholders(o Options) ([]string, error) {
	columns, err := rowstatus.Parse(o.Pending)
	if err != nil {
		return nil, fmt.Errorf("OUTBOX_PENDING: %w", err)
	}

	values := map[string][]*string{}
	for _, c := range columns {
		values[c.Name] = c.Values
	}

	pending, _ := json.Marshal(values) // cannot fail for strings
	c := o.Columns
	if c.EventID == decoder.None {
		c.EventID = c.ID
	}

	return slices.Concat(objectPlaceholders("Append", o.Table, "_append"), objectPlaceholders("AppendMany", o.Table, "_append_many"), []string{
		"{{.Name.EventID}}", postgres.Literal(c.EventID), "{{.Name.AggregateType}}", postgres.Literal(c.AggregateType),
		"{{.Name.AggregateID}}", postgres.Literal(c.AggregateID), "{{.Name.EventType}}", postgres.Literal(c.EventType),
		"{{.Name.Payload}}", postgres.Literal(c.Payload), "{{.Name.Headers}}", postgres.Literal(c.Headers),
		"{{.Name.Topic}}", postgres.Literal(c.Topic), "{{.Name.PartitionKey}}", postgres.Literal(c.PartitionKey),
		"{{.Name.CreatedAt}}", postgres.Literal(c.CreatedAt), "{{.Name.PublishedAt}}", postgres.Literal(c.PublishedAt),
		// Escaping the dollar sign keeps a value from closing the DO block's quotes.
		"{{.Pending}}", postgres.Literal(strings.ReplaceAll(string(pending), "$", fmt.Sprintf(`\u%04x`, '$'))),
		"{{.ReleasedChannel}}", postgres.Literal(releasedChannel), "{{.SafeChannel}}", postgres.Literal(safeChannel),
		"{{.IDLimit}}", strconv.Itoa(idLimit),
	}), nil
}

func inboxPlaceholders(t outbox.Table) []string {
	pairs := []string{"{{.InboxIDLimit}}", strconv.Itoa(inboxIDLimit)}
	for placeholder, suffix := range map[string]string{
		"Inbox": "", "DeadLetters": "_dead_letter", "Origins": "_origin", "HashIndex": "_dead_letter_key", "OrderIndex": "_dead_letter_order",
		"Claim": "_claim", "SetAside": "_set_aside", "Next": "_next", "Prune": "_prune", "PruneConsumer": "_prune_consumer",
		"Together": "_together", "SameOrigin": "_same_origin", "IsClaimed": "_is_claimed", "OriginalID": "_original_id", "FirstOfKey": "_first_of_key",
		"PositionTable": "_position", "Positions": "_positions", "Backlog": "_backlog",
	} {
		pairs = append(pairs, objectPlaceholders(placeholder, t, suffix)...)
	}

	return pairs
}

// objectPlaceholders returns four spellings of the object that is named after table t: for comments,
// quoted, quoted inside a literal, and as a literal without the schema, for messages.
func objectPlaceholders(placeholder string, t outbox.Table, suffix string) []string {
	t.Name = outbox.Suffixed(t.Name, suffix)
	p := "{{." + placeholder
	return []string{p + "}}", t.String(), p + "SQL}}", t.SQL(), p + "Literal}}", postgres.Literal(t.SQL()), p + "Text}}", postgres.Literal(t.Name)}
}

// functionNames returns the PL/pgSQL functions by which a repeatable migration is recognised, the main one first.
func functionNames(t outbox.Table, migration string) []string {
	switch migration {
	case inboxName:
		return []string{"inbox_claim"}
	case emitName:
		return []string{outbox.Suffixed(t.Name, emitSuffix)}
	}
	return []string{outbox.Suffixed(t.Name, "_append"), outbox.Suffixed(t.Name, "_append_many")}
}

// functionsExist reports whether the main function of a repeatable migration exists.
func functionsExist(ctx context.Context, conn *pgx.Conn, o Options, m Migration) (exists bool, err error) {
	name := functionNames(o.Table, m.Name)[0]
	err = conn.QueryRow(ctx, `select exists (select from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) p.pronamespace
		where n.nspname operator(pg_catalog.=) $1 and p.proname operator(pg_catalog.=) $2)`,
		o.Table.Schema, name).Scan(&exists)
	if err != nil {
		err = fmt.Errorf("look up function %s.%s: %w", o.Table.Schema, name, err)
	}
	return exists, err
}
