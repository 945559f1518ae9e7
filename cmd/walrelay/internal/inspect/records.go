package inspect

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/router"
)

// Limits on the preview.
const (
	previewRows = 3
	// Only this many rows are sorted to pick the preview, because the table may lack an index.
	previewScanRows = 1000
	previewMaxBytes = 1 << 20
)

// Record is the Kafka record for a row, or the reason why the row cannot be published.
type Record struct {
	Topic   string   `json:"topic,omitempty"`
	Key     *string  `json:"key"`
	Headers []Header `json:"headers"`
	Value   *string  `json:"value"`           // binary data is hex with a \x prefix
	Large   bool     `json:"large,omitempty"` // value and headers are not shown
	Refused string   `json:"refused,omitempty"`
}

// Header is a record header.
type Header struct {
	Key   string  `json:"key"`
	Value *string `json:"value"`
}

// render converts the first pending rows with the relay's own decoder and router.
func (r *Report) render(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, route *router.Router) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	rows, err := decoder.NewRows(o.Table, o.Columns, info.Columns, info.Model.DecoderOptions)
	if err != nil {
		return err
	}

	rows.In(info.Definition.Zone)
	order := ""
	if r.Order != "" {
		order = " ORDER BY q." + pgx.Identifier{r.Order}.Sanitize()
	}

	columns := o.Columns // for a JSON field, the size limit applies to the whole column
	for _, name := range []*string{&columns.Payload, &columns.Headers} {
		if at, _ := decoder.Locate(info.Columns, *name); at >= 0 {
			*name = info.Columns[at].Name
		}
	}

	reading := table.NewProjection(columns, rows.Columns(), previewMaxBytes)
	sql := fmt.Sprintf(`/* walrelay:inspect-records */ SELECT %s, l.large FROM (SELECT q.*, %s AS stored FROM (SELECT * FROM %s WHERE %s LIMIT %d) q%s LIMIT %d) o
CROSS JOIN LATERAL (SELECT %s AS large OFFSET 0) l`,
		reading.List, reading.Stored, o.Table.SQL(), o.PendingSQL(info), previewScanRows, order, previewRows, reading.Large)
	result := conn.PgConn().ExecParams(ctx, sql, nil, nil, nil, nil)
	width := len(rows.Columns())
	for result.NextRow() {
		values := make([][]byte, width)
		for i, value := range result.Values()[:width] {
			values[i] = slices.Clone(value)
		}
		large := string(result.Values()[width]) == "t"
		one := routeRow(rows, route, values, large)
		one.Large = large
		r.Records = append(r.Records, one)
	}

	if _, err := result.Close(); err != nil {
		return fmt.Errorf("read the first rows: %w", err)
	}

	return nil
}

// routeRow returns the row's record, or one that says why the row has none.
func routeRow(rows *decoder.Rows, route *router.Router, values [][]byte, large bool) Record {
	ev, err := rows.Row(values, large)
	if err != nil {
		return Record{Refused: err.Error()}
	}

	var rec router.Record
	if err := route.Route(ev, &rec); err != nil {
		return Record{Refused: err.Error()}
	}

	r := Record{Topic: rec.Topic, Key: displayValue(rec.Key), Value: displayValue(rec.Value), Headers: []Header{}}
	for _, h := range rec.Headers {
		r.Headers = append(r.Headers, Header{h.Key, displayValue(h.Value)})
	}
	return r
}

// displayValue returns value as text, or as hex if it looks binary. nil stays nil.
func displayValue(value []byte) *string {
	if value == nil {
		return nil
	}

	text := string(value)
	if !utf8.Valid(value) || strings.ContainsFunc(text, func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n\x1b", r) }) {
		text = `\x` + hex.EncodeToString(value)
	}
	return &text
}
