package migrations

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const (
	emitSuffix = "_emit"

	// The marker is a comment in each overload's body that records its prefix.
	markerStart   = "-- walrelay: prefix="
	prefixPattern = markerStart + "([A-Za-z0-9_.-]+)"
)

// These expressions are used both in this package's queries and in the SQL that installs outbox_emit. p is a row of pg_proc,
// and t of pg_class. They do not qualify built-in names, so search_path must be pg_catalog.
const (
	isEmitterSQL = "right(p.proname, 5) = '" + emitSuffix + "'"
	hasTableSQL  = `exists (select from pg_class t where t.relnamespace = p.pronamespace and t.relkind in ('r', 'p')
		and (t.relname = left(p.proname, -5) or octet_length(p.proname) > 59 and starts_with(t.relname, left(p.proname, -5))))`

	// The hash omits the constants whose text depends on the session.
	columnsHashSQL = `(select encode(sha256(convert_to(string_agg(concat_ws(' ', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull,
		regexp_replace(pg_get_expr(d.adbin, d.adrelid), '''[^'']*''::(date|time|interval|double|real|bytea)', '', 'g')), ',' order by a.attname), 'UTF8')), 'hex')
		from pg_attribute a left join pg_attrdef d on (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
		where a.attrelid = t.oid and a.attnum > 0 and not a.attisdropped)`
)

// Emitter describes one overload of an installed outbox_emit.
type Emitter struct {
	Signature string // schema-qualified and quoted, with argument types
	Owner     string // the role that it runs as
	Prefix    string // the prefix of its messages
}

// Name returns the qualified name that the overloads share.
func (e Emitter) Name() string { return e.Signature[:strings.LastIndex(e.Signature, "(")] }

// Emitters returns the overloads of the table's outbox_emit. It ignores functions of that name that
// walrelay did not generate.
func Emitters(ctx context.Context, conn *pgx.Conn, table outbox.Table) ([]Emitter, error) {
	name := outbox.Suffixed(table.Name, emitSuffix)
	rows, _ := conn.Query(ctx, `/* walrelay:emitters */ select pg_catalog.format('%I.%I(%s)', n.nspname, p.proname, pg_catalog.oidvectortypes(p.proargtypes)),
			pg_catalog.pg_get_userbyid(p.proowner)::pg_catalog.text, m[1]
		from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) p.pronamespace, pg_catalog.regexp_match(p.prosrc, $3) m
		where n.nspname operator(pg_catalog.=) $1 and p.proname operator(pg_catalog.=) $2 and m[1] is not null order by p.oid`, table.Schema, name, prefixPattern)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Emitter])
	if err != nil {
		return nil, fmt.Errorf("look up function %s.%s: %w", table.Schema, name, err)
	}
	return all, nil
}

// OtherEmitter returns the function of another outbox in the database that emits with the prefix, or "".
// The session's search_path must be pinned.
func OtherEmitter(ctx context.Context, conn *pgx.Conn, table outbox.Table, prefix string) (name string, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:other-emitter */ select coalesce(min(p.oid::regproc::text), '')
		from pg_proc p join pg_namespace n on n.oid = p.pronamespace
		where (n.nspname, p.proname) <> ($1::text, $2::text) and `+isEmitterSQL+` and substring(p.prosrc from $3::text) = $4 and `+hasTableSQL,
		table.Schema, outbox.Suffixed(table.Name, emitSuffix), prefixPattern, prefix).Scan(&name)
	if err != nil {
		return "", fmt.Errorf("look up the functions with the message prefix %q: %w", prefix, err)
	}
	return name, nil
}

// EmitterProblem returns why the table's installed outbox_emit must be generated again, or "". The
// session's search_path must be pinned.
func EmitterProblem(ctx context.Context, conn *pgx.Conn, table outbox.Table) (problem string, err error) {
	err = conn.QueryRow(ctx, `select case
			when bool_or(not has_table_privilege(p.proowner, to_regclass($3), 'select')) then 'its owner cannot read walrelay_state'
			when not bool_or(strpos(p.prosrc, '-- columns: ' || `+columnsHashSQL+`) > 0) then 'it was generated for other columns than the table has'
			else '' end
		from pg_class t join pg_proc p on p.pronamespace = t.relnamespace
		where t.oid = to_regclass($1) and p.proname = $2 and p.prosecdef and p.prosrc ~ $4`,
		table.SQL(), outbox.Suffixed(table.Name, emitSuffix), stateTableOf(table), prefixPattern).Scan(&problem)
	if err != nil {
		return "", fmt.Errorf("compare the emit function with %s: %w", table, err)
	}
	return problem, nil
}

func stateTableOf(t outbox.Table) string {
	return pgx.Identifier{t.Schema, table.StateTableName}.Sanitize()
}

// withInstalledPrefix makes Options.Functions regenerate an installed outbox_emit, even if the prefix is not set.
func (o Options) withInstalledPrefix(ctx context.Context, conn *pgx.Conn) (Options, error) {
	if !o.Functions || o.MessagePrefix != "" {
		return o, nil
	}

	installed, err := Emitters(ctx, conn, o.Table)
	if len(installed) > 0 {
		o.MessagePrefix = installed[0].Prefix
	}
	return o, err
}

// loadEmit renders outbox_emit. Its checksum covers the settings, so that Up regenerates the
// function when one of them changes.
func loadEmit(o Options, pairs []string) Migration {
	fill := strings.NewReplacer(slices.Concat(emitPlaceholders(o), pairs)...) // the first pair for a placeholder wins
	m := load(appendFile, fill, map[string]bool{"messages": true})
	sum := sha256.Sum256([]byte(m.SQL))
	m.Name = emitName
	m.checksum = hex.EncodeToString(sum[:])
	return m
}

func emitPlaceholders(o Options) []string {
	return append(objectPlaceholders("Append", o.Table, emitSuffix), "{{.Prefix}}", postgres.Literal(o.MessagePrefix),
		"{{.Marker}}", markerStart+o.MessagePrefix, "{{.PrefixPattern}}", postgres.Literal(prefixPattern),
		"{{.StateLiteral}}", postgres.Literal(stateTableOf(o.Table)), "{{.TableName}}", postgres.Literal(o.Table.Name),
		"{{.IsEmitter}}", isEmitterSQL, "{{.HasTable}}", hasTableSQL, "{{.ColumnsHash}}", columnsHashSQL)
}

// emitOutdated reports whether m is outbox_emit and is installed for another prefix or other columns. The
// history shows neither an ALTER TABLE nor what another migration tool has installed.
func emitOutdated(ctx context.Context, conn *pgx.Conn, o Options, m Migration) (bool, error) {
	if m.Name != emitName {
		return false, nil
	}

	installed, err := Emitters(ctx, conn, o.Table)
	if err != nil {
		return false, err
	}
	if len(installed) == 0 {
		return false, nil
	}

	problem, err := EmitterProblem(ctx, conn, o.Table)
	return problem != "" || o.MessagePrefix != "" && installed[0].Prefix != o.MessagePrefix, err
}
