package decoder

import "slices"

// AcceptOutdated makes the decoder read rows that were written before a schema change, instead of
// failing with a *ShapeError. current lists the table's present columns. A renamed column is
// matched by position and type, and an optional column that was added later is NULL. Any other
// difference is a *RowError.
func (d *Decoder) AcceptOutdated(current []Column) { d.current = current }

// Outdated reports whether the last row was written before a schema change, with columns that do
// not fit the configured column mapping.
func (d *Decoder) Outdated() bool { return d.relation.outdated && !d.fromMessage() }

// adapt maps the columns of a Relation message that predates a schema change. It follows renames
// and ignores missing optional columns. Any other mismatch is stored in rowShapeErr, which fails
// each row instead of the stream.
func (d *Decoder) adapt(id uint32, published []Column) relation {
	columns := slices.Clone(published)
	unmatched := d.applyRenames(columns)
	rel := d.describe(id, columns)
	rel.outdated = true
	rel.shapeErr = nil
	rel.lacksKey = d.lacksKey(&rel)

	for _, problem := range rel.problems {
		// A missing optional column is read as NULL, unless some old column has no current
		// counterpart: that could be the missing column under its former name.
		if shape := problem.(*ShapeError); rel.rowShapeErr == nil && (!shape.Missing || !shape.optional || unmatched) {
			rel.rowShapeErr = shape
		}
	}

	if slices.ContainsFunc(rel.pending, func(p columnRef) bool { return p.slot < 0 }) {
		rel.pending = nil
	}

	for i := range rel.keys {
		if rel.keys[i].slot < 0 {
			rel.keys[i].slot = int16(rel.width) // a spare slot, so the missing key column reads as empty
			rel.width++
		}
	}

	return rel
}

// lacksKey reports whether a relation lacks the column of the aggregate id, or a payload that contains the partition key.
// A partition key in a column of its own is optional.
func (d *Decoder) lacksKey(rel *relation) bool {
	if rel.mapped[colAggregateID].slot < 0 && d.columns[colAggregateID] != None {
		return true
	}

	payload, _ := Locate(d.current, d.columns[colPayload])
	key, _ := Locate(d.current, d.columns[colPartitionKey])
	return rel.mapped[colPayload].slot < 0 && key >= 0 && key == payload
}

// applyRenames gives old columns their current names, and reports whether any has no current
// counterpart. A rename is recognized by position and type, but only if all columns with unchanged
// names are still in the same positions.
func (d *Decoder) applyRenames(columns []Column) (unmatched bool) {
	aligned := len(columns) <= len(d.current)
	for i, c := range columns {
		if at := indexOf(d.current, c.Name); at >= 0 && at != i {
			aligned = false
		}
	}

	for i, c := range columns {
		switch {
		case indexOf(d.current, c.Name) >= 0:
		case aligned && d.baseOID(c.TypeOID) == d.current[i].TypeOID:
			columns[i].Name = d.current[i].Name
		default:
			unmatched = true
		}
	}

	return unmatched
}

// HasNewColumns reports whether the last Relation message of the outbox has a column that was not
// passed to AcceptOutdated.
func (d *Decoder) HasNewColumns() bool {
	return slices.ContainsFunc(d.relation.columns, func(c Column) bool { return indexOf(d.current, c.Name) < 0 })
}

// MapsNewColumn is like HasNewColumns, but considers only the columns that events are built from.
func (d *Decoder) MapsNewColumn() bool {
	for i, c := range d.relation.columns {
		if d.relation.slots[i] >= 0 && indexOf(d.current, c.Name) < 0 {
			return true
		}
	}
	return false
}

// RelationID returns the OID of the table into which the current row was inserted. It differs from the outbox's
// present OID if the table has been replaced since.
func (d *Decoder) RelationID() uint32 { return d.relation.id }

// Described returns the OID in the last Relation message. That of a partition follows that of its root.
func (d *Decoder) Described() uint32 { return d.described }
