package deadletter

import (
	"fmt"
	"slices"

	"walrelay/postgres"
)

// uniqueKeys holds the columns of each unique index that identifies the outbox row of a dead letter. The
// migration derives that index from OUTBOX_COLUMN_ID and OUTBOX_COLUMN_EVENT_ID.
type uniqueKeys [][]string

// uniqueKeysSQL selects the uniqueKeys of the table t.oid.
const uniqueKeysSQL = `
       (SELECT json_agg(k.columns) FROM pg_index i,
          LATERAL (SELECT array_agg(attname::text ORDER BY array_position(i.indkey::int2[], attnum))
                   FROM pg_attribute WHERE attrelid = i.indrelid AND attnum = ANY (i.indkey)) k (columns)
        WHERE i.indrelid = t.oid AND i.indisunique AND k.columns <> '{letter}')`

// exclude reports whether the table has such indexes, but none for the conflict target, which is a list of
// one or two quoted names. A table without any is damaged instead; see Shape.
func (keys uniqueKeys) exclude(target string) bool {
	for _, key := range keys {
		reversed := slices.Clone(key)
		slices.Reverse(reversed)
		if target == postgres.IdentList(key) || target == postgres.IdentList(reversed) {
			return false
		}
	}
	return len(keys) > 0
}

// explainRenamedKey returns why the table is unusable if the outbox seems to have renamed a column of a unique key, and further
// changes hide that from table.MatchColumns. Otherwise it returns "".
func (s *Schema) explainRenamedKey(keys uniqueKeys) string {
	o := s.store.outbox
	name := o.Table.DeadLetters()
	for i, present := range []string{s.names.ID, s.names.EventID} {
		if _, paired := s.pairs[present]; paired || s.columnOf(present) == "" {
			continue
		}

		for _, key := range keys {
			if i >= len(key) || !slices.Contains(s.own, key[i]) || s.isPaired(key[i]) {
				continue
			}

			rename := postgres.ShowSQL("ALTER TABLE %s RENAME %s TO %s", name.SQL(), postgres.Ident(key[i]), postgres.Ident(present))
			return fmt.Sprintf("table %s has no column %q, which identifies rows; if that is the new name of %q, rename it here too: %s"+
				"otherwise retry or discard its rows with the previous settings, then drop it and run %s", name, present, key[i], rename, o.Command("migrate up"))
		}
	}
	return ""
}
