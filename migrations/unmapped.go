package migrations

import (
	"errors"
	"regexp"
	"strings"

	"walrelay/decoder"
)

// unmappedSQL matches, with its comment, the definition of a column that is set to "-" and the
// partial index on such a column. The files cannot be made conditional: their checksums are stored.
var unmappedSQL = regexp.MustCompile(`(?m)(^ *--.*\n)*^(  "-" .*|create index .*\n  where "-" is null;)\n`)

// omitUnmapped removes the columns that are set to "-" from the rendered first migration.
func omitUnmapped(sql string) string {
	return strings.Replace(unmappedSQL.ReplaceAllString(sql, ""), ",\n)", "\n)", 1)
}

// checkLayoutColumns returns an error if the layout of a new table needs a column that is set to "-".
func (o Options) checkLayoutColumns() error {
	switch {
	case o.Partitioned && o.Columns.CreatedAt == decoder.None:
		return errors.New("--partitioned needs a creation time to partition by: unset OUTBOX_COLUMN_CREATED_AT, or omit --partitioned")
	case o.HOT && o.Columns.PublishedAt == decoder.None:
		return errors.New("--hot needs a published_at column to update: unset OUTBOX_COLUMN_PUBLISHED_AT, or omit --hot")
	}
	return nil
}
