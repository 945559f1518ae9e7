package state

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/table"
)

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
}

// rewrittenSince reports whether a relation in both lists of Storage has another version.
func (p PublicationVersion) rewrittenSince(old PublicationVersion) bool {
	if p.Storage == old.Storage {
		return false
	}
	before := " " + old.Storage + " "
	for entry := range strings.FieldsSeq(p.Storage) {
		oid, _, _ := strings.Cut(entry, ":")
		if strings.Contains(before, " "+oid+":") && !strings.Contains(before, " "+entry+" ") {
			return true
		}
	}
	return false
}

// InterruptedSince reports whether the publication was recreated, or was changed and changed back,
// so that it may have omitted inserts meanwhile. The sign of a reverted change is a catalog row
// that was replaced but has the same contents.
func (p PublicationVersion) InterruptedSince(old PublicationVersion) bool {
	return p.Name == old.Name && (p.OID != old.OID ||
		p.Xmin != old.Xmin && p.Options == old.Options ||
		p.Members != old.Members && p.Scope == old.Scope ||
		p.rewrittenSince(old) && p.Types == old.Types)
}

// RedefinedSince reports whether any catalog row was replaced.
func (p PublicationVersion) RedefinedSince(old PublicationVersion) bool {
	return p.OID != old.OID || p.Xmin != old.Xmin || p.Members != old.Members || p.rewrittenSince(old)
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

// WritePublication replaces the publication record, which ReadSlot returns.
func (t Table) WritePublication(ctx context.Context, conn *pgx.Conn, v table.Info, p PublicationRecord) error {
	text, err := json.Marshal(p)
	if err == nil {
		_, err = t.writeRow(ctx, conn, v, publicationShard, string(text), 0)
	}
	return err
}
