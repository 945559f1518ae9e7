package state

import (
	"context"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

// PublicationRecord is the publication as a leader last saw it. It is zero before the first slot
// in a cluster.
type PublicationRecord struct {
	Version PublicationVersion `json:"version"`

	// TableOID identifies the outbox table, and TableSince is the LSN at which that OID was first
	// recorded. They let a stream recognize later inserts made while the table had another name.
	TableOID   uint32        `json:"table_oid"`
	TableSince pglogrepl.LSN `json:"table_since"`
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

// InterruptedSince reports whether the publication was recreated, or was changed and changed back,
// so that it may have omitted inserts meanwhile. The sign of a reverted change is a catalog row
// that was replaced but has the same contents.
func (p PublicationVersion) InterruptedSince(old PublicationVersion) bool {
	return p.Name == old.Name && !p.succeeds(old) && (p.OID != old.OID ||
		p.Xmin != old.Xmin && p.Options == old.Options ||
		p.Members != old.Members && p.Scope == old.Scope ||
		p.rewrittenSince(old) && p.Types == old.Types)
}

// RedefinedSince reports whether any catalog row was replaced.
func (p PublicationVersion) RedefinedSince(old PublicationVersion) bool {
	return !p.succeeds(old) && (p.OID != old.OID || p.Xmin != old.Xmin || p.Members != old.Members || p.rewrittenSince(old))
}

// succeeds reports whether one transaction has replaced old with p, so that the table was published throughout.
func (p PublicationVersion) succeeds(old PublicationVersion) bool {
	return p.Replaces == old.OID+"/"+old.Xmin
}

// rewrittenSince reports whether a relation in both lists of Storage has another version, unless
// it was only repacked.
func (p PublicationVersion) rewrittenSince(old PublicationVersion) bool {
	if p.Storage == old.Storage {
		return false
	}

	before := " " + old.Storage + " "
	for entry := range strings.FieldsSeq(p.Storage) {
		oid, _, _ := strings.Cut(entry, ":")
		_, was, found := strings.Cut(before, " "+oid+":")
		was, _, _ = strings.Cut(was, " ")
		if found && oid+":"+was != entry && !(p.sameSequences(old, oid) && schemaVersion(was) == schemaVersion(entry)) {
			return true
		}
	}

	return false
}

// sameSequences reports whether the relation owns sequences and none of them was rewritten.
func (p PublicationVersion) sameSequences(old PublicationVersion, oid string) bool {
	return p.Sequences == old.Sequences && strings.HasPrefix(p.Sequences, oid+":")
}

// schemaVersion returns the part of an entry of Storage that SET SCHEMA changes.
func schemaVersion(entry string) string {
	_, version, _ := strings.Cut(entry, "/")
	return version
}

// PublicationStore keeps the PublicationRecord in publicationRow, as JSON. SlotStore.Read returns it.
type PublicationStore struct{ store }

// PublicationOf returns the PublicationStore of an outbox.
func PublicationOf(o *table.Outbox) PublicationStore { return PublicationStore{store{o}} }

// Write replaces the record.
func (st PublicationStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, p PublicationRecord) error {
	return st.writeJSON(ctx, conn, info, publicationRow, p)
}
