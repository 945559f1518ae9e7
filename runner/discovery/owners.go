package discovery

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/slot"
)

// location identifies a database. OIDs mean nothing in another one.
type location struct {
	cluster  int64
	database uint32
}

// owner is the table that a publication and its slot serve. It is stored as the publication's
// comment, which outlives the table and its schema.
type owner struct {
	location
	oid  uint32
	name outbox.Table // when it was recorded; it shows which OUTBOX_TABLES setting is responsible
}

const ownerFormat = slot.OwnerComment + " cluster %d, database %d, table %d, named %q.%q"

func (o owner) String() string {
	return fmt.Sprintf(ownerFormat, o.cluster, o.database, o.oid, o.name.Schema, o.name.Name)
}

// parseOwner returns the zero owner for any other comment.
func parseOwner(comment string) (o owner) {
	if _, err := fmt.Sscanf(comment, ownerFormat, &o.cluster, &o.database, &o.oid, &o.name.Schema, &o.name.Name); err != nil {
		return owner{}
	}
	return o
}

// publication is a publication whose name starts with slot.DefaultName.
type publication struct {
	Name     string
	Tables   []uint32
	Empty    bool // it has neither tables nor schemas
	Filtered bool // it has a row filter
	Owned    bool // the role can comment on it and drop it
	Comment  string
}

const publicationsSQL = `/* walrelay:discover-publications */
SELECT pubname::text, ARRAY(SELECT prrelid FROM pg_publication_rel WHERE prpubid = p.oid AND NOT puballtables),
       NOT puballtables AND NOT EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_publication'::regclass AND refobjid = p.oid),
       EXISTS (SELECT FROM pg_publication_rel r WHERE prpubid = p.oid AND to_jsonb(r)->>'prqual' IS NOT NULL),
       pg_has_role(pubowner, 'USAGE'), coalesce(obj_description(oid, 'pg_publication'), '')
FROM pg_publication p WHERE starts_with(pubname, $1) ORDER BY 1`

// readOwners reads the publications and their recorded owners, and checks which of those still exist.
func (s *Scanner) readOwners(ctx context.Context, conn *pgx.Conn, c *Catalog) (err error) {
	rows, _ := conn.Query(ctx, publicationsSQL, slot.DefaultName)
	c.publications, err = pgx.CollectRows(rows, pgx.RowToStructByPos[publication])
	if err != nil {
		return err
	}

	c.owners = map[string]owner{}
	c.exists = map[uint32]bool{}

	var oids []uint32
	add := func(name string, o owner) {
		if o.location == c.location {
			c.owners[name] = o
			oids = append(oids, o.oid)
		}
	}

	for _, p := range c.publications {
		add(p.Name, parseOwner(p.Comment))
	}

	for name, o := range s.owners {
		add(name, o)
	}

	rows, _ = conn.Query(ctx, "/* walrelay:discover-owners */ SELECT oid FROM pg_class WHERE oid = ANY ($1)", oids)
	var oid uint32
	_, err = pgx.ForEachRow(rows, []any{&oid}, func() error { c.exists[oid] = true; return nil })
	return err
}

// currentOwners returns what the next scan must remember. The role may be unable to write comments,
// and a publication may be dropped before its slot.
func (c *Catalog) currentOwners() map[string]owner {
	owners := map[string]owner{}
	for name, o := range c.owners {
		if _, hasSlot := c.slotOf(name); hasSlot || c.byName[name].Empty {
			owners[name] = o
		}
	}

	for _, t := range c.tables {
		if !t.inherits && (t.hasSlot || c.byName[t.Publication].lists(t)) {
			owners[t.Publication] = owner{c.location, t.OID, t.Name}
		}
	}

	return owners
}

// RecordOwners stores the owner of each table's publication that the role owns. It does not replace
// a comment that someone else has written.
func (c *Catalog) RecordOwners(ctx context.Context, conn *pgx.Conn) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	var errs []error
	for _, t := range c.tables {
		p := c.byName[t.Publication]
		comment := owner{c.location, t.OID, t.Name}.String()
		foreign := p.Comment != "" && !strings.HasPrefix(p.Comment, slot.OwnerComment)
		if !p.Owned || !p.lists(t) || t.inherits || foreign || p.Comment == comment {
			continue
		}

		record := "/* walrelay:record-owner */ COMMENT ON PUBLICATION " + postgres.Ident(p.Name) + " IS " + postgres.Literal(comment)
		if _, err := conn.Exec(ctx, searchpath.ForEventTriggers(record)); err != nil {
			errs = append(errs, fmt.Errorf("record the table of publication %q: %w", p.Name, err))
		}
	}

	return errors.Join(errs...)
}
