package migrations

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/test/harness"
	"walrelay/test/staterow"
)

// emitOptions select outbox_emit with a slot name that no other test uses.
func emitOptions(t testing.TB) Options {
	o := defaults(t)
	o.MessagePrefix = "shop.events"
	o.Slot = harness.Name(t)
	o.After = checkpoint.Keep
	return o
}

func createSlotSQL(name string) string {
	return `select pg_create_logical_replication_slot('` + name + `', 'pgoutput')`
}

// recordSQL stores what a relay records before it streams.
func recordSQL(o Options) string {
	return fmt.Sprintf(`insert into %s (outbox, shard, table_oid, system_id, snapshot)
		values (%s, `+staterow.Messages+`, 0, 0, '{"prefix": %q, "slot": %q, "max_bytes": 1000}')
		on conflict (outbox, shard) do update set snapshot = excluded.snapshot`,
		stateTableOf(o.Table), postgres.Literal(o.Table.Name), o.MessagePrefix, o.Slot)
}

func firstStartSQL(o Options) string { return createSlotSQL(o.Slot) + "; " + recordSQL(o) }

// emitted consumes the slot and returns the fields of its transactional messages with the prefix.
func emitted(t *testing.T, conn *pgx.Conn, o Options) (all []map[string]json.RawMessage) {
	t.Helper()
	// The header of a Message is its type, flags, LSN, prefix and length.
	rows, _ := conn.Query(t.Context(), `select substr(data, 16 + length($3)) from pg_logical_slot_get_binary_changes($1, null, null,
		'proto_version', '1', 'publication_names', $2, 'messages', 'true')
		where substr(data, 1, 2) = '\x4d01' and substr(data, 11, length($3::text) + 1) = convert_to($3, 'UTF8') || '\x00'::bytea`,
		o.Slot, o.Publication, o.MessagePrefix)

	contents, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
	if err != nil {
		t.Fatal(err)
	}

	for _, content := range contents {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal(content, &fields); err != nil {
			t.Fatalf("%s: %v", content, err)
		}
		delete(fields, "") // the description of the others
		all = append(all, fields)
	}
	return all
}

// A message has the values of the row that outbox_append writes for the same arguments.
func TestEmitMatchesAppend(t *testing.T) {
	const (
		ids      = `id bigserial primary key, event_id uuid, created_at timestamptz default now(), published_at timestamptz, `
		names    = `aggregate_type text, aggregate_id text, event_type text, `
		optional = `headers jsonb, topic text, partition_key text, `
		document = `'{"b":  null, "a": [null, {"c": null}], "b": "ü\\ \"\n", "n": 1.50}'`
	)

	common := []string{document, document + `::json`, document + `::jsonb`, `convert_to(` + document + `, 'UTF8')`, `null`, `'"null"'`,
		`'1', '{"h": null, "i": "x"}', 'key', 'topic'`, `'1', '[]'`}
	for name, c := range map[string]struct {
		columns   string
		configure func(*Options)
		calls     []string // the arguments from the payload on
	}{
		"jsonb": {columns: ids + names + optional + `payload jsonb`, calls: common},
		"json":  {columns: ids + names + optional + `payload json`, calls: append([]string{`'"\u0000"'`}, common...)},
		"text":  {columns: ids + names + optional + `payload text`, calls: append([]string{`''`, `'null'`, `E' \x01\n'`}, common...)},
		"bytea": {columns: ids + names + optional + `payload bytea`, calls: append([]string{`''::bytea`, `'\x00ff'::bytea`}, common...)},
		"defaults": {columns: ids + names + `payload jsonb, "te'n%s""ant" varchar(9) default 'eu' || 1, n numeric(4, 1) default 1.25, ok bool default true,
			raw bytea default '\x00', meta jsonb default '{"a": null}', padded char(3) default 'a', host inet default '::1', unset int,
			topic text not null default 'orders', headers bytea not null`, calls: []string{`'{}'`}},
		"one id": {columns: `id varchar(36) primary key, aggregate_type text, aggregate_id bigint, event_type text, payload text`,
			configure: func(o *Options) { o.Columns.EventID = "-" }, calls: []string{`'x'`}},
		"envelope": {columns: ids + `body text not null`, calls: []string{document, `'null'`}, configure: func(o *Options) {
			c := &o.Columns
			c.AggregateType = "-"
			c.AggregateID = "body.meta.key"
			c.EventType = "body.meta.type"
			c.Payload = "body.data"
			c.Headers = "body.meta"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			db := database(t)
			conn := db.Connect(t)
			exec(t, conn, `create table outbox (`+c.columns+`)`)
			o := emitOptions(t)
			o.Functions = true
			if c.configure != nil {
				c.configure(&o)
			}

			mustUp(t, conn, o)
			exec(t, conn, firstStartSQL(o))
			service := executor(t, db, conn)
			exec(t, service, `set bytea_output = 'escape'`)

			for _, call := range c.calls {
				exec(t, service, `begin`) // for the same created_at
				id := text(t, service, `outbox_emit('Order', 42, 'Created', `+call+`)`)
				text(t, service, `outbox_append('Order', 42, 'Created', `+call+`, event_id => '`+id+`')`)
				exec(t, service, `commit`)
				if count := text(t, conn, `select count(*) from outbox`); count != "1" {
					t.Fatalf("both functions inserted %s rows", count)
				}

				var want map[string]json.RawMessage
				if err := json.Unmarshal([]byte(text(t, conn, `select to_json(outbox) from outbox`)), &want); err != nil {
					t.Fatal(err)
				}

				maps.DeleteFunc(want, func(column string, _ json.RawMessage) bool {
					return column == "id" && o.Columns.EventID != "-"
				})
				if got := emitted(t, conn, o); len(got) != 1 || fmt.Sprintf("%s", got[0]) != fmt.Sprintf("%s", want) {
					t.Errorf("%s\n got %s\nwant %s", call, got, want)
				}
				exec(t, conn, `delete from outbox`)
			}
		})
	}
}

func TestEmitRejects(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	exec(t, conn, `create table outbox (id bigserial primary key, event_id uuid, aggregate_type text, aggregate_id int, event_type varchar(7),
		payload json not null)`)
	o := emitOptions(t)
	mustUp(t, conn, o)
	exec(t, conn, firstStartSQL(o))

	for _, c := range []struct{ call, code, words string }{
		{`'', 1, 'e', '{}'`, "22023", "outbox_emit: aggregate_type is empty"},
		{`'a', 1, 'e', '{}', topic => 't'`, "22023", "has no column topic"},
		{`'a', 'x', 'e', '{}'`, "22P02", "type integer"},
		{`'a', 1, 'TooLongForIt', '{}'`, "22001", "value too long"},
		{`'a', 1, 'e', '{}, "topic": "forged"'`, "22P02", "type json"},
		{`'a', 1, 'e', null`, "23502", "column payload is NOT NULL"},
		{`'a', 1, 'e', 'null'`, "22023", "JSON null"},
		{`'a', 1, 'e', E'{}\n'`, "22023", "trailing whitespace"},
		{`'a', 1, 'e', to_json(repeat('x', 1000))`, "54000", "bytes, 1000 at most"},
	} {
		refuses(t, conn, `select outbox_emit(`+c.call+`)`, c.code, c.words)
	}

	exec(t, conn, `begin; select outbox_emit('a', 1, 'e', '{}'); rollback`)
	exec(t, conn, `alter table outbox alter payload type jsonb`)
	o.Functions = true
	mustUp(t, conn, o)
	refuses(t, conn, `select outbox_emit('a', 1, 'e', 'null')`, "22023", "JSON null")
	if got := emitted(t, conn, o); len(got) > 0 {
		t.Errorf("rejected and rolled-back calls emitted %s", got)
	}

	service := executor(t, db, conn)
	exec(t, conn, `revoke all on all functions in schema public from `+text(t, service, `current_user`))
	refuses(t, service, `select outbox_emit('a', 1, 'e', '{}')`, "42501", "permission denied for function outbox_emit")

	exec(t, conn, `alter table outbox drop event_id`)
	o.Columns.EventID = "-"
	if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), "no event id column that can hold a UUID") {
		t.Errorf("a table whose only id is a number: %v", err)
	}

	all, err := All(o)
	if err != nil {
		t.Fatal(err)
	}
	refuses(t, conn, all[len(all)-1].SQL, "P0001", "a message needs an event id of type uuid or text")
}

// The default slot name and the invalidation affect the whole server, so this test has its own.
func TestEmitRequiresTheSlot(t *testing.T) {
	majors, err := harness.Majors(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, major := range majors {
		t.Run(fmt.Sprint("postgres-", major), func(t *testing.T) { testEmitSlot(t, harness.Fresh(t, harness.Major(major), harness.NoSync())) })
	}
}

func testEmitSlot(t *testing.T, server *harness.Server) {
	const emit = `select outbox_emit('a', '1', 'e', '{}')`
	db := server.Database(t)
	conn := db.Connect(t)
	other := server.Database(t).Connect(t)
	o := emitOptions(t)
	o.Slot = slot.DefaultName
	mustUp(t, conn, o)
	const noRelay = "outbox_emit: no relay has started with REPLICATION_MESSAGE_PREFIX=shop.events"
	refuses(t, conn, emit, "55000", noRelay)
	exec(t, conn, recordSQL(o))
	refuses(t, conn, emit, "55000", `outbox_emit: replication slot "walrelay" does not exist`)
	exec(t, other, createSlotSQL("walrelay"))
	refuses(t, conn, emit, "55000", "does not belong to this database")

	// An open transaction keeps the relay's slot from becoming consistent.
	names := slot.NewNames(slot.DefaultName, slot.DefaultName)
	if err := names.Resolve(t.Context(), conn, o.Table); err != nil {
		t.Fatal(err)
	}

	o.Slot = names.Slot()
	exec(t, conn, recordSQL(o))
	exec(t, other, `begin; select pg_current_xact_id()`)
	creation := db.Connect(t).PgConn().Exec(t.Context(), createSlotSQL(o.Slot))
	db.Eventually(t.Context(), t, "2", `select count(*) from pg_replication_slots`)

	refuses(t, conn, emit, "55000", `"`+o.Slot+`" is still being created`)
	exec(t, other, `commit`)
	if err := creation.Close(); err != nil {
		t.Fatal(err)
	}

	exec(t, conn, emit)
	if got := emitted(t, conn, o); len(got) != 1 {
		t.Errorf("the slot has %d messages, want 1", len(got))
	}

	// Release 0.4.0 records its prefix only with its progress.
	exec(t, conn, `update walrelay_state set shard = `+staterow.Progress+`, snapshot = '2-A 0 `+o.Slot+` walrelay'`)
	refuses(t, conn, emit, "55000", noRelay)
	exec(t, conn, `update walrelay_state set snapshot = snapshot || ' messages:shop.events'`)
	exec(t, conn, emit)
	exec(t, conn, strings.Replace(recordSQL(o), o.MessagePrefix, "other", 1))
	refuses(t, conn, emit, "55000", noRelay)
	exec(t, conn, recordSQL(o))

	exec(t, conn, `alter system set max_slot_wal_keep_size = 0`)
	exec(t, conn, `select pg_reload_conf()`)
	for text(t, conn, `select bool_and(wal_status = 'lost') from pg_replication_slots`) != "true" {
		exec(t, conn, `select pg_logical_emit_message(false, 'filler', 'x'), pg_switch_wal(); checkpoint`)
	}
	refuses(t, conn, emit, "55000", `"`+o.Slot+`" is invalidated`)
}

func TestEmitFollowsTheSettings(t *testing.T) {
	conn := database(t).Connect(t)
	o := emitOptions(t)
	up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now applied-now")
	up(t, conn, o, "applied applied applied applied applied applied applied")
	up(t, conn, defaults(t), "applied applied applied applied applied applied")
	if got := text(t, conn, `select string_agg(distinct proname, ' ') from pg_proc where pronamespace = 'public'::regnamespace`); got != "outbox_emit" {
		t.Errorf("installed functions: %s", got)
	}
	o.Columns.Topic = "-"
	up(t, conn, o, "applied applied applied applied applied applied applied-now")

	// The history does not show an ALTER TABLE. --functions finds the prefix in the database.
	exec(t, conn, `alter table outbox add tenant text`)
	up(t, conn, o, "applied applied applied applied applied applied applied-now")
	exec(t, conn, `alter table outbox alter tenant set default 'acme'`)
	if problem, err := EmitterProblem(t.Context(), conn, o.Table); problem == "" || err != nil {
		t.Errorf("a new default is not noticed: %v", err)
	}

	withoutPrefix := defaults(t)
	withoutPrefix.Functions = true
	mustUp(t, conn, withoutPrefix)
	if problem, err := EmitterProblem(t.Context(), conn, o.Table); problem != "" || err != nil {
		t.Errorf("after --functions: %q, %v", problem, err)
	}

	all, err := Emitters(t.Context(), conn, o.Table)
	if err != nil || len(all) != 8 || all[0].Prefix != o.MessagePrefix {
		t.Errorf("installed: %+v, %v", all, err)
	}

	o.MessagePrefix = "other"
	_, err = Up(t.Context(), conn, o)
	_, drop, found := strings.Cut(fmt.Sprint(err), "or stop its callers and run: ")
	if !found {
		t.Fatalf("changing the prefix: %v", err)
	}
	exec(t, conn, strings.TrimSuffix(drop, " (SQLSTATE P0001)"))
	mustUp(t, conn, o)

	o.MessagePrefix = "a\nb"
	if _, err := Print(o); err == nil {
		t.Error("a prefix with a line break was accepted")
	}
}

func TestPrefixBelongsToOneOutbox(t *testing.T) {
	conn := database(t).Connect(t)
	o := emitOptions(t)
	mustUp(t, conn, o)
	exec(t, conn, `create schema billing`)
	second := o
	second.Table.Schema = "billing"
	second.Publication = "billing"
	second.Chosen = true
	if _, err := Up(t.Context(), conn, second); err == nil || !strings.Contains(err.Error(), "belongs to another outbox, whose function is public.outbox_emit") {
		t.Errorf("a second outbox with the prefix: %v", err)
	}
	second.MessagePrefix = "billing"
	mustUp(t, conn, second)

	exec(t, conn, `alter table public.outbox rename to events`)
	o.Table.Name = "events"
	mustUp(t, conn, o)
}

func TestRoleMayEmit(t *testing.T) {
	db := database(t)
	conn := db.Connect(t)
	o := emitOptions(t)
	role := harness.Name(t)
	mustUp(t, conn, o)
	signature := text(t, conn, `select oid::regprocedure from pg_proc where proname = 'pg_logical_emit_message' and proargtypes[2] = 'text'::regtype`)
	exec(t, conn, `revoke execute on function `+signature+` from public`)
	sql, err := Role(o, role, "keep")
	if err != nil {
		t.Fatal(err)
	}

	exec(t, conn, sql)
	t.Cleanup(func() { db.DropRole(t, role) })
	if text(t, conn, `has_function_privilege($1, $2, 'execute')`, role, signature) != "true" {
		t.Errorf("the role cannot execute %s", signature)
	}
}

// BenchmarkEmitSlotCheck compares outbox_emit with a copy that lacks the slot check, and with
// outbox_append. Each iteration runs each function in 20 transactions of one 300-byte event, in a loop on
// the server and without waiting for the disk. It reports the medians in microseconds per transaction.
func BenchmarkEmitSlotCheck(b *testing.B) {
	const calls = 20
	db := harness.Postgres(b).Database(b)
	conn := db.Connect(b)
	o := emitOptions(b)
	o.Functions = true
	o.Slot = slot.DefaultName
	mustUp(b, conn, o)
	names := slot.NewNames(slot.DefaultName, slot.DefaultName)
	if err := names.Resolve(b.Context(), conn, o.Table); err != nil {
		b.Fatal(err)
	}

	o.Slot = names.Slot()
	db.Exec(b, firstStartSQL(o))
	definition := db.Text(b, `select pg_get_functiondef('outbox_emit(text, text, text, text, jsonb, text, text, uuid)'::regprocedure)`)
	before, _, _ := strings.Cut(definition, "-- slot check")
	_, after, _ := strings.Cut(definition, "-- end of slot check")
	db.Exec(b, strings.Replace(before, "outbox_emit", "outbox_unchecked", 1)+after)

	functions := []string{"emit", "unchecked", "append"}
	for _, function := range functions {
		db.Exec(b, fmt.Sprintf(`create procedure run_%[1]s() language plpgsql as $$ declare id uuid; begin
			for n in 1 .. %d loop id := outbox_%[1]s('Order', n::text, 'Created', '{"note": "%[3]s"}'); commit; end loop; end $$`,
			function, calls, strings.Repeat("x", 288)))
	}

	if _, err := conn.Exec(b.Context(), `set synchronous_commit = off`); err != nil {
		b.Fatal(err)
	}

	times := map[string][]float64{}
	for b.Loop() {
		for _, function := range functions {
			began := time.Now()
			_, err := conn.Exec(b.Context(), `call run_`+function+`()`)
			if err != nil {
				b.Fatal(err)
			}
			times[function] = append(times[function], float64(time.Since(began).Microseconds())/calls)
		}
	}

	for function, all := range times {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], "µs/"+function)
	}
}
