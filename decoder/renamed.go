package decoder

import "github.com/jackc/pglogrepl"

type renamedTable struct {
	oid      uint32
	from, to pglogrepl.LSN
	seen     bool // the relation had another name at or after to
	required bool // see RequireOID
}

// AcceptFormerNames treats the relation with this OID as the outbox, whatever its name, in
// transactions that commit in [from, to). pgoutput sends the name that the table had at the time of
// the insert, so rows written before a rename would otherwise be skipped as another table's.
func (d *Decoder) AcceptFormerNames(oid uint32, from, to pglogrepl.LSN) {
	d.renamed = renamedTable{oid: oid, from: from, to: to}
}

// RequireOID, after AcceptFormerNames, identifies the outbox by its OID. Another relation with its
// name is then skipped within that range, and counts as a rename after it.
func (d *Decoder) RequireOID(required bool) { d.renamed.required = required }

// Renamed reports whether the relation of AcceptFormerNames had another name after that range. Its
// rows are then skipped, although only the catalog can show whether it is still the outbox.
func (d *Decoder) Renamed() bool { return d.renamed.seen }

// isOutbox reports whether relation id is the outbox. named is true if it has the outbox's name. An
// earlier name does not count if another relation has already been identified as the outbox.
func (d *Decoder) isOutbox(id uint32, named bool) bool {
	r := &d.renamed
	commit := d.begin.FinalLSN
	if r.required && named && id != r.oid {
		r.seen = r.seen || commit >= r.to
		return commit < min(r.from, r.to) // the table that the outbox has replaced
	}
	return named || id == r.oid && (r.required || r.from <= commit) && commit < r.to && (d.relation.id == 0 || d.relation.id == id)
}

// MayBeOutbox reports whether a Relation message could describe the outbox, whenever its transaction
// commits. It does not change the decoder. A malformed message could, so that Decode gets to reject it.
func (d *Decoder) MayBeOutbox(relation []byte) bool {
	id, named, rest := d.relationHeader(relation)
	return rest == nil || id == d.renamed.oid || named
}
