package guess

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// Role is the target of a column mapping: the suffix of an OUTBOX_COLUMN_* variable.
type Role string

const (
	ID            Role = "ID"
	EventID       Role = "EVENT_ID"
	AggregateType Role = "AGGREGATE_TYPE"
	AggregateID   Role = "AGGREGATE_ID"
	EventType     Role = "EVENT_TYPE"
	Payload       Role = "PAYLOAD"
	Headers       Role = "HEADERS"
	Topic         Role = "TOPIC"
	PartitionKey  Role = "PARTITION_KEY"
	CreatedAt     Role = "CREATED_AT"
	PublishedAt   Role = "PUBLISHED_AT"
	Attempts      Role = "ATTEMPTS"
	Error         Role = "ERROR"
)

// Default is the column name that the relay uses if the variable is unset.
func (r Role) Default() string { return strings.ToLower(string(r)) }

func (r Role) variable() string { return "OUTBOX_COLUMN_" + string(r) }

const (
	explicitPayloadNames = "payload eventpayload messagepayload payloadjson jsonpayload"
	payloadNames         = explicitPayloadNames + " body messagebody eventbody bodyjson content eventcontent " +
		"messagecontent eventdata messagedata data serializedevent serializedpayload serializeddata serializedmessage " +
		"eventjson jsondata datajson json value messagevalue recordvalue kafkavalue kafkapayload contents message event envelope document"
)

// rule matches a column to a role by name and by type or content.
type rule struct {
	role  Role
	names string // normalised and space-separated, most likely first
	fits  func(Column) bool
}

// rules are applied in order. Payload precedes event type because "event" may be either, and event
// type precedes aggregate type because "type" may be either.
func rules() []rule {
	return []rule{
		{PublishedAt, "publishedat publishedon publishedtime publishedonutc publishedatutc datepublished publisheddate " +
			"publishdate published sentat senton sentonutc sentdate senttime datesent sent " +
			"dispatchedat dispatchedon dispatched relayedat relayed deliveredat delivereddate delivered " +
			"emittedat producedat exportedat forwardedat pushedat transmittedat " +
			"processedat processedon processedonutc processedatutc processeddate processedtime dateprocessed " +
			"processed handledat completedat completedon completiondate completed " +
			"finishedat consumedat ackedat acknowledgedat doneat succeededat", Column.fitsPublishedAt},
		{CreatedAt, "createdat created createdon createdatutc createdonutc createdtime createddate " +
			"creationtime creationdate createtime createdate datecreated createdtimestamp " +
			"occurredat occurredon occurredonutc occurred occurredtime occurreddate dateoccurred occuredat occuredon " +
			"occurrencetime insertedat inserted inserttime insertedon dateadded added addedat " +
			"raisedat recordedat recordedon storedat registeredat enqueuedat enqueuetime queuedat publicationdate " +
			"timestamp eventtime eventtimestamp eventdate eventat messagetime " +
			"senttime sentat emittedat at time ts datetime", Column.fitsCreatedAt},
		{Headers,
			"headers header messageheaders eventheaders kafkaheaders recordheaders headerbag headersjson metadata meta eventmetadata messagemetadata kafkametadata",
			Column.fitsHeaders},
		{Topic, "topic topicname kafkatopic kafkatopicname destinationtopic targettopic eventtopic messagetopic destination destinationname", Column.fitsTopic},
		{PartitionKey, "partitionkey kafkakey kafkapartitionkey messagekey recordkey eventkey orderingkey shardingkey shardkey key",
			Column.fitsRecordKey},
		{Payload, payloadNames, Column.fitsPayload},
		{EventType, "eventtype eventname eventtypename eventkind eventclass payloadtype messagetype messagename messagetypename " +
			"datatype typename type kind name event messageclass action eventaction operation", Column.fitsTypeName},
		{AggregateType, "aggregatetype aggregatename aggregatekind aggregate aggregateroottype aggregateroot aggregateclass " +
			"entitytype entityname entitykind entity resourcetype resource objecttype subjecttype " +
			"streamtype streamcategory modeltype sourcetype ownertype recordtype domain type", Column.fitsTypeName},
		{AggregateID,
			"aggregateid aggregateidentifier aggregateuuid aggregatekey aggregaterootid entityid entityuuid entitykey entityidentifier resourceid objectid subjectid " +
				"streamid modelid sourceid ownerid recordid rootid referenceid refid businesskey aggregate entity", Column.fitsKey},
		{Attempts, "attempts attemptcount attemptscount numberofattempts retrycount retries retry tries trycount errorscount errorcount " +
			"retriescount timesattempted deliveryattempts publishattempts", func(c Column) bool { return c.is(integer) }},
		{Error, "error lasterror errormessage lasterrormessage errorlog errortext errordetails failurereason lastfailure failedreason",
			func(c Column) bool { return c.is(text) && c.Values == nil }},
	}
}

// fitsPublishedAt reports whether the column is a timestamp that defaults to NULL.
func (c Column) fitsPublishedAt() bool {
	return c.is(timestamp) && !c.NotNull && c.Default == "" && !c.Generated
}

// fitsCreatedAt accepts a timestamp unless it is NULL in every sampled row.
func (c Column) fitsCreatedAt() bool {
	return c.is(timestamp) && (c.NotNull || len(c.Seen) == 0 || len(c.samples()) > 0)
}

func (c Column) fitsTypeName() bool { return c.is(text) }

func (c Column) fitsKey() bool { return c.is(text, uuid, integer) && !c.isSequence() }

// fitsRecordKey also accepts bytea, which only the partition key publishes byte for byte.
func (c Column) fitsRecordKey() bool { return c.fitsKey() || c.is(binary) }

// fitsPayload accepts JSON, bytea, and text that allows at least 1,000 characters.
func (c Column) fitsPayload() bool {
	length := shortText.FindStringSubmatch(c.Type)
	return c.is(json, binary) || c.is(text) && c.Values == nil && (length == nil || len(length[1]) > 3)
}

// fitsShortPayload accepts a varchar of any length. The relay publishes it, but a short one more often holds something else.
func (c Column) fitsShortPayload() bool {
	return c.Values == nil && strings.HasPrefix(c.Type, "character varying")
}

func (c Column) holdsJSONText() bool {
	return c.is(text) && len(c.samples()) > 0 && isObject(c.samples()[0])
}

var shortText = regexp.MustCompile(`^character(?: varying)?\((\d+)\)$`)

// fitsHeaders reports whether every sampled value is a JSON object or empty.
func (c Column) fitsHeaders() bool {
	if !c.is(json, text, binary) {
		return false
	}

	return !slices.ContainsFunc(c.samples(), func(v string) bool {
		v = strings.TrimSpace(c.readable(v))
		return v != "" && v != "null" && normalise(v) != "[]" && !isObject(v) // PHP encodes an empty map as []
	})
}

// fitsTopic reports whether at least half of the sampled values are valid topic names.
func (c Column) fitsTopic() bool {
	return c.is(text) && 2*c.countRows(validTopic().MatchString) >= c.countRows(anyText)
}

var validTopic = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-zA-Z0-9._-]{1,249}$`) })

// commonPrefixes are prefixes that some schemas put on every column name.
var commonPrefixes = []string{"outboxmessage", "outboxevent", "outbox", "domainevent", "integrationevent", "event", "message", "msg", "kafka", "evt"}

// nameVariants returns the normalised name, followed by its forms without a zone or a common prefix.
func (c Column) nameVariants() []string {
	all := []string{normalise(c.Name), c.nameWithoutZone()}
	for _, b := range commonPrefixes {
		if rest, ok := strings.CutPrefix(c.nameWithoutZone(), b); ok && len(rest) > 1 {
			all = append(all, rest)
		}
	}
	return all
}

// nameWithoutZone returns the normalised name, without the "utc" in that of a timestamp such as SentAtUtc.
func (c Column) nameWithoutZone() string {
	name := normalise(c.Name)
	if !c.is(timestamp) {
		return name
	}
	return strings.TrimPrefix(strings.TrimSuffix(name, "utc"), "utc")
}
