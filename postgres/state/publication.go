package state

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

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

// WritePublication replaces the publication record, which ReadSlot returns.
func (t Table) WritePublication(ctx context.Context, conn *pgx.Conn, info table.Info, p PublicationRecord) error {
	return t.writeJSON(ctx, conn, info, publicationRow, p)
}
