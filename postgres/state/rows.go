package state

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/state/shardrow"
	"walrelay/postgres/table"
)

// rowKind is a value of walrelay_state.shard, which is unrelated to RELAY_SHARDS. It determines what
// the snapshot column holds. Releases share these rows, so neither values nor formats may change.
// Store new facts in a column or table of their own. docs/development/state.md lists the kinds.
type rowKind int32

// Row 0 holds State, with a pg_snapshot, and Pause.
const (
	// Progress. Each row with a lower value records a cluster from which the database has moved.
	progressRow rowKind = -1

	recordRow      rowKind = 65536         // SlotRecord, in recordFormat
	gapRow         rowKind = 65537         // Gap, as JSON
	publicationRow rowKind = 65538         // PublicationRecord, as JSON
	shardingRow    rowKind = shardrow.Kind // Sharding, as JSON
	settingsRow    rowKind = 65793         // Settings and LastLeader, as one JSON object
	messagesRow    rowKind = 65794         // Messages, as JSON; outbox_emit reads it too

	ignoredRow rowKind = 66048 // Ignored, as JSON
	trialRow   rowKind = 66304 // Trial: any text while it is open
	habitRow   rowKind = 66560 // Habit, as one of habitTexts

	// Copies of the SlotRecord that earlier releases wrote while its usual row was locked. They are only read.
	firstSpareRow rowKind = 69632
	lastSpareRow  rowKind = 73728

	// Concatenated rowDigests of outbox rows that were published from the table while the slot also
	// held them. until_lsn is after their commits, and the row is reused once the stream has passed it.
	firstPolledRow rowKind = 81920
	lastPolledRow  rowKind = 82175

	// The name of the slot that was created for the initial snapshot. Each higher row holds an array
	// of the snapshot's unpublished row ids. Unlike a cursor, this list survives a crash, holds back
	// no vacuum, and is unaffected by later inserts and updates.
	snapshotRow rowKind = 131072
)

// Moves counts how often the database has moved to another cluster, whose timelines and LSNs are
// unrelated to the earlier ones. Events and dead letters carry it in the upper 16 bits of their
// position's timeline, so that positions keep increasing after a move.
type Moves int32

// Timeline returns the timeline of a position, given that of the server.
func (m Moves) Timeline(server int32) int32 { return int32(m)<<16 | server }

// MovesIn returns the count in the timeline of a position.
func MovesIn(timeline int32) Moves { return Moves(timeline >> 16) }

// MovesInSQL is MovesIn for an SQL expression of type int.
func MovesInSQL(timeline string) string { return timeline + " >> 16" }

// Process names one run of a relay. The name is random, after a prefix that the first release lacks.
type Process string

// Releases up to 0.15.0 report a moved slot only if the last leader has this prefix.
const processPrefix = "2-"

// NewProcess returns a unique name.
func NewProcess() Process { return Process(processPrefix + rand.Text()) }

// RecordsSlot reports whether the process is known to store its SlotRecord before it advances the slot.
func (p Process) RecordsSlot() bool { return strings.HasPrefix(string(p), processPrefix) }

// Progress records how far the stream is settled and published. Settled is written after the rows
// are settled, and Published before; see settleBatch in package replication. Both are in the
// same database as the rows, so they remain valid after a crash, failover or restore.
type Progress struct {
	Settled   outbox.Position // all rows before it are settled; has no timeline; zero if unknown
	Published outbox.Position // all rows before it are on Kafka; zero unless it is after Settled
	Process   Process         // the last leader; empty if unknown

	OtherStream string // the stream that the stored row belongs to, if that is another; the rest is then zero
}

// text encodes the fields that have no column as "process ordinal[+lsn+ordinal] stream". The
// optional part is Published, which earlier releases ignore.
func (p Progress) text(stream string) string {
	published := ""
	if p.Settled.Before(p.Published) {
		published = fmt.Sprintf("+%d+%d", uint64(p.Published.LSN), p.Published.Ordinal)
	}
	return fmt.Sprintf("%s %d%s %s", p.Process, p.Settled.Ordinal, published, stream)
}

// parse decodes text if it belongs to stream.
func (p *Progress) parse(text, stream string) {
	process, rest, _ := strings.Cut(text, " ")
	positions, name, _ := strings.Cut(rest, " ")
	var published outbox.Position
	n, _ := fmt.Sscanf(positions, "%d+%d+%d", &p.Settled.Ordinal, (*uint64)(&published.LSN), &published.Ordinal)
	if n == 3 {
		p.Published = published
	}

	p.Process = Process(process)
	if n == 0 || name != stream {
		*p = Progress{OtherStream: name}
	}
}

// SlotRecord stores how far the relay may have advanced its slot. It is written before an LSN is
// confirmed to PostgreSQL, so a slot that is past Limit was recreated or advanced by someone else.
type SlotRecord struct {
	Slot      string
	Confirmed pglogrepl.LSN // every event before it is delivered or lies in a reported gap

	// Limit is the highest LSN that may be confirmed: Confirmed plus the WAL that writing this
	// record generates. Without that margin, confirming the WAL of one write would require another
	// write, and the slot would never reach the end of the WAL, which pg_upgrade demands. Limit is
	// 0 if there is no record for this cluster.
	Limit pglogrepl.LSN

	// DeletedAt is when the application last deleted an unpublished row, or the disk guard could not rule that out. It is in Unix seconds, or 0.
	DeletedAt int64

	// Verified is the slot's confirmed LSN when the catalog last matched Publication.
	Verified pglogrepl.LSN

	// Publication rarely changes, so it has its own row, which WritePublication writes.
	Publication PublicationRecord

	Timeline int32 // of the server on which the record was written, or 0

	Horizon Horizon // advanced only by a stream with RELAY_AFTER_PUBLISH=keep

	// UnfinishedSnapshot is set by ReadSlot if rows of the initial snapshot remain.
	UnfinishedSnapshot bool
}

// recordFormat encodes Slot, Confirmed, DeletedAt, Verified and Timeline. The margin in Limit depends
// on the length of this text, so the numbers have a fixed width.
const recordFormat = "%s %016X %010d %016X %07X"

// merge adopts a stored copy of the record unless r is at least as recent.
func (r *SlotRecord) merge(text string, limit pglogrepl.LSN, sameCluster bool) error {
	const required = 4 // Timeline and Horizon may be absent
	next := *r
	next.Horizon = Horizon{}
	n, err := fmt.Sscanf(text, recordFormat+horizonFormat,
		&next.Slot, (*uint64)(&next.Confirmed), &next.DeletedAt, (*uint64)(&next.Verified), &next.Timeline, &next.Horizon.XID, &next.Horizon.At)
	if n < required {
		return err
	}

	next.Limit = limit
	if !sameCluster {
		next.Confirmed = 0
		next.Limit = 0
		next.Verified = 0
		next.Timeline = 0
		next.Horizon.XID = 0
	}

	if r.Slot == "" || next.Limit > r.Limit {
		*r = next
	}

	return nil
}

func (r SlotRecord) text() string {
	text := fmt.Sprintf(recordFormat, r.Slot, uint64(r.Confirmed), r.DeletedAt, uint64(r.Verified), r.Timeline)
	if r.Horizon != (Horizon{}) {
		text += fmt.Sprintf(horizonFormat, r.Horizon.XID, r.Horizon.At)
	}
	return text
}

// Gap is a range of WAL that the stream did not deliver.
type Gap struct {
	Cause string        `json:"cause"`
	From  pglogrepl.LSN `json:"from"` // 0 if unknown
	To    pglogrepl.LSN `json:"to"`   // provisional while Open
	At    time.Time     `json:"at"`
	Open  bool          `json:"open"` // streaming has not resumed

	// WALOnly is set if the missed events cannot be recovered from the table: with
	// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete its rows.
	WALOnly bool `json:"wal_only"`

	// Recovered is set once walrelay slot recover has listed the missed rows for publishing. Earlier
	// releases ignore it, and store every gap without it.
	Recovered bool `json:"recovered,omitempty"`
}

// PublicationVersion identifies the catalog rows that publish the table, and their contents.
// PostgreSQL keeps no history of a publication, but every change replaces one of these rows.
type PublicationVersion struct {
	Name    string `json:"name"`
	OID     string `json:"oid"`
	Xmin    string `json:"xmin"`    // of the pg_publication row
	Options string `json:"options"` // hash of that row

	Members string `json:"members"` // OIDs of the catalog rows that add the table or its schema to it
	Scope   string `json:"scope"`   // hash of the added table or schema, column list and row filter

	// Storage lists "OID:version" for the table or its partitions, if the publication includes them
	// only indirectly. SET UNLOGGED and SET SCHEMA can remove those from it, and change the version.
	Storage string `json:"storage"`
	Types   string `json:"types"` // hash of the column types, whose change also rewrites the table

	// Sequences is "OID:filenodes" for the sequences that the table owns, from PostgreSQL 19. SET UNLOGGED
	// rewrites them. REPACK (CONCURRENTLY), which changes the table's version too, does not.
	Sequences string `json:"sequences,omitempty"`

	// Replaces is "OID/Xmin" of a publication that the transaction which created this one has dropped.
	// It is empty once this one has been changed. See slot.Manager.NarrowSQL.
	Replaces string `json:"replaces,omitempty"`
}

// PublicationRecord is the publication as a leader last saw it. It is zero before the first slot
// in a cluster.
type PublicationRecord struct {
	Version PublicationVersion `json:"version"`

	// TableOID identifies the outbox table, and TableSince is the LSN at which that OID was first
	// recorded. They let a stream recognize later inserts made while the table had another name.
	TableOID   uint32        `json:"table_oid"`
	TableSince pglogrepl.LSN `json:"table_since"`
}

// Releases up to 0.15.0 store these texts in row 0: the keys among the paused topics, and messagesFence after the
// snapshot. They are no longer written, and readers must ignore them.
const (
	fenceKey         = "/shards"
	messagesFenceKey = "/messages"
	messagesFence    = "this table has logical messages" // and advice
)

// prefixLabel precedes the message prefix in the name of a stream.
const prefixLabel = " messages:"

// Messages records that the outbox has logical messages. While it is stored, only a relay with this prefix
// publishes the outbox. outbox_emit refuses an event unless the record names its prefix and a usable slot.
type Messages struct {
	Prefix string `json:"prefix"`
	Slot   string `json:"slot"` // empty while the relay may still drop the slot that it is creating

	// MaxBytes is the size of the largest message that outbox_emit accepts and that every relay reads. It
	// never decreases, because the slot may hold such a message.
	MaxBytes int `json:"max_bytes"`

	// Columns names the columns of table TableOID in the order of their numbers, with "" for a dropped one.
	// Former maps each earlier name to the present one, or to "".
	TableOID uint32            `json:"table_oid"`
	Columns  []string          `json:"columns"`
	Former   map[string]string `json:"former,omitempty"`

	// Complete is set by ReadMessages if the state shows an earlier leader, so that a missing prefix proves
	// that there are no messages.
	Complete bool `json:"-"`
}

// Sharding records into how many shards a table is split. Count changes only while no relay can
// publish, so a relay that has read it under its advisory lock may rely on it.
type Sharding struct {
	Count int    `json:"count"`
	Key   string `json:"key,omitempty"` // the hashed SQL expression, if Count exceeds 1

	// Unused is a count whose slots and publications walrelay reshard has yet to use or drop, or 0.
	Unused int `json:"unused,omitempty"`

	// These instruct the relays, and apply only while walrelay reshard holds its lock.
	Stop   bool          `json:"stop,omitempty"`    // release the advisory locks
	StopAt pglogrepl.LSN `json:"stop_at,omitempty"` // stream only what committed before this LSN
}

// Settings determine where a leader records which events are published. They are stored so that
// the next leader and walrelay reshard can verify their own.
type Settings struct {
	Delivery     string `json:"delivery"`
	AfterPublish string `json:"after_publish"`
	Naming
	Marking
	Selection
	Leaders
}

// Leaders is what the gate knows about the leaders of a table or shard. It must hold no credential.
type Leaders struct {
	Current table.Profile `json:"current,omitzero"`  // of the last leader, or of a later walrelay accept
	Earlier []Period      `json:"earlier,omitempty"` // oldest first

	Routing Routing `json:"routing,omitzero"` // zero if the last leader has not stored it; see owners
	Origin  Origin  `json:"origin,omitzero"`  // likewise
	Changes Changes `json:"changes,omitzero"`
}

// Period is a profile that has been replaced. It began when the previous one ended.
type Period struct {
	table.Profile
	Until time.Time `json:"until"`           // by the server's clock
	Final bool      `json:"final,omitempty"` // no rollback leads to it or an earlier one, as after an accepted change
}

// Routing records the last leader's Kafka cluster.
type Routing struct {
	Cluster string `json:"cluster,omitempty"` // its id; empty if it is unknown

	// Only released.go uses these.
	Topic        string `json:"topic"`
	TopicMap     string `json:"topic_map,omitempty"`
	TopicRegex   string `json:"topic_regex,omitempty"`
	TopicRename  string `json:"topic_rename,omitempty"`
	AggregateID  string `json:"aggregate_id"`
	PartitionKey string `json:"partition_key,omitempty"`
	KeyConverter string `json:"key_converter,omitempty"`
	Format       string `json:"format"`
	Partitioner  string `json:"partitioner"`
	Registry     bool   `json:"registry,omitempty"`
}

// Origin records where the last leader ran. Lists are sorted and comma-separated. Releases up to 0.15.0 store none.
type Origin struct {
	Brokers  string `json:"brokers"`
	Hosts    string `json:"hosts"` // of DATABASE_URL, without ports
	Database string `json:"database"`
	Table    string `json:"table"`
	Instance string `json:"instance"` // the server's start time and the database's OID

	// Only released.go uses these.
	Variables    string `json:"variables"`
	Service      string `json:"service"`
	ServiceSet   bool   `json:"service_set"`
	TopicColumns string `json:"topic_columns"`
}

// Changes records the deliberate changes of the settings, by the server's clock. Releases up to 0.15.0 store none.
type Changes struct {
	Topics    time.Time `json:"topics,omitzero"`     // when a leader last began with other topics or another format
	Accepted  time.Time `json:"accepted,omitzero"`   // when walrelay accept last stored settings
	Announced bool      `json:"announced,omitempty"` // walrelay accept has set Topics, and the next leader sets it again
}

// Record is the Settings with what was true when they were read.
type Record struct {
	Settings
	Leader    string    `json:"leader"` // the host and process id of the last leader, if they are known
	Moved     bool      `json:"moved"`  // they were stored for another table or in another cluster
	Now       time.Time `json:"now"`    // on the server, if settings are stored
	Converted bool      `json:"-"`      // the last leader was of an earlier release
	Malformed bool      `json:"-"`      // they are invalid JSON
}

// owners is stored with the Settings. A release leaves the fields that it does not know in place, and replaces only the name of
// the last leader. Each group of fields therefore has a copy of that name, and counts only while the two are equal.
type owners struct {
	RoutingOwner Process `json:"routing_of,omitempty"` // releases up to 0.14.0 do not write it
	OriginOwner  Process `json:"origin_of,omitempty"`  // up to 0.15.0; also for Record.Leader
	CurrentOwner Process `json:"current_of,omitempty"` // up to 0.16.0
}

// Selection records which rows the last leader took for pending, and where it marked them. It is zero with keep.
// Releases up to 0.8.0 ignore it, and store none.
type Selection struct {
	Pending    string `json:"pending,omitempty"`     // in the syntax of OUTBOX_PENDING
	MarkColumn string `json:"mark_column,omitempty"` // empty if the table has no published_at column
}

// Marking records the changes from and to keep. Releases up to 0.6.0 ignore it, and store none.
type Marking struct {
	// Since is the server's time when the last change from keep was completed, or zero. An earlier published_at
	// says only that the row is not pending, and not when or whether it was sent.
	Since time.Time `json:"since,omitzero"`

	// Changed is when a relay last began to leave keep or returned to it from mark, or zero. Unless it is zero, the
	// table can have the relay's own marks although keep is stored.
	Changed time.Time `json:"changed,omitzero"`
}

// Naming records what the last leader's topics were named after. Releases up to 0.5.0 ignore it, and store none.
type Naming struct {
	Database string `json:"database,omitempty"` // as the last leader without ROUTER_SERVICE found it, or else the first leader
	Service  string `json:"service,omitempty"`  // empty if the topic names did not contain it
}

// LastLeader describes the last leader, and the rows that were published from the table. Its fields are stored with the
// Settings. WriteSettings removes them, which yields the zero value.
type LastLeader struct {
	Process Process `json:"poller,omitempty"` // up to 0.8.0, a stream left it unchanged, and a relay that never streams emptied it

	// StoredFrom, unless 0, means that every polled row that committed at or after it was passed to
	// AddPolled, by this process or the pollers before it.
	StoredFrom pglogrepl.LSN `json:"stored_from"`
}

// rowDigest is 96 bits of the SHA-256 of a row's keys, in base64.
type rowDigest [16]byte

func digestOf(row checkpoint.Row) (d rowDigest) {
	id, secondary := row.Keys()
	sum := sha256.Sum256([]byte(id + "\x00" + secondary))
	base64.StdEncoding.Encode(d[:], sum[:12])
	return d
}
