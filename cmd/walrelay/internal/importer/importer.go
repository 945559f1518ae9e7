// Package importer translates a Debezium outbox connector's configuration into walrelay settings.
//
// Each translation step classifies the properties that it understands. A property that no step
// classifies is unsupported, because it might change the records.
package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/internal/commalist"
	"walrelay/outbox"
)

const connectorClass = "io.debezium.connector.postgresql.PostgresConnector"

// settings maps environment variables to their values.
type settings map[string]string

// pipeline is the translation of one outbox table.
type pipeline struct {
	table    outbox.Table
	name     string // in RELAY_PIPELINES
	settings settings
	columns  []outbox.ColumnDefinition // nil without a database
	messages *messageInput             // nil if the input is the table's rows
}

// translation holds the state of importing one connector.
type translation struct {
	result    *Result
	connector *propertySet
	worker    *propertySet // nil if it was not given
	db        *database    // nil without a database connection
	common    settings     // for all tables of the connector
}

// translateFile translates the connectors of file. worker and conn may be nil. conn is only read, and is
// the only connection that translateFile uses.
func translateFile(ctx context.Context, file, worker *File, conn *pgx.Conn) (*Result, error) {
	if len(file.connectors) == 0 && len(file.skipped) > 0 {
		return nil, fmt.Errorf("%s lists no PostgreSQL connector with the outbox event router", file.name)
	}
	if len(file.connectors) == 0 {
		return nil, fmt.Errorf("%s defines no connector: it needs connector.class, debezium.source.connector.class, "+
			"DEBEZIUM_SOURCE_CONNECTOR_CLASS or kind: KafkaConnector", file.name)
	}

	inherited := file.worker
	if worker != nil {
		inherited = worker.worker
		if inherited == nil {
			return nil, fmt.Errorf("%s defines no worker: give the worker's .properties file or its KafkaConnect resource", worker.name)
		}
	}

	r := &Result{names: map[string]bool{}, sets: slices.Clone(file.connectors), notes: slices.Clone(file.notes)}
	if len(file.skipped) > 0 {
		r.note("These are not PostgreSQL outbox connectors, and must keep running: %s.", strings.Join(file.skipped, ", "))
	}

	if file.spansDatabases() {
		r.note("The connectors read different databases: each pipeline needs its own DATABASE_URL.")
		if conn != nil {
			r.problem("DATABASE_URL names only one of the connectors' databases: unset it, or import each connector separately.")
		}
	}

	for _, connector := range file.connectors {
		t := translation{result: r, connector: connector, worker: cmp.Or(inherited, connector.worker), common: baseSettings()}
		if connector.server {
			t.worker = nil
		}
		if err := t.translate(ctx, conn); err != nil {
			return nil, err
		}
	}

	r.checkSlots(file.connectors)
	if inherited != nil {
		inherited.classifyRest("", notNeeded, "configures Kafka Connect, or is overridden by the connector")
		r.sets = append(r.sets, inherited)
	}

	return r, nil
}

func address(c *propertySet) string {
	return c.peek("database.hostname") + "/" + c.peek("database.dbname")
}

func (f *File) spansDatabases() bool {
	return slices.ContainsFunc(f.connectors, func(c *propertySet) bool { return address(c) != address(f.connectors[0]) })
}

// checkSlots reports connectors that cannot run together, such as two revisions of one connector in a script.
func (r *Result) checkSlots(connectors []*propertySet) {
	seen := make(map[[2]string]bool)
	for _, c := range connectors {
		slot := cmp.Or(c.peek("slot.name"), "debezium")
		if key := [2]string{address(c), slot}; seen[key] {
			r.problem("Several connectors use slot %s: keep only the one that runs.", slot)
		} else if isPostgresConnector(c.peek("connector.class")) {
			seen[key] = true
		}
	}
}

// baseSettings leave rows untouched and unmap the columns that mean nothing to Debezium. A mapped
// published_at, for example, would make the relay skip rows.
func baseSettings() settings {
	s := settings{"ROUTER_FORMAT": "debezium", "RELAY_MODE": "wal", "RELAY_AFTER_PUBLISH": "keep", "RELAY_KEEP_DEAD_LETTERS": "true"}
	for _, column := range []string{"EVENT_TYPE", "HEADERS", "TOPIC", "PARTITION_KEY", "PUBLISHED_AT", "ATTEMPTS", "ERROR"} {
		s["OUTBOX_COLUMN_"+column] = "-"
	}
	return s
}

func (t *translation) translate(ctx context.Context, conn *pgx.Conn) error {
	c := t.connector
	if class := c.use("connector.class", "", "RELAY_MODE"); !isPostgresConnector(class) {
		c.refuse("connector.class", "walrelay replaces only Debezium's PostgreSQL connector: keep this one, and remove it from the file")
		c.classifyRest("", notNeeded, "belongs to an unsupported connector")
		return nil
	}

	if isConfluentCloud(c.peek("connector.class")) {
		t.expandConfluentCloud()
	}

	if conn != nil {
		var err error
		t.db, err = readDatabase(ctx, conn)
		if err != nil {
			return err
		}
	}

	t.translateDatabase()
	t.translateKafka()
	t.translateModes()

	tables, err := t.capturedTables(ctx)
	if err != nil {
		return err
	}

	var pipelines []*pipeline
	for _, table := range tables {
		p := &pipeline{table: table, settings: maps.Clone(t.common)}
		if err := t.readColumns(ctx, p); err != nil {
			return err
		}
		if t.translateTransforms(p) {
			t.result.add(p)
			pipelines = append(pipelines, p)
		}
	}

	if t.decodesMessages() {
		pipelines, err = t.translateMessages(ctx, pipelines)
		if err != nil {
			return err
		}
	}

	if len(pipelines) == 0 {
		t.result.problem("No outbox table was found that passes through %s.", eventRouterClass)
	}

	if err := t.translateReplication(ctx, pipelines); err != nil {
		return err
	}

	for _, p := range pipelines {
		t.validate(p)
	}

	t.checkHeartbeatQuery(pipelines)
	t.classifyUnused()
	return nil
}

// translateModes translates the properties that select among fixed values.
func (t *translation) translateModes() {
	c := t.connector
	for property, setting := range map[string]string{
		"binary.handling.mode":  "ROUTER_BINARY_HANDLING",
		"decimal.handling.mode": "ROUTER_DECIMAL_HANDLING",
		"time.precision.mode":   "ROUTER_TIME_PRECISION",
	} {
		t.common[setting] = strings.ToLower(c.use(property, "", setting))
	}

	if t.common["ROUTER_TIME_PRECISION"] == "connect" {
		t.result.note("With time.precision.mode=connect, Kafka Connect formats times in headers in the worker's time zone; walrelay uses UTC.")
	}

	switch strings.ToLower(c.use("snapshot.mode", "initial", "RELAY_EXISTING_ROWS")) {
	case "when_needed":
		c.classify("snapshot.mode", manual, "RELAY_EXISTING_ROWS covers only the first snapshot: if the slot is ever lost, run walrelay slot recover")
		fallthrough
	case "initial", "exported":
		t.common["RELAY_EXISTING_ROWS"] = "publish"
	case "never", "no_data":
		t.common["RELAY_EXISTING_ROWS"] = "skip"
	default:
		c.refuse("snapshot.mode", "walrelay takes at most one snapshot and then streams: use initial or no_data")
	}

	required := strings.EqualFold(c.use("exactly.once.support", "", "RELAY_DELIVERY"), "required")
	if strings.EqualFold(t.worker.use("exactly.once.source.support", "", "RELAY_DELIVERY"), "enabled") || required {
		t.common["RELAY_DELIVERY"] = "exactly-once"
	} else if t.worker == nil {
		c.classify("exactly.once.support", manual, "the worker decides: add --worker FILE, or set RELAY_DELIVERY")
	}

	if slices.Contains(commalist.Split(c.use("skipped.operations", "", "only inserts are published")), "c") {
		c.refuse("skipped.operations", "skips inserts, which walrelay publishes")
	}
	if c.has("database.server.name") && !c.has("topic.prefix") {
		t.result.note("The connector is written for Debezium 1.x, and walrelay reproduces 3.x: compare the records with walrelay audit before the cutover.")
	}

	// These affect only column types that checkColumn reports.
	for property, fallback := range map[string]string{
		"hstore.handling.mode": "json", "interval.handling.mode": "numeric", "money.fraction.digits": "2", "include.unknown.datatypes": "false",
	} {
		if c.has(property) && t.db == nil && !strings.EqualFold(c.peek(property), fallback) {
			c.refuse(property, "affects column types that walrelay encodes differently: set DATABASE_URL to check that the records have none")
		}
		c.classify(property, notNeeded, "is the default, or affects none of the columns that walrelay reproduces")
	}

	if strings.EqualFold(c.peek("provide.transaction.metadata"), "true") {
		t.result.note("walrelay does not write Debezium's transaction metadata topic.")
	}
}

// validate reports settings that the relay would reject. Credentials and certificate files are left to the user.
func (t *translation) validate(p *pipeline) {
	var environ []string
	for _, name := range slices.Sorted(maps.Keys(p.settings)) {
		if value := p.settings[name]; strings.ContainsFunc(value, isUnprintable) {
			t.result.problem("%s would contain a control character, which an environment file cannot hold.", name)
			delete(p.settings, name)
		} else if name != "DATABASE_URL" && !isSASLAddress(name, value) && !strings.HasPrefix(name, "KAFKA_SASL") && !strings.HasPrefix(name, "KAFKA_TLS_") {
			environ = append(environ, name+"="+value)
		}
	}

	_, _, err := config.Load(environ, "DATABASE_URL", "KAFKA_BROKERS")
	problems, _ := errors.AsType[config.Problems](err)
	for _, problem := range problems {
		t.result.problem("%v", problem)
	}
}

// isSASLAddress reports whether a setting is valid only together with the credentials.
func isSASLAddress(name, value string) bool {
	return name == "KAFKA_BROKERS" && strings.Contains(strings.ToUpper(value), "SASL_")
}

func isPostgresConnector(class string) bool {
	return isClass(class, connectorClass) || isConfluentCloud(class)
}

// isClass reports whether name is the Java class, or the simple name that Connect accepts for it.
func isClass(name, class string) bool {
	return name == class || name == class[strings.LastIndexByte(class, '.')+1:]
}
