package postgres

import (
	"testing"

	"walrelay/test/harness"
)

func TestLogSQLRemovesOnlyNeedlessQuotes(t *testing.T) {
	for sql, want := range map[string]string{
		`LOCK "shop_1"."outbox"`:                            `LOCK shop_1.outbox`,
		`LOCK "order"."Outbox", "1a", "a b", "a""b"`:        `LOCK "order"."Outbox", "1a", "a b", "a""b"`,
		`SELECT "it's", "a" = '{"b": "it''s"}', 'c' AS "d"`: `SELECT "it's", a = '{"b": "it''s"}', 'c' AS d`,
		`SELECT ` + ShowLiteral("'\"a\"\t") + ` AS "b"`:     `SELECT E'\U00000027"a"\U00000009' AS b`,
	} {
		const prose = `the table's role "relay" fails:`
		if got := LogSQL(prose + ShowSQL("%s", sql)); got != prose+" "+want+";" {
			t.Errorf("got %s, want the statement %s", got, want)
		}
	}
}

func TestLogSQLKeepsKeywordsQuoted(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		want := server.Database(t).Text(t, "SELECT string_agg(quote_ident(word), ', ') FROM pg_get_keywords()")
		if got := unquoteNames(want); got != want {
			t.Errorf("a keyword has lost its quotes:\ngot  %s\nwant %s", got, want)
		}
	})
}
