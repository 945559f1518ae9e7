package audit

import (
	"context"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/cmd/walrelay/internal/replay"
)

// If more events are missing than the report lists, only a replay from the first of them restores their order. The
// order of a replay can depend on collations and on columns that the audit does not read, so PostgreSQL finds that row.

// noteMissingRow adds a candidate for Report.FirstMissing.
func (a *audit) noteMissingRow(ctx context.Context, id []byte) error {
	if a.marks.keeps || a.absent != nil {
		return nil // a replay sends only marked rows
	}
	a.report.missingRows = append(a.report.missingRows, string(id))
	if len(a.report.missingRows) < reader.WindowRows {
		return nil
	}
	return a.findFirstMissing(ctx)
}

// findFirstMissing reduces the candidates to the one that a replay would send first.
func (a *audit) findFirstMissing(ctx context.Context) error {
	if len(a.report.missingRows) == 0 {
		return nil
	}
	t, err := a.openTable(ctx)
	if err != nil {
		return err
	}
	defer t.Close()

	first, err := replay.FirstRow(ctx, t, a.report.missingRows)
	if err != nil {
		return err
	}
	a.report.FirstMissing = first
	a.report.missingRows = nil // not truncated, because a pass that is repeated restores an earlier copy of the report
	if first != "" {
		a.report.missingRows = []string{first}
	}
	return nil
}
