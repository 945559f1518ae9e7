package decoder

import "github.com/jackc/pglogrepl"

type renamedTable struct {
	oid      uint32
	from, to pglogrepl.LSN
	seen     bool // the relation had another name at or after to
}

// AcceptFormerNames treats the relation with this OID as the outbox, whatever its name, in
// transactions that commit in [from, to). pgoutput sends the name that the table had at the time of
// the insert, so rows written before a rename would otherwise be skipped as another table's.
func (d *Decoder) AcceptFormerNames(oid uint32, from, to pglogrepl.LSN) {
	d.renamed = renamedTable{oid: oid, from: from, to: to}
}

// Renamed reports whether the relation of AcceptFormerNames had another name after that range. Its
// rows are then skipped, although only the catalog can show whether it is still the outbox.
func (d *Decoder) Renamed() bool { return d.renamed.seen }

// hasFormerName reports whether relation id is the outbox under an earlier name. It returns false
// if another relation has already been identified as the outbox.
func (d *Decoder) hasFormerName(id uint32) bool {
	r, commit := d.renamed, d.begin.FinalLSN
	return id == r.oid && r.from <= commit && commit < r.to && (d.relation.id == 0 || d.relation.id == id)
}
