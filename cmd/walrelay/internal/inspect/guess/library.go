package guess

import (
	"slices"
	"strings"
)

// library describes a known library's table. It lists only what cannot be inferred from column
// names.
type library struct {
	name         string
	columns      string              // normalised names that identify the table, space-separated
	roles        map[Role]columnPath // overrides; an empty path leaves the role unmapped
	pending      []Condition         // uses normalised column names
	published    *Condition
	afterPublish string // RELAY_AFTER_PUBLISH that matches the library's behaviour
	format       string // ROUTER_FORMAT that matches the library's records
	warnings     []string
	refused      string // why the table cannot be published
}

// columnPath is a column and an optional path to a JSON field in it, such as ".Headers.key".
type columnPath struct{ column, fields string }

// path is the form used in OUTBOX_COLUMN_* settings.
func (p columnPath) path() string { return p.column + p.fields }

func libraries() []library {
	return []library{
		{name: "DotNetCore.CAP", columns: "version name content retries added expiresat statusname",
			roles: map[Role]columnPath{
				Payload: {"content", ".Value"}, Headers: {"content", ".Headers"}, PartitionKey: {"content", ".Headers.cap-kafka-key"},
				AggregateID: {"content", ".Headers.cap-msg-id"}, Topic: {"name", ""}, EventType: {}, AggregateType: {},
			},
			pending: []Condition{{"statusname", "Scheduled"}, {"statusname", "Failed"}}, published: &Condition{"statusname", "Succeeded"},
			warnings: []string{"Rows in state Delayed or Queued are not published, even when they are due: that is the job of CAP's scheduler."}},
		{name: "django-outbox-pattern", columns: "version destination body added expiresat retry status headers",
			pending: []Condition{{"status", "1"}}, published: &Condition{"status", "2"}},
		{name: "sbmt-outbox", columns: "uuid eventname eventkey bucket status options payload errorscount",
			roles:   map[Role]columnPath{PartitionKey: {"options", ".key"}, AggregateID: {"eventkey", ""}, Headers: {"options", ".headers"}, AggregateType: {}},
			pending: []Condition{{"status", "0"}}, published: &Condition{"status", "2"}},
		{name: "Symfony Messenger", columns: "body headers queuename createdat availableat deliveredat",
			roles: map[Role]columnPath{PublishedAt: {}, EventType: {}}, afterPublish: "delete",
			warnings: []string{"delivered_at is a consumer's lease. It does not mean that the row was published."}},
		{name: "MassTransit", columns: "sequencenumber enqueuetime senttime messageid contenttype messagetype body destinationaddress outboxid",
			roles: map[Role]columnPath{PublishedAt: {}, CreatedAt: {"senttime", ""}, Topic: {}}, afterPublish: "delete"},
		{name: "ABP Framework", columns: "extraproperties eventname eventdata creationtime", afterPublish: "delete"},
		{name: "Axon Framework", columns: "globalindex eventidentifier payload payloadtype aggregateidentifier sequencenumber", afterPublish: "keep"},
		{name: "Rails Event Store", columns: "eventid eventtype metadata data createdat validat", roles: map[Role]columnPath{PublishedAt: {}}, afterPublish: "keep"},
		{name: "Watermill", columns: "offset uuid createdat payload metadata transactionid", afterPublish: "keep",
			warnings: []string{"Watermill uses one table per topic: run one relay for each."}},
		{name: "Debezium's outbox event router", columns: "id aggregatetype aggregateid type payload", afterPublish: "delete", format: "debezium"},
		{name: "eShop's IntegrationEventLog", columns: "eventid eventtypename state timessent creationtime content",
			pending: []Condition{{"state", "0"}}, published: &Condition{"state", "2"}},

		{name: "MassTransit", columns: "outboxid lockid rowversion delivered lastsequencenumber",
			refused: "it tracks MassTransit's delivery progress: the events are in OutboxMessage"},
		{name: "Gruelbox transaction-outbox", columns: "invocation nextattempttime attempts blocked uniquerequestid processed",
			refused: "a row is a method call (invocation) that the service carries out itself: there is no event"},
		{name: "NServiceBus", columns: "messageid dispatched dispatchedat persistenceversion operations",
			refused: "a row is a JSON array of all outgoing operations of one handled message, for NServiceBus' own transports: there is no event"},
		{name: "outboxer", columns: "status messageableid messageabletype queuedat publisherid",
			refused: "no payload column: a row points to a row of another table (messageable_type, messageable_id)"},
		{name: "Spring Modulith", columns: "listenerid eventtype serializedevent publicationdate completiondate",
			refused: "Spring Modulith sends each event itself while externalization is on, and writes no row for it otherwise, so the relay cannot replace it: " +
				"turn externalization off, and insert the events into a table from walrelay migrate up, in an @EventListener"},
		{name: "Namastack Outbox", columns: "recordkey recordtype payload failurecount nextretryat partitionno",
			refused: "a row is a call of one handler (handler_id), which Namastack carries out itself, so the relay cannot replace it: " +
				"remove the Kafka handler, and insert the events into a table from walrelay migrate up"},
		{name: "Eventuate Tram", columns: "destination headers payload published creationtime",
			refused: "Eventuate's consumers need an envelope with the payload and the headers as the record's value, which the relay cannot build: " +
				"keep Eventuate's CDC service, or change the consumers to read the plain payload and map the columns manually"},
		{name: "Wolverine", columns: "ownerid destination deliverby body messagetype",
			refused: "body is Wolverine's own binary envelope: the value that consumers expect is inside it"},
	}
}

// library returns the first library whose columns the table has, or one without a name.
func (t *Table) library() *library {
	for _, l := range libraries() {
		if t.has(strings.Fields(l.columns)...) {
			return &l
		}
	}
	return new(library)
}

const ignoredByDebezium = "Debezium ignores it"

// isDebezium reports whether the table has the exact default columns of Debezium's outbox event
// router. Other spellings, such as aggregate_type, are just as common with polling workers.
func (g *guesser) isDebezium() bool {
	return !slices.ContainsFunc([]string{"id", "aggregatetype", "aggregateid", "payload"}, func(name string) bool {
		_, ok := g.table.column(name)
		return !ok
	})
}

// applyDebeziumDefaults unmaps the columns that Debezium ignores. They are application data, and
// mapping them would filter rows or change the ids, keys and topics that consumers see.
func (g *guesser) applyDebeziumDefaults() {
	if !g.isDebezium() {
		return
	}

	for _, r := range []Role{EventID, Headers, Topic, PartitionKey, PublishedAt} {
		column := g.roles[r].column
		// Leave published_at mapped: users add it to a Debezium table for RELAY_AFTER_PUBLISH=mark.
		if column == "" || column == "id" || column == PublishedAt.Default() {
			continue
		}
		g.unassign(r, ignoredByDebezium)
		g.warnUnless("OUTBOX_COLUMN_"+string(r), column,
			"%s is not mapped, because Debezium ignores it by default. To use it, set OUTBOX_COLUMN_%s=%[1]s.", column, r)
	}

	if !g.isMapped("id") {
		g.assign(EventID, "id", "", "Debezium's default")
	}
}

func (g *guesser) isWatermillForwarder() bool {
	c := g.columnFor(Payload)
	return g.library.name == "Watermill" && (strings.Contains(normalise(g.table.Name.Name), "forwarder") ||
		slices.ContainsFunc(c.samples(), func(v string) bool {
			v = c.readable(v)
			return strings.Contains(v, `"destination_topic"`) && strings.Contains(v, `"payload"`)
		}))
}
