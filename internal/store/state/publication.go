package state

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/table"
)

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

// WritePublication replaces the publication record, which ReadSlot returns.
func (t Table) WritePublication(ctx context.Context, conn *pgx.Conn, v table.Info, p PublicationRecord) error {
	return t.writeJSON(ctx, conn, v, publicationShard, p)
}
