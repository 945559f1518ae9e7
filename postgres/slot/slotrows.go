package slot

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// SlotRows is the set of outbox rows whose inserts a slot holds. It takes 8 bytes per row.
type SlotRows struct {
	seed   maphash.Seed
	hashes []uint64 // sorted
}

// Contains reports whether the set has the row with this id.
func (r SlotRows) Contains(id string) bool {
	_, found := slices.BinarySearch(r.hashes, r.hash(id))
	return found
}

// hash ignores the padding of char(n), which the WAL has and a cast to text removes.
func (r SlotRows) hash(id string) uint64 { return maphash.String(r.seed, strings.TrimRight(id, " ")) }

// SlotRows returns the rows that the inactive slot would deliver before an LSN. It decodes all that WAL, so it has no timeout.
func (m *Manager) SlotRows(ctx context.Context, conn *pgx.Conn, info table.Info, until pglogrepl.LSN) (SlotRows, error) {
	r := slotRowsReader{outbox: m.Outbox, rows: SlotRows{seed: maphash.MakeSeed()}, idAt: map[uint32]int{}}
	if err := conn.QueryRow(ctx, "SELECT "+table.TreeSQL("$1::oid"), info.TableOID).Scan(&r.relations); err != nil {
		return SlotRows{}, fmt.Errorf("list the partitions of %s: %w", m.Outbox.Table, err)
	}
	if err := m.Peek(ctx, conn, until, r.add); err != nil {
		return SlotRows{}, fmt.Errorf("decode the WAL of slot %q: %w", m.Names.Slot(), err)
	}

	slices.Sort(r.rows.hashes)
	return r.rows, nil
}

type slotRowsReader struct {
	outbox    *table.Outbox
	relations []uint32       // the outbox and its partitions
	idAt      map[uint32]int // the position of the row id in each of them, or -1
	rows      SlotRows
}

// add takes a pgoutput message. The publication can include other tables.
func (r *slotRowsReader) add(data []byte) error {
	message, err := pglogrepl.Parse(data)
	if err != nil {
		return err
	}

	switch m := message.(type) {
	case *pglogrepl.RelationMessage:
		if slices.Contains(r.relations, m.RelationID) || m.Namespace == r.outbox.Table.Schema && m.RelationName == r.outbox.Table.Name {
			r.idAt[m.RelationID] = slices.IndexFunc(m.Columns, func(c *pglogrepl.RelationMessageColumn) bool { return c.Name == r.outbox.Columns.ID })
		}
	case *pglogrepl.InsertMessage:
		at, ours := r.idAt[m.RelationID]
		if at < 0 {
			return &postgres.FatalError{
				Reason: fmt.Sprintf("the slot holds rows without the column %q, so they cannot be told from those to skip", r.outbox.Columns.ID),
				Remedy: "repeat this command with --undecided publish; to give up those rows too, first run " + r.outbox.Command("slot drop"),
			}
		}
		if ours {
			r.rows.hashes = append(r.rows.hashes, r.rows.hash(string(m.Tuple.Columns[at].Data)))
		}
	}

	return nil
}
