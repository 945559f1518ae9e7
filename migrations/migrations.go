// Package migrations renders and applies walrelay's SQL: the outbox table, its publication, the
// relay's own tables, the SQL functions and a least-privilege role. Object names follow
// OUTBOX_TABLE, OUTBOX_COLUMN_* and REPLICATION_PUBLICATION. Users may rely only on Options and Up.
//
// Only Up accepts any connection. The other functions need one of package postgres, whose search_path is pinned.
package migrations

import (
	"cmp"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/postgres/table"
)

//go:embed *.sql functions/*.sql
var files embed.FS

// bodyQuote is the dollar quote of the migrations' DO blocks. No name may contain it.
const bodyQuote = "$walrelay$"

// The two variants of the first migration.
const (
	plainFile       = "0001_outbox.sql"
	partitionedFile = "0001_outbox_partitioned.sql"
)

// releasedChecksums are those of the originals in testdata/released. Every release compares them with walrelay_migrations,
// so they stay the same if a file is reworded. A change of its effect needs a new migration.
var releasedChecksums = map[string]string{
	"0001_outbox.sql":              "202d696a1f68678faf04ef646e464b543e1bf96d9c87374da5926ae95670590c",
	"0001_outbox_partitioned.sql":  "1d574acd2cd50218794845043f53361727a08893e7b6161d8101bb8b754e8776",
	"0002_publication.sql":         "d70c6478c5e680581b09527689924d1dd2f1c7513160f0afec18daa20ae6da1a",
	"0003_notify.sql":              "e8d7cef9a3fb837130ffa619df1ad166cc14040ce0ef02be523c60b2e4ca3acc",
	"0004_state.sql":               "08efc766891ff9ec73c56622f2e611e53ea7bab4ea7aa2fdea21673de7a7c5fd",
	"0005_dead_letter.sql":         "ad9359bed3bc83d356dddabb980757a25f7e64487f2141bab6cd9086d2ab51d8",
	"0006_dead_letter_any_row.sql": "9c53f4e53656e450c8b9a39a6810521f2bb3608b8a59d3f26658e7c82476c0fc",
	"0007_dead_letter_indexes.sql": "d860a2cd1c22a0bf2bff8eed39aef291b417e1aba040c39fcef1dc6ead2fcc1e",
}

// Options select the migrations and the names in them. Table, Columns and Publication have no
// defaults: take them from the relay's options, or use runner.Migrate.
type Options struct {
	Table       outbox.Table
	Columns     outbox.Columns
	Publication string
	Slot        string // REPLICATION_SLOT; with default names, a second outbox gets its own publication
	// MessagePrefix is REPLICATION_MESSAGE_PREFIX. If set, outbox_emit is installed even without
	// Functions.
	MessagePrefix string
	// OUTBOX_PENDING and OUTBOX_PUBLISHED.
	Pending, Published string
	// Chosen means that OUTBOX_TABLE is set explicitly. Otherwise, Up refuses to create the table if
	// another one looks like an outbox.
	Chosen bool
	// OneOfMany means that the table is one of OUTBOX_TABLES, so that similar tables are expected.
	OneOfMany bool
	// After is RELAY_AFTER_PUBLISH, or empty if it is unknown.
	After checkpoint.AfterPublish
	// Payload is the payload column's type: jsonb, json, text or bytea. If empty, a new table gets
	// jsonb and an existing one may have any type.
	Payload string
	// Notify selects the trigger that wakes a polling relay.
	Notify bool
	// Functions installs the producer and consumer functions, or regenerates them.
	Functions bool
	// Polling is RELAY_MODE=polling, which needs neither the REPLICATION attribute nor logical
	// decoding.
	Polling bool
	// Retention means that OUTBOX_RETENTION is set, so the role needs DELETE.
	Retention bool
	// KeepDeadLetters is RELAY_KEEP_DEAD_LETTERS. If set, the role needs access to the dead-letter
	// table even with RELAY_AFTER_PUBLISH=keep.
	KeepDeadLetters bool
	// Partitioned creates a new table with daily partitions.
	Partitioned bool
	// HOT creates a new table for heap-only tuple updates: half-empty pages and no partial index.
	HOT bool

	unsafe unsafeInstallation
	known  *facts // nil unless the database is only read
}

// Migration is one rendered SQL file.
type Migration struct {
	version  int
	Name     string // "0001_outbox"
	Makes    string // what it creates, such as "table public.outbox"; a key in walrelay_migrations
	SQL      string
	optional bool   // applied only if the options select it
	checksum string // SHA-256 of the file with its placeholders, as first released if it is numbered; for outbox_emit, of SQL
}

// placeholders returns placeholder and value pairs for strings.NewReplacer. Columns and names
// ending in SQL are quoted identifiers; names ending in Literal are string literals.
func placeholders(o Options) []string {
	t := o.Table
	c := o.Columns
	event := c.EventID
	if o.hasOneID() {
		event = "letter"
	}

	sequence := pgx.Identifier{t.Schema, outbox.Suffixed(t.Name, "_id_seq")}.Sanitize()
	return []string{
		"{{.Table}}", t.String(), "{{.TableSQL}}", t.SQL(), "{{.Schema}}", postgres.Ident(t.Schema),
		"{{.Col.ID}}", postgres.Ident(c.ID), "{{.Col.EventID}}", postgres.Ident(event), "{{.Col.AggregateType}}", postgres.Ident(c.AggregateType),
		"{{.Col.AggregateID}}", postgres.Ident(c.AggregateID), "{{.Col.EventType}}", postgres.Ident(c.EventType), "{{.Col.Payload}}", postgres.Ident(c.Payload),
		"{{.Col.Headers}}", postgres.Ident(c.Headers), "{{.Col.Topic}}", postgres.Ident(c.Topic), "{{.Col.PartitionKey}}", postgres.Ident(c.PartitionKey),
		"{{.Col.CreatedAt}}", postgres.Ident(c.CreatedAt), "{{.Col.PublishedAt}}", postgres.Ident(c.PublishedAt),
		"{{.Payload}}", cmp.Or(o.Payload, "jsonb"),
		"{{.UnpublishedIndex}}", postgres.Ident(outbox.Suffixed(t.Name, "_unpublished")),
		"{{.NotifyFunction}}", pgx.Identifier{t.Schema, outbox.Suffixed(t.Name, "_notify")}.Sanitize(),
		"{{.State}}", t.Schema + "." + table.StateTableName, "{{.StateSQL}}", stateTableOf(t),
		"{{.Letters}}", t.DeadLetters().String(), "{{.LettersSQL}}", t.DeadLetters().SQL(), "{{.LettersLiteral}}",
		postgres.Literal(t.DeadLetters().SQL()), "{{.IDLiteral}}", postgres.Literal(c.ID),
		"{{.Publication}}", o.Publication, "{{.PublicationSQL}}", postgres.Ident(o.Publication),

		// For daily partitions.
		"{{.SequenceSQL}}", sequence, "{{.SequenceLiteral}}", postgres.Literal(sequence),
		"{{.DefaultSQL}}", pgx.Identifier{t.Schema, outbox.Suffixed(t.Name, "_default")}.Sanitize(),
		"{{.TableLiteral}}", postgres.Literal(t.SQL()), "{{.SchemaLiteral}}", postgres.Literal(postgres.Ident(t.Schema)),
		"{{.EventIDLiteral}}", postgres.Literal(postgres.Ident(c.EventID)), "{{.DayPrefixLiteral}}", postgres.Literal(daily.Prefix(t.Name)),
		"{{.Storage}}", daily.Storage, "{{.StorageLiteral}}", postgres.Literal(daily.Storage), "{{.DaysAhead}}", strconv.Itoa(daily.DaysAhead),
	}
}

// hasOneID reports whether the row id is also the event id.
func (o Options) hasOneID() bool {
	return o.Columns.EventID == decoder.None || o.Columns.EventID == o.Columns.ID
}

func (o Options) validate() error {
	switch {
	case !slices.Contains([]string{"", "jsonb", "json", "text", "bytea"}, o.Payload):
		return fmt.Errorf("payload type %q: choose jsonb, json, text or bytea", o.Payload)
	case o.HOT && o.Partitioned:
		return errors.New("--hot cannot be combined with --partitioned, because polling it needs an identity column: omit one of them")
	case o.HOT && cmp.Or(o.After, checkpoint.Mark) != checkpoint.Mark:
		return fmt.Errorf("--hot speeds up updates, but RELAY_AFTER_PUBLISH=%s updates no rows: omit --hot", o.After)
	case !regexp.MustCompile("^[A-Za-z0-9_.-]*$").MatchString(o.MessagePrefix): // it becomes part of a function's body
		return fmt.Errorf("message prefix %q is invalid: check REPLICATION_MESSAGE_PREFIX", o.MessagePrefix)
	}

	c := o.Columns
	for _, name := range []string{o.Table.Schema, o.Table.Name, o.Publication, c.ID, c.EventID, c.CreatedAt, c.PublishedAt} {
		if err := validateName(name); err != nil {
			return err
		}
	}

	for _, mapping := range fieldMappings(&c) {
		column, _, _ := strings.Cut(*mapping, ".") // the names of JSON fields have no length limit
		if err := cmp.Or(validateName(cmp.Or(column, *mapping)), validateCharacters(*mapping)); err != nil {
			return err
		}
	}

	return nil
}

// validateName rejects invalid identifiers, and those that could end an SQL comment or DO block.
func validateName(name string) error {
	switch {
	case name == "":
		return errors.New("the name of a table, column, publication or role is empty")
	case len(name) > outbox.NameLimit:
		return fmt.Errorf("%q is longer than %d bytes", name, outbox.NameLimit)
	}
	return validateCharacters(name)
}

func validateCharacters(name string) error {
	switch {
	case !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl):
		return fmt.Errorf("%q is not a valid name: it contains control characters or invalid UTF-8", name)
	case strings.Contains(name, bodyQuote):
		return fmt.Errorf("%q is not a valid name: it contains %s, which the migrations use as a quote", name, bodyQuote)
	}
	return nil
}

// All returns the migrations in order.
func All(o Options) ([]Migration, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}

	all := []Migration{loadOutbox(o)}
	fill := strings.NewReplacer(placeholders(o)...)
	names, _ := fs.Glob(files, "0*.sql") // sorted by name, and so by version; only an invalid pattern fails
	for _, name := range names {
		if name != plainFile && name != partitionedFile {
			all = append(all, load(name, fill, map[string]bool{"oneid": o.hasOneID()}))
		}
	}

	functions, err := functions(o)
	return append(all, functions...), err
}

// wants reports whether the options select a migration.
func (o Options) wants(m Migration) bool {
	return !m.optional || m.Name == emitName || o.unsafe.has(m) || m.version == notifyVersion && o.Notify || m.version == functionsVersion && o.Functions
}

// embedded returns the text of one of the package's files.
func embedded(name string) string {
	text, err := files.ReadFile(name)
	if err != nil {
		panic(err)
	}
	return string(text)
}

// load renders a file. The conditions select among its conditional lines (see filterLines).
func load(name string, fill *strings.Replacer, conditions map[string]bool) Migration {
	source := filterLines(embedded(name), conditions)
	for _, include := range includes {
		source = strings.Replace(source, include[0]+"\n", embedded(include[1]), 1)
	}

	m := render(name, source, fill)
	m.checksum = cmp.Or(releasedChecksums[name], m.checksum)
	return m
}

// render replaces the placeholders in the text of a file.
func render(name, source string, fill *strings.Replacer) Migration {
	text := fill.Replace(source)
	number, _, _ := strings.Cut(name, "_")
	version, _ := strconv.Atoi(number) // functionsVersion if the name has no number

	first, _, _ := strings.Cut(text, "\n")
	makes, found := strings.CutPrefix(first, "-- makes: ")
	if !found {
		panic(`migrations: the first line is not "-- makes: …" in ` + name)
	}

	sum := sha256.Sum256([]byte(source))
	return Migration{
		version: version, Name: strings.TrimSuffix(path.Base(name), ".sql"), Makes: makes, SQL: text,
		optional: version == notifyVersion || version == functionsVersion,
		checksum: hex.EncodeToString(sum[:]),
	}
}

// tableVersion is the migration that creates the outbox.
const tableVersion = 1

// notifyVersion is the migration that Options.Notify selects.
const notifyVersion = 3

// Role returns the SQL that creates a least-privilege role for a relay with the given
// RELAY_AFTER_PUBLISH: mark, delete or keep.
func Role(o Options, role, afterPublish string) (string, error) {
	if err := o.validate(); err != nil {
		return "", err
	}
	if err := validateName(role); err != nil {
		return "", err
	}

	if !slices.Contains([]string{"mark", "delete", "keep"}, afterPublish) {
		return "", fmt.Errorf("after publish %q: choose mark, delete or keep", afterPublish)
	}

	enabled := map[string]bool{
		afterPublish: true, "writes": afterPublish != "keep", "letters": afterPublish != "keep" || o.KeepDeadLetters, "halts": !o.KeepDeadLetters,
		"polling": o.Polling, "wal": !o.Polling, "retention": o.Retention, "timed": o.Columns.PublishedAt != decoder.None,
		"messages": o.MessagePrefix != "", "surplus": afterPublish == "keep" || afterPublish == "mark" && !o.Retention,
	}

	marked, err := o.updatedColumns(afterPublish)
	if err != nil {
		return "", err
	}

	optional := []string{o.Columns.Attempts, o.Columns.Error}
	if !o.requiresPublishedAt(afterPublish) {
		optional = append(optional, o.Columns.PublishedAt)
	}

	for i, name := range optional {
		name = cmp.Or(name, decoder.None)
		if err := validateName(name); err != nil {
			return "", err
		}
		optional[i] = postgres.Literal(name)
	}

	pairs := append(placeholders(o), "{{.OptionalLiterals}}", strings.Join(optional, ", "), "{{.RowID}}", postgres.Ident(o.Columns.ID))
	pairs = append(pairs, "{{.Marked}}", marked, "{{.RoleName}}", role, "{{.Role}}", postgres.Ident(role),
		"{{.RoleLiteral}}", postgres.Literal(role), "{{.AfterPublish}}", afterPublish)
	return strings.NewReplacer(pairs...).Replace(filterLines(embedded("role.sql"), enabled)), nil
}

// requiresPublishedAt reports whether the outbox must have published_at, so that the SQL of "migrate role" can name it
// in a GRANT. The column is optional if the relay marks rows by setting a status column.
func (o Options) requiresPublishedAt(afterPublish string) bool {
	return o.Columns.PublishedAt != decoder.None && (afterPublish != "mark" || o.Published == "")
}

// updatedColumns returns the quoted list of columns on which the relay needs UPDATE. Even a relay
// that deletes needs one, because locking a row requires that privilege.
func (o Options) updatedColumns(afterPublish string) (string, error) {
	var names []string
	if o.requiresPublishedAt(afterPublish) {
		names = append(names, o.Columns.PublishedAt)
	}
	if afterPublish == "mark" {
		names = append(names, table.StatusColumns(o.Published)...)
	}
	if len(names) == 0 {
		names = append(names, o.Columns.ID)
	}

	for _, name := range names {
		if err := validateName(name); err != nil {
			return "", err
		}
	}

	return postgres.IdentList(names), nil
}

// filterLines drops each line with a prefix such as [mark retention] unless all its conditions are
// enabled.
func filterLines(source string, enabled map[string]bool) string {
	var out strings.Builder
	for line := range strings.Lines(source) {
		if conditions, rest, found := strings.Cut(line, "]"); found && line[0] == '[' {
			if slices.ContainsFunc(strings.Fields(conditions[1:]), func(word string) bool { return !enabled[word] }) {
				continue
			}
			line = strings.TrimPrefix(rest, " ")
		}
		out.WriteString(line)
	}
	return out.String()
}
