package slot

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/shard"
)

// DefaultName is the default name of both the slot and the publication.
const DefaultName = "walrelay"

const (
	// OwnerComment starts the comment on the publication of a table of OUTBOX_TABLES.
	OwnerComment = "walrelay OUTBOX_TABLES:"

	// ShardSuffix is the regular expression for the end of the name of a shard's publication.
	ShardSuffix = "_[0-9]+of[0-9]+$"
)

// Names holds the slot and publication names of an outbox. If the defaults are configured but
// belong to another outbox, Resolve derives names from the table's. It is safe for concurrent use.
type Names struct {
	configured struct{ slot, publication string }
	shard      shard.ID

	mu struct {
		sync.Mutex
		resolution
	}
}

// resolution is what Resolve has determined so far.
type resolution struct {
	slot, publication string
	tableResolved     bool
	base              string // slot name without a database suffix; empty if REPLICATION_SLOT is customised
	resolved          bool
}

func (n *Names) current() resolution {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.resolution
}

// NewNames returns the configured names, not yet resolved.
func NewNames(slot, publication string) *Names { return NewShardNames(slot, publication, shard.ID{}) }

// NewShardNames is NewNames for one shard of the table.
func NewShardNames(slot, publication string, id shard.ID) *Names {
	n := &Names{shard: id}
	n.configured.slot = slot
	n.configured.publication = publication
	n.mu.slot = id.Name(slot)
	n.mu.publication = publication
	n.mu.tableResolved = slot != DefaultName || publication != DefaultName

	if slot == DefaultName {
		n.mu.base = n.mu.slot
	}
	return n
}

// Slot returns the name of the slot.
func (n *Names) Slot() string { return n.current().slot }

// Publication returns the name of the publication.
func (n *Names) Publication() string { return n.shard.Name(n.TablePublication()) }

// Stream identifies the stream that stored progress belongs to.
func (n *Names) Stream() string { return n.Slot() + " " + n.Publication() }

// TablePublication returns the name of the whole table's publication.
func (n *Names) TablePublication() string { return n.current().publication }

// Resolve determines the names once, preferring those of existing objects. It does not block Slot
// and Publication while it queries PostgreSQL.
func (n *Names) Resolve(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	if err := n.resolveTable(ctx, conn, table); err != nil {
		return err
	}
	if n.current().resolved {
		return nil
	}
	return n.ResolveSlot(ctx, conn)
}

// ResolveSlot appends the database's OID to a default slot name that another database uses: slot
// names are global to the server. A slot that exists in this database keeps its name.
func (n *Names) ResolveSlot(ctx context.Context, conn *pgx.Conn) error {
	base := n.current().base
	if base == "" {
		return nil
	}

	prefix := DatabasePrefix(base)
	var name string
	err := postgres.Query(ctx, conn, `/* walrelay:slot-name */
SELECT CASE WHEN EXISTS (SELECT FROM pg_replication_slots s WHERE s.slot_name = $1::text AND s.datoid <> d.oid OR s.slot_name = $2::text || d.oid)
            THEN $2::text || d.oid ELSE $1::text END
FROM pg_database d WHERE d.datname = current_database()`, base, prefix).Scan(&name)
	if err != nil {
		return fmt.Errorf("look up the name of the slot: %w", err)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	n.mu.slot = name
	n.mu.resolved = true
	return nil
}

// DatabasePrefix returns the text that precedes the database's OID in a qualified slot name.
func DatabasePrefix(base string) string {
	const oidDigits = 10
	if prefix := base + "_db"; len(prefix)+oidDigits <= outbox.NameLimit {
		return prefix
	}
	return fmt.Sprintf("%s_%08x_db", DefaultName, crc32.ChecksumIEEE([]byte(base)))
}

// AreAlternatives reports whether two slot names are those between which ResolveSlot chooses: one is the other with a database suffix.
func AreAlternatives(a, b string) bool { return isQualified(a, b) || isQualified(b, a) }

func isQualified(name, base string) bool {
	prefix := strings.TrimRight(name, "0123456789")
	return prefix != name && prefix == DatabasePrefix(base)
}

// resolveTable chooses names that no other outbox of the database uses. A table keeps the names that
// OUTBOX_TABLES gave it, even under an earlier name, and those from which its shards' are derived.
func (n *Names) resolveTable(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	if n.current().tableResolved {
		return nil
	}

	own := NameFor(table)
	rows := postgres.Query(ctx, conn, `/* walrelay:names */
SELECT CASE WHEN p.pubname IN ($3, $4) THEN p.pubname::text ELSE regexp_replace(p.pubname, '`+ShardSuffix+`', '') END
FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid JOIN pg_class c ON c.oid = r.prrelid JOIN pg_namespace s ON s.oid = c.relnamespace
WHERE s.nspname = $1 AND c.relname = $2 AND NOT p.puballtables AND (p.pubname IN ($3, $4) OR starts_with(p.pubname, $3::text) AND (
  p.pubname ~ '`+ShardSuffix+`' OR starts_with(obj_description(p.oid, 'pg_publication'), '`+OwnerComment+`')
  OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = p.pubname || '_db' || datoid AND database = current_database())))
ORDER BY p.pubname <> $4, p.pubname <> $3, p.pubname ~ '`+ShardSuffix+`', p.oid DESC LIMIT 1`, table.Schema, table.Name, DefaultName, own)

	var found string
	if err := rows.Scan(&found); err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return fmt.Errorf("look up the publication of %s: %w", table, err)
	}

	if found == "" {
		others, err := OtherOutboxes(ctx, conn, DefaultName, table)
		if err != nil {
			return err
		}
		if len(others) > 0 {
			found = own
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	if !n.mu.tableResolved && found != "" { // a concurrent call may have resolved the names
		n.mu.slot = n.shard.Name(found)
		n.mu.base = n.shard.Name(found)
		n.mu.publication = found
	}

	n.mu.tableResolved = true
	return nil
}

// NameFor derives a valid slot name from the name of a table.
func NameFor(t outbox.Table) string {
	name := DefaultName + "_" + t.Name
	if t.Schema != "public" {
		name = DefaultName + "_" + t.Schema + "_" + t.Name
	}

	name = strings.Map(func(r rune) rune {
		r = unicode.ToLower(r)
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, name)

	return name[:min(len(name), outbox.NameLimit)]
}

// UnusedName suggests a value for REPLICATION_SLOT, if the slot with the present name is not this outbox's.
func (m *Manager) UnusedName(ctx context.Context, conn *pgx.Conn) string {
	all, _ := List(ctx, conn) // without the list, the suggestion is only likely to be free
	base := NameFor(m.Outbox.Table)
	name := base
	for n := 2; slices.ContainsFunc(all, func(s Slot) bool { return s.Name == name }); n++ {
		suffix := fmt.Sprintf("_%d", n)
		name = base[:min(len(base), outbox.NameLimit-len(suffix))] + suffix
	}
	return name
}

// NamesAdvice tells the operator how to give an additional outbox its own slot and publication.
func NamesAdvice(t outbox.Table) string {
	return fmt.Sprintf("set REPLICATION_SLOT=%[1]s and REPLICATION_PUBLICATION=%[1]s for %[2]s, in walrelay migrate up and in its relay", NameFor(t), t)
}
