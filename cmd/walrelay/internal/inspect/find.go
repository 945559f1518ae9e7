package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/config"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Candidate is a table that is, or resembles, an outbox.
type Candidate struct {
	Name     string `json:"table"`
	Evidence string `json:"why"`
	Refused  string `json:"refused,omitempty"` // why it cannot be published; empty if it can
	SetUp    bool   `json:"set_up,omitempty"`  // walrelay's tables exist for it

	columns string // names and types, for comparing tables
	doubt   doubt
}

// doubt ranks the candidates.
type doubt int

const (
	noDoubt      doubt = iota
	shortPayload       // its payload is a short varchar
	genericNames       // see guess.Guess.Possibly
)

// findCandidates lists the tables that look like an outbox, publishable ones first. Of the
// settings in environ, it uses only the one that can make a table publishable.
func findCandidates(ctx context.Context, conn *pgx.Conn, environ []string) ([]Candidate, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	tables, err := describe(ctx, conn, outbox.Table{})
	if err != nil {
		return nil, err
	}

	setUp, _, err := table.Discover(ctx, conn)
	if err != nil {
		return nil, err
	}

	const payload = "OUTBOX_COLUMN_PAYLOAD"
	given := map[string]string{payload: config.Variables(environ)[payload]}

	var all []Candidate
	for _, t := range tables {
		t.Given = given
		g := guess.Of(t)
		c := Candidate{Name: t.Name.String(), Evidence: g.Likely(t), Refused: g.Refused, SetUp: slices.Contains(setUp, t.Name), columns: shape(t)}
		switch {
		case c.Evidence == "":
			c.Evidence = g.Possibly(t)
			c.doubt = genericNames
		case g.ShortPayload:
			c.doubt = shortPayload
		}

		if c.Evidence != "" {
			all = append(all, c)
		}
	}

	slices.SortStableFunc(all, func(a, b Candidate) int {
		return cmp.Or(strings.Compare(a.Refused, b.Refused), cmp.Compare(a.doubt, b.doubt))
	})
	return all, nil
}

// likeliest returns the names of the publishable tables with the least doubt. It takes the result of findCandidates.
// A table with generic names does not replace a likelier one that is refused, because that may only need a setting.
func likeliest(all []Candidate) (names []string) {
	anyRefused := slices.ContainsFunc(all, func(c Candidate) bool { return c.Refused != "" })
	for _, c := range all {
		if c.Refused == "" && c.doubt == all[0].doubt && !(c.doubt == genericNames && anyRefused) {
			names = append(names, c.Name)
		}
	}
	return names
}

func shape(t guess.Table) string {
	var all strings.Builder
	for _, c := range t.Columns {
		fmt.Fprintf(&all, "%q %s\n", c.Name, c.Type)
	}
	return all.String()
}

// sameColumns returns the groups of two or more publishable tables with identical columns.
func sameColumns(all []Candidate) (groups [][]Candidate) {
	for _, c := range all {
		at := slices.IndexFunc(groups, func(g []Candidate) bool { return g[0].columns == c.columns })
		switch {
		case c.Refused != "":
		case at < 0:
			groups = append(groups, []Candidate{c})
		default:
			groups[at] = append(groups[at], c)
		}
	}
	return slices.DeleteFunc(groups, func(g []Candidate) bool { return len(g) < 2 })
}

// find resolves a table name. Schema and quotes are optional, and case is ignored if the result is
// unambiguous.
func find(ctx context.Context, conn *pgx.Conn, input string) (outbox.Table, error) {
	bare := strings.ReplaceAll(input, `"`, "")
	rows, _ := conn.Query(ctx, `/* walrelay:inspect-names */
SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND (lower(c.relname) = lower($1) OR lower(n.nspname || '.' || c.relname) = lower($1))
ORDER BY n.nspname <> 'public', 1, 2`, bare) // CollectRows returns the error

	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[outbox.Table])
	if err != nil {
		return outbox.Table{}, fmt.Errorf("look for the table: %w", err)
	}

	exact := slices.DeleteFunc(slices.Clone(found), func(t outbox.Table) bool { return t.Name != bare && t.String() != bare })
	switch {
	case len(found) == 0:
		return outbox.Table{}, fmt.Errorf("table %q does not exist in this database: run \"walrelay inspect\" to list candidates", input)
	case len(exact) == 1 || len(exact) > 0 && exact[0].Schema == "public":
		return exact[0], nil
	case len(found) == 1:
		return found[0], nil
	}

	return outbox.Table{}, fmt.Errorf("table name %q is ambiguous: specify one of %s", input, table.FormatNames(found))
}

// inspectTable analyses the named table and counts its rows by state. Settings in environ override the guesses.
func inspectTable(ctx context.Context, conn *pgx.Conn, input string, environ []string) (*Report, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	name, err := find(ctx, conn, input)
	if err != nil {
		return nil, err
	}

	tables, err := describe(ctx, conn, name)
	if err != nil {
		return nil, err
	}
	if len(tables) == 0 {
		return nil, fmt.Errorf("table %s has no columns", name)
	}

	t := tables[0]
	t.Given = config.Variables(environ)
	if t.Kind == "r" || t.Kind == "p" {
		if err := sample(ctx, conn, &t); err != nil {
			return nil, explainDenied(ctx, conn, name, err)
		}
		if err := findOtherSlot(ctx, conn, &t); err != nil {
			return nil, err
		}
	}

	r := &Report{Name: name.String(), Guess: guess.Of(t)}
	if r.Refused != "" {
		return r, nil
	}

	err = (&table.Outbox{Database: conn.Config(), Table: name}).CheckVisible(ctx, conn)
	if _, hidden := errors.AsType[*postgres.FatalError](err); hidden {
		r.Hidden = r.addProblem(err)
		return r, nil
	}
	if err != nil {
		return nil, err
	}

	return r, r.count(ctx, conn, &t)
}

// explainDenied adds the missing GRANT to a permission error. Other errors are unchanged.
func explainDenied(ctx context.Context, conn *pgx.Conn, name outbox.Table, err error) error {
	if !postgres.IsPermissionDenied(err) {
		return err
	}

	o := table.Outbox{Database: conn.Config(), Table: name}
	if info, err := o.Describe(ctx, conn); err == nil {
		if err := o.CheckSchema(info); err != nil {
			return err
		}
	}
	return o.PrivilegeError("SELECT", err)
}
